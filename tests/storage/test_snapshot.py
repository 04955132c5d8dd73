"""Index snapshots: no damage to a snapshot changes the result of a read."""

from __future__ import annotations

import pytest

from sadik.kernels import segment
from sadik.sim.runtime.files import SimFiles
from sadik.storage import snapshot
from tests.storage.log_scenario import contents, digest, open_log, segments
from tests.storage.small_log import COUNT, NEWEST, SNAPSHOT, outcomes, written


@pytest.mark.parametrize("kind", ["deleted", "flipped", "cut", "longer", "another's", "empty", "unreadable"])
def test_bad_snapshot_does_not_change_reads(kind: str) -> None:
    """A snapshot is derived data. The segment is authoritative."""
    files = SimFiles()
    written(files)
    other = SimFiles()
    engine = open_log(other, seed=9)
    engine.put(digest(0), b"n", b"another history")
    engine.close()
    size = len(files.content(SNAPSHOT))
    for offset in range(size if kind in ("flipped", "cut") else 1):
        copy = files.fork()
        match kind:
            case "deleted":
                copy.remove(SNAPSHOT)
            case "flipped":
                copy.flip(SNAPSHOT, offset)
            case "cut":
                copy.open(SNAPSHOT, write=True).truncate(offset)
            case "longer":
                copy.open(SNAPSHOT, write=True).write_at(b"x", size)
            case "empty":
                copy.open(SNAPSHOT, write=True).truncate(0)
            case "unreadable":
                copy.spoil(SNAPSHOT, 0, size)
            case "another's":
                copy.remove(SNAPSHOT)
                copy.open(SNAPSHOT, create=True).write_at(other.content(SNAPSHOT), 0)
        engine = open_log(copy)
        assert (outcomes(engine), engine.losses) == (NEWEST, 0)
        assert contents(engine) == dict(zip(map(digest, range(COUNT)), NEWEST, strict=True))


def test_snapshot_with_wrong_offsets_is_corrected_from_the_segment() -> None:
    """The snapshot's checksums are valid. The record's digest and checksum reveal the error and cause a
    scan."""
    files = SimFiles()
    written(files)
    data = bytearray(files.content(SNAPSHOT))
    first, second = data[snapshot.HEAD_BYTES + 24 :][:4], data[snapshot.HEAD_BYTES + 40 * 14 + 24 :][:4]
    for number in range(COUNT + 6):
        offset = snapshot.HEAD_BYTES + 40 * number + 24
        data[offset : offset + 4] = first if number % 2 else second
    entries = bytes(data[snapshot.HEAD_BYTES :])
    head = bytes(data[: snapshot.HEAD_BYTES - 8]) + segment.crc32c(entries).to_bytes(4, "little")
    files.damage(SNAPSHOT, 0, head + segment.crc32c(head).to_bytes(4, "little") + entries)
    engine = open_log(files)
    assert outcomes(engine) == NEWEST
    assert engine.losses == 0


def test_close_in_the_middle_of_a_snapshot_still_writes_it() -> None:
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 20)
    for number in range(8000):
        engine.put(digest(number), b"n", bytes(70))
    engine.close()
    files.remove(min(segments(files)).replace(".segment", ".keydir"))
    engine = open_log(files, segment_bytes=1 << 20)
    engine.maintain(1)
    assert any(path.endswith(".tmp") for path in files.paths())
    engine.close()
    assert files.exists(min(segments(files)).replace(".segment", ".keydir"))
