"""The filter of the tombstone sweep (``sweeping.py``): picks the few dead records that need a closer look.

A record is *dead* if it has only tombstones. Most of them are too young to be purged.

A page packs its records' digests (16 bytes each), names and values into three buffers. A name consists of the
length of the bucket's name (1 byte), that name, the key's length (2 bytes, big-endian), the key, and for an
element of a collection the element's name.

This module is compiled (``sweep_filter.pxd``).
"""

from __future__ import annotations

from sadik.kernels import versions
from sadik.node.buckets.bucket import ELEMENTS
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.ranges import range_of
from sadik.storage.engine import Engine, PackedScan


def select_candidates(
    page: PackedScan,
    engine: Engine,
    buckets: BucketRegistry,
    proven: int,
    strong: set[bytes],
    hiding: set[bytes],
) -> bytes:
    """Return the packed digests of the records in a page that the sweep must examine.

    These are the records below the timestamp ``proven``, all records of strongly consistent buckets, and dead
    keys that still have elements.

    Args:
        page: Only dead records, from a scan with ``dead=True``.
        strong: The strongly consistent buckets.
        hiding: The buckets whose dead keys may hide elements.
    """
    digests, names, values, scan = bytes(page.digests), bytes(page.names), bytes(page.values), engine.scan
    name_lengths = memoryview(page.name_lengths).cast("I").tolist()
    value_lengths = memoryview(page.value_lengths).cast("I").tolist()
    wanted, name_stop, value_stop = [], 0, 0
    # The bucket of the previous record. `space` is that of its elements, or 0 to ignore them.
    bucket, is_strong, space = b"", False, 0
    for at in range(page.taken):
        name_at, name_stop = name_stop, name_stop + name_lengths[at]
        value_at, value_stop = value_stop, value_stop + value_lengths[at]
        key_at = name_at + 3 + names[name_at]
        if (own := _part(names, name_at + 1, key_at - 2)) != bucket:
            bucket, is_strong = own, own in strong
            space = buckets.get(own).space | ELEMENTS if own in hiding else 0
        is_wanted = is_strong or versions.timestamp_max(_part(values, value_at, value_stop)) < proven
        is_key = key_at + 256 * names[key_at - 2] + names[key_at - 1] == name_stop
        if not is_wanted and space and is_key:
            # One element suffices, so the scan is limited to 1 record and 1 byte.
            after, last = range_of(_part(digests, 16 * at, 16 * at + 16))
            is_wanted = bool(scan(after, last, 1, 1, space))
        if is_wanted:
            wanted.append(_part(digests, 16 * at, 16 * at + 16))
    return b"".join(wanted)


def _part(data: bytes, start: int, stop: int) -> bytes:
    """Return ``data[start:stop]``.

    Compiled, ``text`` is a C pointer, which needs no slice object. The condition is its bounds check.
    """
    text = data
    return text[start:stop] if 0 <= start <= stop <= len(data) else data[start:stop]
