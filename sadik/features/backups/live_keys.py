"""Finds the live keys among the records of a restore, so that ``restoring.py`` can count them.

A key is live if clients can read it. The other records are elements, tombstones, expired keys, and the heads
of collections that have become empty. A collection is stored as one head record plus one record per element,
and is live if at least one element is.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress

from sadik.errors import CorruptRecord
from sadik.features.consistent.restoring import Piece, marked
from sadik.kernels import batch as columns
from sadik.kernels import typed, versions
from sadik.node.data.items import has_value, key_bytes

_NO_FLUSH = 0
"""The flush timestamp that hides nothing. The restore has left out the flushed records already."""


def live_keys(batch: columns.Batch, indexes: Iterable[int], now_ms: int) -> Iterator[int]:
    """Yield those of ``indexes`` whose records are live keys. The batch is sorted by digest.

    A collection at either end of the batch counts as live, because its elements may be in the adjacent
    packet.
    """
    # The heads of collections, by the prefix that the names of their elements share.
    heads: dict[bytes, tuple[int, typed.View]] = {}
    elements: list[tuple[bytes, int]] = []
    for i in indexes:
        name, stored = batch.name(i), batch.payload(i)
        # An element's name is its key's name, followed by the collection's kind and the element.
        if key_bytes(name) < len(name):
            elements.append((name, i))
            continue
        # Skip an invalid version set, because the replicas will reject it.
        try:
            view = (
                None
                if versions.is_lasting_value(stored, _NO_FLUSH)
                else typed.look(stored, _NO_FLUSH, now_ms)
            )
        except CorruptRecord:
            continue
        # `view` is None for a plain value without a TTL, which is live. `kind` is set for a collection.
        if view is not None and view.kind:
            heads[name + bytes((view.kind,))] = i, view
        elif view is None or has_value(view):
            yield i
    for name, i in elements:
        if head := heads.get(prefix := name[: key_bytes(name) + 1]):
            with suppress(CorruptRecord):
                if _is_live_element(batch.payload(i), head[1], now_ms):
                    yield heads.pop(prefix)[0]
    ends = [batch.name(i) for i in (0, batch.count - 1)] if heads else []
    yield from (i for prefix, (i, _) in heads.items() if any(end.startswith(prefix[:-1]) for end in ends))


def completes_live_key(piece: Piece, now_ms: int) -> bool:
    """Whether a piece is the last or only piece of a live key in a strongly consistent bucket."""
    _, _, stored = piece.key
    view = typed.look(stored, _NO_FLUSH, now_ms)
    if not view.kind:
        return has_value(view)
    # All pieces of a collection but the last have its key marked as unfinished. A backup puts only elements
    # with a value into pieces, so the last one decides, unless its hash fields have all expired since.
    is_last = marked(stored, is_unfinished=False) == stored
    return is_last and any(_is_live_element(element, view, now_ms) for _, _, element in piece.elements)


def _is_live_element(stored: bytes, head: typed.View, now_ms: int) -> bool:
    """Whether an element has a value that the last delete of its key (``cleared_at``) does not hide."""
    return has_value(typed.look(stored, head.cleared_at, now_ms, element=True))
