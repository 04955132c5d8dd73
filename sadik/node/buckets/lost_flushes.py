"""Finds the flushes whose entry in the system table was lost in a power cut.

A power cut may keep a record and lose the entry before it that gave the bucket its space (written by FLUSHDB,
or by the bucket's first write). Such a record would not be found, and compaction would drop it. It proves
that the space was the bucket's, and that the bucket's older spaces were truncated. The floor becomes the
newest stamp in those, which the truncation's was not below. It must not be higher: the floor is shared, and
other nodes have acknowledged writes that this one has lost.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from copy import copy
from typing import Final

from sadik.kernels import versions
from sadik.node.buckets.facts import ELEMENTS, Bucket
from sadik.node.ranges import LAST_DIGEST
from sadik.storage.engine import Engine

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 16 * 1024 * 1024


def flushed_again(
    engine: Engine, orphans: Collection[int], bucket_of: Callable[[bytes], Bucket]
) -> Iterator[Bucket]:
    """The buckets that own some spaces without an entry, each with that space and its floor.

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
        if space > max(known.space, known.staged.space):
            # A staged copy may have values from after the flush.
            older = [one for one in numbers[:-1] if one == known.space or one != known.staged.space]
            flushed = copy(known)
            flushed.space = space
            flushed.floor = max([known.floor, *(stamp_greatest(engine, one) for one in older)])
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


def stamp_greatest(engine: Engine, space: int) -> int:
    """The greatest stamp in a space and that of its elements, 0 for none. Cost: a walk through its keys."""
    greatest = 0
    for part in (space, space | ELEMENTS):
        after = b""
        while page := engine.scan(after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES, part):
            after = page[-1].digest
            greatest = max([greatest, *(versions.stamp_max(entry.value) for entry in page if entry.value)])
    return greatest
