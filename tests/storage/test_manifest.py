"""The manifest's bytes, and what is left of it after a torn or refused write."""

from __future__ import annotations

import os
import struct
from contextlib import suppress

import pytest

from sadik.env.files import SystemFiles
from sadik.errors import CorruptRecord
from sadik.kernels import segment
from sadik.sim.runtime.files import Fault, SimFile, SimFiles
from sadik.storage.manifest import ListedSegment, ListedValue, Manifest, read_manifest
from sadik.storage.segment_file import SegmentHeader

HEADER = SegmentHeader(7, bytes(range(16)), 5, 100, 0, 9, 3, 300)


def manifest(generation: int, segments: int = 1) -> Manifest:
    listed = [ListedSegment(HEADER, 4000, 150)] * segments
    return Manifest(generation, 8, 9, 0, listed, [ListedValue(120, b"name", b"value")])


def test_the_bytes_are_those_of_the_documented_format() -> None:
    data = manifest(3).encode()
    head = struct.pack("<8sQQIIQIII", b"SADIKMAN", 3, len(data) - 4, 8, 9, 0, 1, 1, 1)
    value = struct.pack("<QII", 120, 4, 5) + b"namevalue"
    body = head + HEADER.encode() + struct.pack("<QQ", 4000, 150) + value
    assert data == body + segment.crc32c(body).to_bytes(4, "little")
    assert Manifest.decode(data + b"anything") == manifest(3)
    for offset in range(len(data)):
        with pytest.raises(CorruptRecord):
            Manifest.decode(data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :])


def test_a_manifest_with_a_valid_checksum_and_too_few_values_is_corrupt():
    body = struct.pack("<8sQQIIQIII", b"SADIKMAN", 3, 52, 8, 9, 0, 1, 0, 1)
    with pytest.raises(CorruptRecord, match="is truncated"):
        Manifest.decode(body + segment.crc32c(body).to_bytes(4, "little"))


def test_torn_write_leaves_the_new_the_previous_or_a_partial_manifest() -> None:
    files = SimFiles(directories=["/data"])
    assert read_manifest(files, "/data") is None
    sizes = (1, 2, 60, 3, 200, 1)
    for generation, count in enumerate(sizes, 1):
        last = read_manifest(files, "/data")
        for taken in (0, 1, 70, 5000):
            torn = files.fork()
            torn.inject(Fault("write", taken=taken))
            with suppress(OSError):
                manifest(generation, count).write(torn, "/data")
            found = read_manifest(torn, "/data")
            assert found in (last, manifest(generation, count)) or (found is not None and not found.whole)
        assert manifest(generation, count).write(files, "/data")
        assert read_manifest(files, "/data") == manifest(generation, count)


def test_manifest_on_a_full_disk_lists_what_fits() -> None:
    files = SimFiles(directories=["/data"])
    manifest(1).write(files, "/data")
    files.capacity_bytes = len(files.content("/data/MANIFEST"))
    assert not manifest(2, 1000).write(files, "/data")
    found = read_manifest(files, "/data")
    assert found is not None
    assert (found.generation, found.whole, found.system) == (2, False, [])
    assert 40 < len(found.segments) < 1000


def test_a_write_closes_every_file_that_it_opens(monkeypatch: pytest.MonkeyPatch) -> None:
    files = SimFiles(directories=["/data"])
    opened: list[SimFile] = []
    closed: list[SimFile] = []
    open_file, close = files.open, SimFile.close
    monkeypatch.setattr(
        files, "open", lambda *args, **kwargs: opened.append(open_file(*args, **kwargs)) or opened[-1]
    )
    monkeypatch.setattr(SimFile, "close", lambda file: closed.append(file) or close(file))
    for generation, count in enumerate((1, 2, 200), 1):
        manifest(generation, count).write(files, "/data")
    assert len(opened) >= 3
    assert closed == opened


def test_the_padding_of_a_manifest_is_not_read(tmp_path) -> None:
    manifest(2).write(SystemFiles(), str(tmp_path))
    os.truncate(tmp_path / "MANIFEST", 1 << 40)
    assert read_manifest(SystemFiles(), str(tmp_path)) == manifest(2)
