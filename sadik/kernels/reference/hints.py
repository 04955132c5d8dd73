"""The storage format of hinted handoff, and the loops that add key-only hints in bulk.

``node/repair/hints/store.py`` is the caller. A hint's *owner* is the node that missed the write. A *place* is
the digest under which the engine stores a hint. It is one byte for the owner, then the first 15 bytes of the
key's digest, the last eight of them mixed with the owner again (``h`` is the hash of the owner's name)::

    0   h[0]                           all hints of an owner are one range of the engine
    1   digest[0:7]                    evenly spread, in the order of the ring
    8   digest[7:15] xor h[1:9]        the same key has another place for each owner

A longer owner prefix would put all hints into one probe run of the log engine's index, which needs digests
that are evenly spread in their first eight bytes.

A hint's *value* is little-endian. This layout, version 1, must never change (test vectors pin it)::

    0   version, 1                     u8
    1   KEY, SET or both               u8
    2   owner's length                 u8
    3   zero                           u8
    4   first stored, Unix ms          u64
    12  digest of the key              16 bytes
    28  owner, UTF-8
    ..  version set                    to the end, empty without SET
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from sadik.kernels.buffers import Buffer

KEY: Final = 1
"""The hint names only a key. Delivery sends the version set that this node has at that time."""
SET: Final = 2
"""The hint contains the version set that the owner missed."""
HEADER_BYTES: Final = 28

_STORED, _ABSENT = 0, 1


class Sifted(NamedTuple):
    """New hints, laid out for ``Engine.write_batch``.

    Attributes:
        added: The number of new hints.
        places: The digests under which to store them, 16 bytes each.
        name_starts, name_lengths: int64 each.
        name_bytes: Sum of the lengths.
        values: The encoded hints, concatenated.
        value_offsets: int64, added + 1.
        unreadable: The number of new hints that replace an unreadable record.
        others: Digest, name start and name length of each key whose hint digest already holds a record that
            is not a key-only hint for that key.
    """

    added: int
    places: bytearray
    name_starts: bytearray
    name_lengths: bytearray
    name_bytes: int
    values: bytearray
    value_offsets: bytearray
    unreadable: int
    others: list[tuple[bytes, int, int]]


def places(count: int, digests: Buffer, owner_hash: Buffer) -> bytearray:
    """Compute the storage digests of the hints for ``count`` keys and one owner.

    Args:
        digests: 16 bytes each.
        owner_hash: At least 9 bytes.
    Raises:
        ValueError: A buffer is too short, or ``count`` < 0.
    Cost: 2 ns each.
    """
    if count < 0:
        raise ValueError("count must not be negative")
    keys = _bytes(digests, 16 * count, "digests")
    owner = _bytes(owner_hash, 9, "owner_hash")
    hint_digests = bytearray()
    for i in range(count):
        key = keys[16 * i : 16 * i + 16]
        hint_digests.append(owner[0])
        hint_digests += key[:7]
        hint_digests += bytes(a ^ b for a, b in zip(key[7:15], owner[1:9], strict=True))
    return hint_digests


def sift(
    count: int,
    digests: Buffer,
    places: Buffer,
    stored_status: Buffer,
    stored: Buffer,
    stored_offsets: Buffer,
    key_value: Buffer,
    name_starts: Buffer,
    name_lengths: Buffer,
) -> Sifted:
    """Find the keys that have no hint yet, and encode their hints.

    A repeated key counts once, at its first occurrence.

    Args:
        places: The result of ``places`` for the digests.
        stored_status, stored, stored_offsets: The records at ``places``, as the engine's ``read_batch``
            returns them.
        key_value: A template: the value of a key-only hint for this owner and any key. It is longer than
            HEADER_BYTES.
        name_starts, name_lengths: int64 each. Those of the keys that get a hint are copied to the result.
    Raises:
        ValueError: A buffer is too short, offsets that do not ascend or lie outside, or ``count`` < 0.
    Cost: 20 to 40 ns each.
    """
    if not 0 <= count <= 1 << 28:
        raise ValueError("count must be 0 to 2**28")
    keys = _bytes(digests, 16 * count, "digests")
    hint_digests = _bytes(places, 16 * count, "places")
    status = _bytes(stored_status, count, "stored_status")
    data = _bytes(stored, 0, "stored")
    offsets = struct.unpack_from(f"{count + 1}q", _bytes(stored_offsets, 8 * (count + 1), "stored_offsets"))
    value = _bytes(key_value, HEADER_BYTES + 1, "key_value")
    starts = struct.unpack_from(f"{count}q", _bytes(name_starts, 8 * count, "name_starts"))
    lengths = struct.unpack_from(f"{count}q", _bytes(name_lengths, 8 * count, "name_lengths"))
    if offsets[0] < 0 or list(offsets) != sorted(offsets) or offsets[-1] > len(data):
        raise ValueError("stored_offsets are unsorted or out of bounds")
    new: dict[bytes, int] = {}
    others = []
    for i in range(count):
        key = keys[16 * i : 16 * i + 16]
        if status[i] != _STORED:
            new.setdefault(hint_digests[16 * i : 16 * i + 16], i)
        else:
            existing = data[offsets[i] : offsets[i + 1]]
            if existing[:4] + existing[12:] != value[:4] + key + value[28:]:
                others.append((key, starts[i], lengths[i]))
    values = [value[:12] + keys[16 * i : 16 * i + 16] + value[28:] for i in new.values()]
    return Sifted(
        len(new),
        bytearray(b"".join(new)),
        bytearray(struct.pack(f"{len(new)}q", *(starts[i] for i in new.values()))),
        bytearray(struct.pack(f"{len(new)}q", *(lengths[i] for i in new.values()))),
        sum(lengths[i] for i in new.values()),
        bytearray(b"".join(values)),
        bytearray(struct.pack(f"{len(new) + 1}q", *range(0, (len(new) + 1) * len(value), len(value)))),
        sum(status[i] != _ABSENT for i in new.values()),
        others,
    )


def _bytes(source: Buffer, need: int, name: str) -> bytes:
    data = bytes(memoryview(source).cast("B"))
    if len(data) < need:
        raise ValueError(f"{name} is too short: expected {need} bytes, got {len(data)}")
    return data
