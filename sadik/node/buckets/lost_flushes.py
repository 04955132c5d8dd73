"""Crash recovery of flushes whose entry in the system table was lost in a power failure.

FLUSHDB, and a bucket's first write, store an entry that assigns the bucket a new *space* in the engine. A
power failure may lose that entry, but keep later records in the new space. Such an *orphan* space would never
be read, and compaction would drop it.

Its records prove that the space belongs to the bucket, and that the bucket's older spaces were flushed. So at
startup the registry redoes the flush. The flush timestamp becomes the newest timestamp in the older spaces,
which is a lower bound of the original one. It must not be higher: the flush timestamp is gossiped, and other
nodes have acknowledged writes that this node has lost.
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
    engine: Engine, orphans: Collection[int], bucket_of: Callable[[bytes], Bucket]
) -> Iterator[Bucket]:
    """Yield a copy of each bucket that owns an orphan space, with that space and a new flush timestamp.

    Cost: reads one record of each space that compaction has not emptied yet, and all records of a bucket that
    has lost its entry.
    """
    spaces: dict[bytes, list[int]] = {}
    for space in sorted({space & ~ELEMENTS for space in engine.spaces()}) if orphans else ():
        spaces.setdefault(_bucket_name_of(engine, space), []).append(space)
    for name, numbers in sorted(spaces.items()):
        space = max(numbers)
        if not name or space not in orphans:
            continue
        known = bucket_of(name)
        # Spaces are allocated in ascending order, so only a space above those in the stored entry can come
        # from a lost entry. A lower one is left over from an earlier flush or a cancelled copy.
        if space > max(known.space, known.staged.space):
            # Skip a conversion's staged copy, which may have values from after the flush. After a switch,
            # `staged.space` may be the bucket's own space, which does count.
            older = [
                number for number in numbers[:-1] if number == known.space or number != known.staged.space
            ]
            flushed = copy(known)
            flushed.space = space
            flushed.flushed_at = max(
                [known.flushed_at, *(timestamp_greatest(engine, number) for number in older)]
            )
            yield flushed


def _bucket_name_of(engine: Engine, space: int) -> bytes:
    """The name of a space's bucket, from its first readable record; empty without such a record."""
    for part in (space, space | ELEMENTS):
        after = b""
        while page := engine.scan(after, LAST_DIGEST, 1, _PAGE_BYTES, part):
            after = page[-1].digest
            if page[-1].value:
                return page[-1].name[1 : 1 + page[-1].name[0]]
    return b""


def timestamp_greatest(engine: Engine, space: int) -> int:
    """Return the greatest timestamp of a space's keys and elements, or 0. This scans all of them."""
    greatest = 0
    for part in (space, space | ELEMENTS):
        after = b""
        while page := engine.scan(after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES, part):
            after = page[-1].digest
            greatest = max(
                [greatest, *(versions.timestamp_max(entry.value) for entry in page if entry.value)]
            )
    return greatest
