"""Searches the engine for the live elements of a collection, without loading it into the cache.

An element's name is its key's name, one byte for its kind, and the element. Elements up to the key's clear
timestamp (``cleared_at``) are hidden.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sadik.kernels import typed
from sadik.node.buckets.bucket import Bucket
from sadik.node.data.records import Record
from sadik.node.ranges import range_of
from sadik.storage.engine import Engine

_SEARCH_KEYS: Final = 16
_SEARCH_BYTES: Final = 4 * 1024 * 1024


def search_elements(
    engine: Engine, bucket: Bucket, record: Record, now_ms: int, kind: int = 0
) -> Iterator[bytes | None]:
    """Yield the names of a collection's live elements, and None for a hidden one or a run of tombstones.

    Args:
        kind: The kind of the elements; by default that of the collection.
    """
    view = record.view
    start = record.name + bytes((kind or view.kind,))
    after, last = range_of(record.digest)
    # Leaving out the space of keys skips the key's own record. Often the first element is enough.
    count, without = 1, (bucket.space,)
    while after < last:
        page = engine.scan_packed(after, last, count, _SEARCH_BYTES, without, dead=False)
        if not page.taken:
            yield None
        for entry in engine.entries(bytes(page.digests)):
            is_live = False
            if entry.value is not None and entry.name.startswith(start) and bucket.owns_space(entry.space):
                element = typed.look(entry.value, view.cleared_at, now_ms, element=True)
                is_live = element.value is not None or element.total is not None
            yield entry.name[len(start) :] if is_live else None
        after, count = page.last, _SEARCH_KEYS
