"""Ranges of digests in the form that engines scan: an exclusive lower and an inclusive upper bound.

This module is compiled (``ranges.pxd``).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from sadik.errors import ProtocolError
from sadik.storage.engine import DIGEST_BYTES

LAST_DIGEST: Final = b"\xff" * DIGEST_BYTES
_BITS: Final = 8 * DIGEST_BYTES
_HALF_BYTES: Final = DIGEST_BYTES // 2
_LAST_HALF: Final = LAST_DIGEST[_HALF_BYTES:]
_SUFFIXES: Final = [bytes((byte,)) + _LAST_HALF for byte in range(256)]
"""For each byte value, that byte followed by the greatest second half of a digest."""


def digest_range(number: int, bits: int, stop_number: int | None = None) -> tuple[bytes, bytes]:
    """Return the range of all digests that begin with the ``bits`` bits of ``number``.

    Args:
        stop_number: Extend the range up to, but excluding, the digests that begin with this number.

    Returns:
        The digest before the range, or ``b""`` if the range begins with the very first one; and the last
        digest of the range.
    """
    rest = _BITS - bits
    first = number << rest
    stop = (number + 1 if stop_number is None else stop_number) << rest
    after = (first - 1).to_bytes(DIGEST_BYTES, "big") if first else b""
    return after, (stop - 1).to_bytes(DIGEST_BYTES, "big")


def partition_ranges(partitions: Sequence[int], bits: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the digest ranges of the partitions that a peer has requested, joining adjacent ones.

    The caller must ensure that there is at least one.

    Raises:
        ProtocolError: The partitions are unsorted, or out of range.
    """
    if partitions[-1] >> bits or any(first >= second for first, second in pairwise(partitions)):
        raise ProtocolError(f"invalid partition list: expected ascending numbers below {1 << bits}")
    first = stop = partitions[0]
    for partition in partitions:
        if partition != stop:
            yield digest_range(first, bits, stop)
            first = partition
        stop = partition + 1
    yield digest_range(first, bits, stop)


def range_of(digest: bytes) -> tuple[bytes, bytes]:
    """Return the digest range of a key's elements, which share the first half of the key's digest.

    The range also contains the key's own digest, which no element has.
    """
    # The lower bound is the key's half minus one, followed by 0xFF bytes. Unless that subtraction borrows, a
    # table lookup avoids the arithmetic on large integers.
    low_byte = digest[_HALF_BYTES - 1]
    # In the compiled module this is a C pointer, which is faster to slice.
    chars = digest
    half = chars[:_HALF_BYTES]
    if low_byte:
        return chars[: _HALF_BYTES - 1] + _SUFFIXES[low_byte - 1], half + _LAST_HALF
    number = int.from_bytes(half)
    after = (number - 1).to_bytes(_HALF_BYTES) + _LAST_HALF if number else b""
    return after, half + _LAST_HALF
