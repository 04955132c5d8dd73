"""Spaces: the data of a retired space is freed, however many spaces there have been."""

from __future__ import annotations

import struct

from sadik.kernels import keydir, segment
from sadik.sim.runtime.files import SimFiles
from tests.storage.log_scenario import DIRECTORY, digest, open_log, settle

FIRST = f"{DIRECTORY}/0000000001.segment"
LAST = b"\xff" * 16


def test_retired_space_is_freed_on_disk_and_in_memory() -> None:
    files = SimFiles()
    engine = open_log(files)
    for number in range(200):
        engine.put(digest(number), b"n", bytes(100), 1 + number % 2)
    engine.retire(1)
    assert (engine.count(1), engine.count(2)) == (0, 100)
    before = engine.statistics().stored_bytes
    settle(engine)
    assert engine.statistics().keys == 100
    assert engine.statistics().stored_bytes < 0.7 * before
    engine.close()
    engine = open_log(files)
    engine.declare_spaces([2])
    assert engine.count(2) == 100


def test_log_keeps_one_space_after_seventy_thousand_flushes_and_a_restart() -> None:
    """There are more spaces than 16 bits can number."""
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 23)
    for space in range(1, 70_001):
        engine.put(digest(1), b"n", b"%d" % space, space)
        if space > 1:
            engine.retire(space - 1)
    assert (engine.statistics().keys, engine.count(70_000)) == (1, 1)
    engine.close()
    engine = open_log(files, segment_bytes=1 << 23)
    assert (engine.statistics().keys, engine.count(70_000)) == (1, 1)
    assert engine.get(digest(1)) == b"70000"


def test_keydir_forgets_seventy_thousand_retired_spaces() -> None:
    """Each flush gives the bucket a new space, and their numbers must not fill up the index."""
    index = keydir.Keydir(1)
    handle = index.attach(bytearray(1 << 10), bytes(16), 0)
    codec = segment.Codec(bytes(16))
    for space in range(1, 70_001):
        record = codec.encode(0, space, digest(1), b"", b"", space)
        index.put(handle, 0, record)
        if space > 1:
            index.retire(space - 1)
        assert index.count(space) == 1
    assert index.spaces_known() == [70_000]


def test_keydir_loaded_from_seventy_thousand_spaces_counts_only_the_live_one() -> None:
    """Opening the log reads the records of all those spaces again, until compaction has dropped them."""
    index = keydir.Keydir(1)
    handle = index.attach(bytearray(1 << 10), bytes(16), 0)
    for space in range(1, 70_001):
        # An entry as the segment kernel's scan returns it. The next one replaces it, because it has the same
        # key.
        index.load(handle, struct.pack("<16sQIIIB3x", digest(1), space, 0, 48, space, 0))
    index.settle()
    assert index.spaces_known() == [70_000]
    assert index.count(70_000) == 1
