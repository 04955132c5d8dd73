"""Crash recovery of flushes whose entry in the system table was lost in a power failure.

A *space* is the number under which the engine stores a bucket's records. FLUSHDB, and a bucket's first write,
append an entry to the log that assigns the bucket a new space. An fsync that covers a later record also
covers that entry. But until then, the operating system may write the pages of the log in any order, and
recovery keeps each readable record of the unsynced tail. So a power failure can lose the entry, and keep
later records in the new space. Such an *orphan* space would never be read, and compaction would drop it.

Its records prove that the space belongs to the bucket, and that the bucket's older spaces were flushed. So at
startup the registry redoes the flush. The flush timestamp becomes the newest timestamp in the older spaces,
which is a lower bound of the original one. It must not be higher: the flush timestamp is gossiped, and other
nodes have acknowledged writes that this node has lost.

The space of a conversion's *staged copy* must never be taken for a flush, which would hide the whole bucket.
So each member syncs the entry with that space before it answers the STAGE step, and no record is copied until
all have answered (``features/conversions/participant.py``). ``Bucket.conversion_space_max`` then covers it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from copy import copy
from typing import Final

from sadik.kernels import versions
from sadik.node.buckets.bucket import ELEMENTS, Bucket
from sadik.node.ranges import LAST_DIGEST
from sadik.storage.engine import Engine

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 16 * 1024 * 1024


def recover_lost_flushes(
    engine: Engine, orphans: Collection[int], get_bucket: Callable[[bytes], Bucket]
) -> Iterator[Bucket]:
    """Yield a copy of each bucket that owns an orphan space, with that space and a new flush timestamp.

    Cost: reads one record of each space that compaction has not emptied yet, and all records of a bucket that
    has lost its entry.
    """
    if not orphans:
        return
    spaces_by_bucket: dict[bytes, list[int]] = {}
    for space in sorted({space & ~ELEMENTS for space in engine.spaces()}):
        if name := _bucket_name_of(engine, space):
            spaces_by_bucket.setdefault(name, []).append(space)
    for name, (*older_spaces, newest_space) in sorted(spaces_by_bucket.items()):
        if newest_space not in orphans:
            continue
        known = get_bucket(name)
        # Spaces are allocated in ascending order, so only a space above those in the stored entry can come
        # from a lost entry. A lower one is left over from an earlier flush or a cancelled copy.
        if newest_space <= max(known.space, known.conversion_space_max):
            continue
        recovered = copy(known)
        recovered.space = newest_space
        for space in older_spaces:
            # A staged copy may have values from after the flush, unless it has become the bucket.
            is_staged_copy = space == known.conversion_space_max and space != known.space
            if not is_staged_copy:
                recovered.flushed_at = max(recovered.flushed_at, _timestamp_max(engine, space))
        yield recovered


def _bucket_name_of(engine: Engine, space: int) -> bytes:
    """The name of a space's bucket, from its first readable record; empty without such a record."""
    for name, _ in _readable_records(engine, space, page_keys=1):
        # This is `bucket_of` of `node/data/items.py`, a layer above: a length byte, then the bucket's name.
        length = name[0]
        return name[1 : 1 + length]
    return b""


def _timestamp_max(engine: Engine, space: int) -> int:
    """Return the greatest timestamp of a space's keys and elements, or 0. This scans all of them."""
    records = _readable_records(engine, space, page_keys=_PAGE_KEYS)
    return max((versions.timestamp_max(version_set) for _, version_set in records), default=0)


def _readable_records(engine: Engine, space: int, *, page_keys: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name and the version set of each key of a space, and then of each element."""
    for part in (space, space | ELEMENTS):
        after = b""
        while page := engine.scan(after, LAST_DIGEST, page_keys, _PAGE_BYTES, part):
            after = page[-1].digest
            yield from ((entry.name, entry.value) for entry in page if entry.value)
