"""Lost data is an error until the loss is accepted. It does not leak space, or excuse a later loss."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from sadik.errors import CorruptRecord, StorageFull
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.log_engine import LogEngine
from tests.clocks import HandClock
from tests.storage.log_scenario import DIRECTORY, digest, open_log, segments, settle


def header_of(files: SimFiles, path: str, number: int, nth: int = 0) -> int:
    """Return the offset at which a key's record begins."""
    at = -1
    for _ in range(nth + 1):
        at = files.content(path).index(digest(number), at + 1)
    return at - 24


def churn(engine: LogEngine, turns: int) -> int:
    """Write keys and remove them permanently, as TTLs do. Return the log's size afterwards."""
    for turn in range(turns):
        for number in range(30):
            engine.put(digest(10_000 + turn * 30 + number), b"n", b"v" * 40)
        for number in range(30):
            engine.remove(digest(10_000 + turn * 30 + number))
        settle(engine, 3)
    settle(engine)
    return engine.statistics().stored_bytes


@pytest.mark.parametrize("restart", [False, True])
def test_accepted_loss_lets_the_damaged_file_be_deleted_even_after_a_restart(restart: bool) -> None:
    files = SimFiles()
    engine = open_log(files)
    for number in range(12):
        engine.put(digest(number), b"n", b"value %d" % number)
    engine.close()
    first = segments(files)
    path = min(first)
    files.remove(path.replace(".segment", ".keydir"))
    files.flip(path, header_of(files, path, 3) + 30)
    engine = open_log(files)
    assert engine.in_doubt
    engine.accept_loss()
    if restart:
        engine.close()
        engine = open_log(files)
        assert not engine.in_doubt
    settle(engine)
    assert engine.statistics().quarantined_segments == 0
    assert not files.exists(path)
    assert churn(engine, 60) < 16_000


@pytest.mark.parametrize("is_corrupt", [False, True])
def test_a_damaged_header_does_not_keep_removals_for_ever(is_corrupt: bool) -> None:
    files = SimFiles()
    engine = open_log(files)
    for number in range(12):
        engine.put(digest(number), b"n", b"value %d" % number)
    engine.close()
    path = min(segments(files))
    if is_corrupt:
        files.flip(path, header_of(files, path, 3) + 30)
    engine = open_log(files)
    if is_corrupt:
        with pytest.raises(CorruptRecord):
            engine.get(digest(3))
    settle(engine)
    # Another replica repairs the key.
    engine.put(digest(3), b"n", b"repaired")
    sizes = [churn(engine, 20) for _ in range(3)]
    engine.close()
    engine = open_log(files)
    sizes += [churn(engine, 20) for _ in range(3)]
    assert not engine.in_doubt
    assert engine.statistics().quarantined_segments == 0
    assert sizes[-1] < 16_000


def test_a_loss_that_comes_after_an_accepted_one_is_not_accepted() -> None:
    files = SimFiles()
    engine = open_log(files)
    for turn in (b"old", b"new"):
        for number in range(12):
            engine.put(digest(number), b"n", turn)
    engine.close()
    path = min(segments(files))
    files.remove(path.replace(".segment", ".keydir"))
    files.flip(path, header_of(files, path, 3, 1) + 30)
    engine = open_log(files)
    assert engine.in_doubt
    engine.accept_loss()
    files.kill()
    # Another sector is damaged.
    files.flip(path, header_of(files, path, 8, 1) + 30)
    engine = open_log(files)
    with pytest.raises(CorruptRecord):
        assert engine.get(digest(8)) == b"new"


def test_a_file_without_a_header_does_not_keep_removals_once_the_loss_is_accepted() -> None:
    files = SimFiles()
    engine = open_log(files)
    for number in range(3):
        engine.put(digest(number), b"n", bytes(3900))
        engine.sync()
        engine.sync()
    engine.put(digest(4), b"n", b"v")
    engine.close()
    path = min(segments(files))
    files.remove(path.replace(".segment", ".keydir"))
    files.damage(path, 0, bytes(len(files.content(path))))
    engine = open_log(files)
    assert engine.in_doubt
    engine.accept_loss()
    sizes = [churn(engine, 20) for _ in range(3)]
    assert engine.statistics().quarantined_segments == 0
    assert sizes[-1] < 24_000
    engine.close()
    assert not open_log(files).in_doubt


def test_damaged_sync_mark_loses_no_data() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"v")
    engine.sync()
    engine.put(digest(2), b"n", b"v")
    engine.sync()
    engine.put(digest(3), b"n", b"v")
    engine.sync()
    engine.put(digest(3), b"n", b"w")
    files.kill()
    path = min(segments(files))
    files.flip(path, header_of(files, path, 2) - 30)
    engine = open_log(files)
    assert not engine.in_doubt
    settle(engine)
    assert engine.statistics().quarantined_segments == 0


def test_removal_with_a_damaged_header_still_hides_the_older_value() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"old")
    for number in range(100, 140):
        engine.put(digest(number), b"n", bytes(80))
    engine.close()
    engine = open_log(files)
    engine.put(digest(2), b"n", b"v")
    engine.remove(digest(1))
    engine.put(digest(2), b"n", bytes(300))
    engine.put(digest(3), b"n", b"v")
    engine.close()
    path = max(segments(files))
    files.flip(path, header_of(files, path, 1) + 30)
    engine = open_log(files)
    engine.put(digest(2), b"n", b"v")
    engine.put(digest(3), b"n", b"v")
    settle(engine)
    assert not files.exists(path)
    assert engine.get(digest(1)) is None
    engine.close()
    assert open_log(files).get(digest(1)) is None


def test_system_value_corrupted_under_a_running_engine_is_rewritten() -> None:
    files = SimFiles()
    engine = open_log(files)
    engine.system_put(b"layout", b"a value of the system table")
    for turn in range(100):
        engine.put(digest(turn % 3), b"n", b"%03d" % turn * 100)
    engine.sync()
    path = min(segments(files))
    files.flip(path, files.content(path).index(b"a value of the system table"))
    settle(engine)
    assert list(engine.system_items()) == [(b"layout", b"a value of the system table")]
    engine.close()
    assert list(open_log(files).system_items()) == [(b"layout", b"a value of the system table")]


def test_full_disk_recovers_space_from_segments_with_little_garbage() -> None:
    """Regression: segments with less than 40 % garbage were never compacted.

    On a disk of 1.4 times the live data, overwrites were refused permanently once it had filled up, although
    a fifth of the log was garbage.
    """
    files = SimFiles()

    def open_usual() -> LogEngine:
        """With the reserve that the engine chooses itself."""
        clock, entropy = HandClock(), SeededEntropy(len(files.trace))
        return LogEngine.open(DIRECTORY, files=files, clock=clock, entropy=entropy, segment_bytes_max=1 << 19)

    rng = random.Random(1)
    keys = [rng.randbytes(16) for _ in range(8000)]
    engine = open_usual()
    for key in keys:
        engine.put(key, b"n", bytes(1000))
    engine.close()
    files.capacity_bytes = int(len(keys) * 1049 * 1.4)
    engine = open_usual()
    with suppress(StorageFull):
        while True:
            engine.put(rng.choice(keys), b"n", bytes(1000))
    settle(engine)
    statistics = engine.statistics()
    assert statistics.live_bytes < 0.85 * statistics.stored_bytes
    engine.put(keys[0], b"n", b"room again")
