"""Pages of records in packed columns, as transferred by rebalancing, refills, conversions and restores.

A page (``PackedScan``) holds ``taken`` records without an object for each: their concatenated digests, names
and version sets (``values``), and two uint32 columns with the lengths of the latter two. ``last`` is the
digest after which the next page begins. An ``Item`` is one record as a tuple. A *space* is the number under
which the engine stores a bucket's records.
"""

from __future__ import annotations

from array import array
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, replica, versions
from sadik.members.view import View
from sadik.node.buckets.bucket import Bucket
from sadik.node.data.items import Item
from sadik.storage.engine import ABSENT, DIGEST_BYTES, Engine, PackedScan

_SPACES_PER_KEY: Final = 16
"""Skipping this many spaces in a scan costs as much as reading one key."""


def read_page(
    engine: Engine, ranges: Iterable[tuple[bytes, bytes]], keys: int, size: int, without: Collection[int]
) -> PackedScan:
    """Read the first records of ascending digest ranges. The result's ``last`` is empty if none remain.

    Args:
        ranges: (exclusive start, inclusive end) pairs of digests.
        keys: The maximum number of records. Each call of the engine counts as one more, and so do every
            ``_SPACES_PER_KEY`` skipped spaces.
        size: The page ends with the record that brings its names and values to this many bytes.
        without: The spaces to skip.
    """
    scans: list[PackedScan] = []
    for after, end in ranges:
        if after < end and keys > 0 and size > 0:
            scan = engine.scan_packed(after, end, keys, size, without)
            scans.append(scan)
            keys -= scan.taken + 1 + len(without) // _SPACES_PER_KEY
            size -= size_of(scan)
            after = scan.last
        if after < end:
            return _joined(scans, last=after)
    return _joined(scans, b"")


def _joined(scans: Sequence[PackedScan], last: bytes) -> PackedScan:
    return PackedScan(
        sum([scan.taken for scan in scans]),
        b"".join([scan.digests for scan in scans]),
        b"".join([scan.name_lengths for scan in scans]),
        b"".join([scan.value_lengths for scan in scans]),
        b"".join([scan.names for scan in scans]),
        b"".join([scan.values for scan in scans]),
        last,
        sum([scan.unreadable for scan in scans]),
    )


def size_of(page: PackedScan) -> int:
    return len(page.names) + len(page.values)


def bounds(lengths: bytes | bytearray) -> Iterator[tuple[int, int]]:
    """The start and stop of each item in a packed column."""
    return pairwise(accumulate(memoryview(lengths).cast("I"), initial=0))


def offsets(lengths: bytes | bytearray) -> NDArray[np.int64]:
    """The start of each item in a packed column, and the end of the last one."""
    starts = np.zeros(len(lengths) // 4 + 1, np.int64)
    np.cumsum(np.frombuffer(lengths, np.uint32), out=starts[1:])
    return starts


def split_digests(digests: bytes | bytearray) -> list[bytes]:
    packed = bytes(digests)
    return [packed[offset : offset + DIGEST_BYTES] for offset in range(0, len(packed), DIGEST_BYTES)]


def items_of(page: PackedScan) -> list[Item]:
    names = [page.names[start:stop] for start, stop in bounds(page.name_lengths)]
    values = [page.values[start:stop] for start, stop in bounds(page.value_lengths)]
    return list(zip(split_digests(page.digests), names, values, strict=True))


def page_of(items: Sequence[Item], last: bytes = b"") -> PackedScan:
    digests, names, values = zip(*items, strict=True) if items else ((), (), ())
    name_lengths, value_lengths = (array("I", map(len, column)).tobytes() for column in (names, values))
    return PackedScan(
        len(items), b"".join(digests), name_lengths, value_lengths, b"".join(names), b"".join(values), last
    )


def fingerprints_of(page: PackedScan) -> bytearray:
    """The fingerprint of each record, as uint64."""
    return versions.fingerprints(page.taken, page.digests, page.values, offsets(page.value_lengths).tobytes())


def placed_in(bucket: Bucket, page: PackedScan) -> PackedScan:
    """Return a page with its digests recomputed by the key placement of ``bucket``."""
    edges = offsets(page.name_lengths)
    starts, lengths = edges.tobytes(), np.diff(edges).tobytes()
    digests = bytearray(DIGEST_BYTES * page.taken)
    digest.name_digests(page.taken, page.names, starts, lengths, digests, bucket.hasher)
    digest.apply_tags(page.taken, page.names, starts, lengths, digests, bucket.rule, bucket.hasher)
    return page._replace(digests=digests)


def as_replacements(batch: columns.Batch, space: int, timestamp_limit: int) -> int:
    """Turn decoded version sets into writes that overwrite the stored ones instead of merging with them.

    A version set that is invalid, or has a timestamp beyond the limit, gets a status other than
    ``replica.MERGED``.

    Returns:
        The greatest timestamp in the batch.
    """
    count = batch.count
    # The last argument is the flush timestamp. With 0, no value is hidden.
    batch.set_bucket(0, count, space, 0)
    # A merge into nothing leaves each set as it is, and fills the columns that the engine needs. With
    # -1 in ``previous``, a set is not merged with an earlier one for the same record either.
    batch.previous[:] = b"\xff" * len(batch.previous)
    statuses, data, data_offsets = bytearray((ABSENT,)) * count, b"", bytearray(8 * (count + 1))
    timestamp_last, _ = replica.merge(batch, (count, statuses, data, data_offsets), timestamp_limit)
    return timestamp_last


def shares(
    view: View, replicas: NDArray[np.uint16], count: int, digests: bytes | bytearray
) -> Iterator[tuple[NodeId, NDArray[np.int32]]]:
    """Yield each replica of some digests, with the indices of those that it holds.

    Args:
        replicas: The node numbers of the replicas, with one row per partition.
    """
    holds = np.zeros((len(view.nodes), count), np.bool_)
    holds[replicas[view.partitions_of(count, digests)].T, np.arange(count)] = True
    for number in np.flatnonzero(holds.any(axis=1)).tolist():
        yield view.nodes[number], np.flatnonzero(holds[number]).astype(np.int32)
