"""Memory maps may extend beyond the file's end, show later writes, and outlive the file descriptor."""

from __future__ import annotations

import os
from pathlib import Path
from types import ModuleType

import pytest

from sadik.kernels.native import mapping as native
from sadik.kernels.reference import mapping as reference

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])


@TWINS
def test_map_shows_what_is_written_later_and_outlives_the_handle(twin: ModuleType, tmp_path: Path) -> None:
    fd = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    os.pwrite(fd, b"first", 0)
    view = memoryview(twin.map_file(fd, 1 << 20))
    assert (len(view), view.readonly, bytes(view[:5])) == (1 << 20, True, b"first")
    os.pwrite(fd, b"later", 5000)
    assert bytes(view[5000:5005]) == b"later"
    os.close(fd)
    assert bytes(view[:5]) == b"first"


@TWINS
def test_an_invalid_length_or_descriptor_raises(twin: ModuleType, tmp_path: Path) -> None:
    fd = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    for length in (0, -1):
        with pytest.raises(ValueError, match="map"):
            twin.map_file(fd, length)
    os.close(fd)
    with pytest.raises(OSError, match=r".") as raised:
        twin.map_file(fd, 100)
    assert raised.value.errno is not None


@TWINS
def test_unreferenced_maps_are_unmapped(twin: ModuleType, tmp_path: Path) -> None:
    """A leaked map would keep its address range, and its file's disk space even after a deletion."""
    fd = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    # The maps are small, because qemu-user never frees its 6 MB of page metadata for each mapped GiB.
    for _ in range(1000):
        twin.map_file(fd, 1 << 20)
    mapped = sum(str(tmp_path) in line for line in Path("/proc/self/maps").read_text().splitlines())
    os.close(fd)
    assert mapped <= 1


@TWINS
def test_a_write_lands_at_its_offset_or_raises_the_system_s_error(twin: ModuleType, tmp_path: Path) -> None:
    with open(tmp_path / "file", "w+b") as file:
        for offset, data in enumerate([b"aaa", bytearray(b"bbb"), memoryview(b"-ccc")[1:], b""]):
            assert twin.write_at(file.fileno(), data, offset) == len(data)
        assert file.read() == b"abccc"
        assert twin.write_at(file.fileno(), b"far", 1 << 32) == 3
        assert os.pread(file.fileno(), 9, 1 << 32) == b"far"
        file.truncate(0)
    with open(tmp_path / "file", "rb") as file, pytest.raises(OSError, match="Bad file descriptor"):
        twin.write_at(file.fileno(), b"x", 0)
