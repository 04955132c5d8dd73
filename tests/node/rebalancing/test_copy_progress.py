"""What has arrived of a move outlives the node's restart, and counts for no other move."""

from __future__ import annotations

from sadik.ids import NodeId
from sadik.node.rebalancing.copy_progress import CopyProgress, CopyProgressStore
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import HandClock

N1, N2 = NodeId("n1"), NodeId("n2")


def state(share: CopyProgress) -> tuple[object, ...]:
    return share.copied, share.cursors, share.compared


def test_next_run_goes_on_where_this_one_was() -> None:
    engine, wall = MemoryEngine(), HandClock()
    progress = CopyProgressStore(engine, wall)
    share = progress.resume_or_reset(7, 3)
    share.cursors = {4: b"d" * 16, 5: b"e" * 16}
    share.finish([1, 5, 65535])
    share.compared = {N1: {1, 2}, N2: set()}
    progress.resume_or_reset(7, "a=2,b=1").copied.add(9)
    progress.write()
    later = CopyProgressStore(engine, wall)
    assert state(later.resume_or_reset(7, 3)) == ({1, 5, 65535}, {4: b"d" * 16}, {N1: {1, 2}, N2: set()})
    assert later.resume_or_reset(7, "a=2,b=1").copied == {9}


def test_another_layout_begins_anew() -> None:
    """A partition that was whole then may have moved twice since."""
    engine, wall = MemoryEngine(), HandClock()
    progress = CopyProgressStore(engine, wall)
    progress.resume_or_reset(7, 3).finish([1])
    progress.write()
    for one in (progress, CopyProgressStore(engine, wall)):
        assert state(one.resume_or_reset(8, 3)) == (set(), {}, {})
        assert state(one.resume_or_reset(7, 3)) == (set(), {}, {})


def test_copy_that_goes_on_writes_seldom() -> None:
    engine, wall, written = MemoryEngine(), HandClock(), []
    put = engine.system_put
    engine.system_put = lambda name, value: written.append(name) or put(name, value)  # type: ignore
    progress = CopyProgressStore(engine, wall)
    for partition in range(100):
        progress.resume_or_reset(7, 3).finish([partition])
        progress.write_if_due()
        wall.now_ms += 100
    assert len(written) == 4
    progress.write()
    progress.write()
    assert len(written) == 5
