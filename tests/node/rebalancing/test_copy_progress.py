"""Copy progress survives a restart of the node, and applies only to its own layout version."""

from __future__ import annotations

from sadik.ids import NodeId
from sadik.node.rebalancing.copy_progress import CopyProgress, CopyProgressStore
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import HandClock

N1, N2 = NodeId("n1"), NodeId("n2")


def state(share: CopyProgress) -> tuple[object, ...]:
    return share.copied, share.cursors, share.compared


def test_copy_resumes_from_stored_progress_after_a_restart() -> None:
    engine, wall = MemoryEngine(), HandClock()
    progress = CopyProgressStore(engine, wall)
    share = progress.resume_or_reset(7, 3)
    share.cursors = {4: b"d" * 16, 5: b"e" * 16}
    share.finish([1, 5, 65535])
    share.compared = {N1: {1, 2}, N2: set()}
    progress.resume_or_reset(7, "a=2,b=1").copied.add(9)
    progress.write()
    restarted = CopyProgressStore(engine, wall)
    assert state(restarted.resume_or_reset(7, 3)) == ({1, 5, 65535}, {4: b"d" * 16}, {N1: {1, 2}, N2: set()})
    assert restarted.resume_or_reset(7, "a=2,b=1").copied == {9}


def test_another_layout_version_resets_the_progress() -> None:
    """A partition that was complete in the earlier layout may have moved twice since."""
    engine, wall = MemoryEngine(), HandClock()
    progress = CopyProgressStore(engine, wall)
    progress.resume_or_reset(7, 3).finish([1])
    progress.write()
    for store in (progress, CopyProgressStore(engine, wall)):
        assert state(store.resume_or_reset(8, 3)) == (set(), {}, {})
        assert state(store.resume_or_reset(7, 3)) == (set(), {}, {})


def test_running_copy_persists_its_progress_infrequently() -> None:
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
