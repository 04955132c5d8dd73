"""Helpers that call a storage engine, shared by the tests of the engine contract."""

from __future__ import annotations

import array
import struct
from collections.abc import Sequence
from dataclasses import astuple, dataclass
from itertools import pairwise

from sadik.storage.engine import Engine, Entry

LAST = b"\xff" * 16


def digest(number: int) -> bytes:
    """Make a digest from a number. The digests spread over all partitions, in a scrambled order."""
    return (number * 0x9E3779B97F4A7C15 % 2**64).to_bytes(8, "big") + number.to_bytes(8, "big")


def in_order(numbers: Sequence[int]) -> list[bytes]:
    return sorted(digest(number) for number in numbers)


Item = tuple[bytes, bytes, bytes, int, int]
"""One record of a batch: digest, name, value, space and flags."""


@dataclass(frozen=True)
class BatchColumns:
    """The columns of a batch, in the order of the arguments of ``write_batch``."""

    count: int
    digests: bytes
    data: bytes
    name_starts: array.array[int]
    name_lengths: array.array[int]
    sets: bytes
    set_offsets: array.array[int]
    spaces: array.array[int]
    flags: bytes


def write_batch(engine: Engine, items: Sequence[Item]) -> int:
    return engine.write_batch(*astuple(packed(items)))


def packed(items: Sequence[Item]) -> BatchColumns:
    names = b"".join(name for _, name, _, _, _ in items)
    starts, offsets = [0], [0]
    for _, name, value, _, _ in items:
        starts.append(starts[-1] + len(name))
        offsets.append(offsets[-1] + len(value))
    return BatchColumns(
        len(items),
        b"".join(key for key, _, _, _, _ in items),
        names,
        array.array("q", starts[:-1]),
        array.array("q", [len(name) for _, name, _, _, _ in items]),
        b"".join(value for _, _, value, _, _ in items),
        array.array("q", offsets),
        array.array("I", [space for _, _, _, space, _ in items]),
        bytes(flags for _, _, _, _, flags in items),
    )


def read_batch(engine: Engine, keys: Sequence[bytes], **options: int) -> list[tuple[int, bytes]]:
    """Read keys in one batch, and return (status, value) for each key that was read."""
    batch = engine.read_batch(len(keys), b"".join(keys), **options)
    offsets = struct.unpack_from(f"<{batch.taken + 1}q", bytes(batch.offsets))
    assert offsets[0] == 0
    return [
        (batch.status[i], bytes(batch.data[start:stop])) for i, (start, stop) in enumerate(pairwise(offsets))
    ]


def walk(engine: Engine, page: int = 1000) -> list[Entry]:
    """Scan the whole engine page by page, and return all entries."""
    entries: list[Entry] = []
    while True:
        after = entries[-1].digest if entries else b""
        found = engine.scan(after, LAST, page)
        assert len(found) <= page
        if not found:
            return entries
        entries += found
