"""A copy of an engine holds the data of the moment it began, despite concurrent writes."""

from __future__ import annotations

import errno
import random
from contextlib import closing

import pytest

from docs.example.sadik_example.engine import SqliteEngine
from sadik.errors import CorruptRecord, StorageError
from sadik.kernels.reference.segment import FLAG_DEAD
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.storage import EngineSetup, LogEngine, MemoryEngine
from sadik.storage.log_copy import LogCopy
from sadik.testing.suites.engine_calls import digest, in_order, packed, walk

KEYS = 1500


def change(engine: MemoryEngine, rng: random.Random, spaces: list[int]) -> None:
    """One write of any kind."""
    keys = [digest(rng.randrange(2 * KEYS)) for _ in range(rng.randrange(1, 9))]
    value, space = rng.randbytes(rng.randrange(1, 50)), rng.choice(spaces)
    match rng.randrange(6):
        case 0:
            engine.put(keys[0], b"n", rng.choice((value, b"")), space, rng.choice((0, FLAG_DEAD)))
        case 1:
            engine.remove_many(keys)
        case 2:
            batch = packed([(key, b"s", value, space, 0) for key in keys[1:]])
            engine.write_step(batch, keys[:1], [(b"position", value)])
        case 3:
            engine.retire_keys(space, keys)
        case _:
            engine.put_many([(key, b"m", value) for key in keys], space)


@pytest.mark.parametrize("seed", range(10))
def test_copy_holds_the_data_of_the_moment_it_began(seed: int) -> None:
    rng, source = random.Random(seed), MemoryEngine()
    for _ in range(KEYS):
        change(source, rng, [1, 2, 3])
    entries, system = walk(source), list(source.system_items())
    counts = [source.count(space) for space in (1, 2, 3)]
    files = SimFiles()
    target = LogEngine.open("/copy", files=files)
    copy = LogCopy(source, target)
    source.retire(3)
    steps = 0
    while copy.step():
        steps += 1
        source.maintain(20_000)
        for _ in range(100):
            change(source, rng, [1, 2, 4])
    copy.detach()
    assert steps > 3
    assert source.change_watchers == []
    assert copy.finish()[1]
    files.power_cut(rng, "none")
    with closing(LogEngine.open("/copy", files=files)) as found:
        assert (walk(found), list(found.system_items())) == (entries, system)
        assert [found.count(space) for space in (1, 2, 3)] == counts


def test_failing_copy_does_not_fail_the_write() -> None:
    source, files = MemoryEngine(), SimFiles()
    source.put(digest(1), b"n", b"old")
    copy = LogCopy(source, LogEngine.open("/copy", files=files))
    files.inject(Fault("write", errno.ENOSPC))
    source.put(digest(1), b"n", b"new")
    assert source.get(digest(1)) == b"new"
    files.clear_faults()
    with pytest.raises(StorageError):
        copy.step()


def test_unreadable_record_fails_the_copy(directory: str) -> None:
    with closing(SqliteEngine.open_for(EngineSetup("sqlite", directory))) as source:
        keys = in_order(range(3))
        source.put_many([(key, b"n", b"v") for key in keys])
        source.write({b"r" + keys[1]: b"rotten, and long enough for a header"})
        copy = LogCopy(source, LogEngine.open("/copy", files=SimFiles()))
        with pytest.raises(CorruptRecord, match=keys[1].hex()):
            copy.step()
