"""Removal records are kept only as long as they hide an older record."""

from __future__ import annotations

import random

import pytest

from sadik.sim.runtime.files import SimFiles
from sadik.storage.compaction import Compactor
from sadik.storage.removals import Removals
from sadik.storage.segment_file import IndexEntry
from tests.storage.log_scenario import contents, digest, open_log, settle


@pytest.mark.parametrize("only_compares", [True, False])
@pytest.mark.parametrize("seed", range(4))
def test_a_removal_is_dropped_only_when_nothing_older_is_left(
    seed: int, only_compares: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some keys are written and removed, while others stay and are occasionally rewritten.

    Regression: removals accumulated while any segment had an older dead record of any key, and compaction
    copied them all repeatedly.
    """
    dropped: list[bool] = []
    hides = Removals.hides

    def watched(removals: Removals, entry: IndexEntry) -> bool:
        dropped.append(not hides(removals, entry))
        return not dropped[-1]

    monkeypatch.setattr(Removals, "hides", watched)
    if only_compares:
        monkeypatch.setattr(Compactor, "_pinning", lambda *given: None)
    files = SimFiles()
    engine = open_log(files, seed=seed)
    rng = random.Random(seed)
    expected: dict[bytes, bytes | None] = {}
    for number in range(120):
        expected[digest(number)] = bytes(60)
        engine.put(digest(number), b"n", bytes(60))
    moved = 0
    for turn in range(120):
        for number in rng.sample(range(60, 180), 25):
            expected[digest(number)] = b"%d" % turn
            engine.put(digest(number), b"n", b"%d" % turn)
        for number in rng.sample(range(60, 180), 40):
            expected.pop(digest(number), None)
            engine.remove(digest(number))
        settle(engine, rng.randrange(1, 4))
        if turn % 15 == 14:
            moved += int(engine.statistics().details["compacted_bytes"])
            engine.sync()
            files.power_cut(rng)
            engine = open_log(files, seed=seed + turn)
            assert (contents(engine), engine.losses) == (expected, 0)
    assert dropped.count(True) > 500 or not only_compares
    settle(engine)
    assert engine.statistics().stored_bytes < 60_000
    assert moved < 1_000_000


def test_space_of_many_removed_keys_is_freed() -> None:
    """As when a node hands off most of its partitions: neither their data nor the removal records stay."""
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 18)
    keys = sorted(digest(number) for number in range(3000))
    for at in range(0, 3000, 100):
        engine.put_many([(key, b"n", bytes(500)) for key in keys[at : at + 100]])
    for at in range(0, 2700, 300):
        engine.remove_many(keys[at : at + 300])
        engine.maintain(1 << 16)
    settle(engine)
    assert engine.statistics().stored_bytes < 400_000
    engine.close()
    assert sorted(contents(open_log(files, segment_bytes=1 << 18))) == keys[2700:]
