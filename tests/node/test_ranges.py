"""Ranges of digests."""

from __future__ import annotations

import pytest

from sadik.errors import ProtocolError
from sadik.node.ranges import digest_range, partition_ranges, range_of


def test_ranges_of_digests_meet_without_gap() -> None:
    """(after, last]: the end of one range is where the next one starts."""
    assert digest_range(0, 3) == (b"", b"\x1f" + b"\xff" * 15)
    assert digest_range(1, 3) == (b"\x1f" + b"\xff" * 15, b"\x3f" + b"\xff" * 15)
    assert digest_range(7, 3)[1] == b"\xff" * 16
    assert digest_range(1, 3, 8) == (digest_range(1, 3)[0], b"\xff" * 16)
    assert digest_range(0, 0) == (b"", b"\xff" * 16)


def test_range_holds_all_elements_and_their_key() -> None:
    for half in (bytes(8), b"\x01" * 8, b"\xff" * 8):
        after, last = range_of(half + b"\x07" * 8)
        assert after < half + bytes(8) < half + b"\x07" * 8 <= last
        assert last == half + b"\xff" * 8


def test_ranges_cover_all_digests_without_a_gap() -> None:
    ranges = [digest_range(first, 8) for first in range(256)]
    assert (ranges[0][0], ranges[-1][1]) == (b"", b"\xff" * 16)
    assert [last for _, last in ranges[:-1]] == [after for after, _ in ranges[1:]]


@pytest.mark.parametrize("half", [0, 1, 255, 256, 1 << 56, (1 << 64) - 1])
def test_the_range_of_elements_borrows_across_bytes(half: int) -> None:
    assert range_of(half.to_bytes(8) + b"12345678") == digest_range(half, 64)


def test_adjacent_partitions_are_one_range() -> None:
    assert list(partition_ranges([1, 2, 7], 3)) == [digest_range(1, 3, 3), digest_range(7, 3)]
    for partitions in ([8], [2, 1], [1, 1]):
        with pytest.raises(ProtocolError):
            list(partition_ranges(partitions, 3))
