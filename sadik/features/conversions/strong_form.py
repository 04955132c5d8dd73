"""Rewrites the records of an eventually consistent bucket for a strongly consistent one.

``sender.py`` applies this during a conversion. A strongly consistent bucket has neither a flush timestamp nor
siblings, so flushed values are dropped and siblings are resolved. A key keeps the value that GET returns, or
else the newest value that has survived a concurrent delete. Only the elements of collections keep their
siblings, which no client sees.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import numpy as np

from sadik.errors import CorruptRecord
from sadik.kernels import hyperloglog, typed, versions
from sadik.node.data import amounts, field_heads, pages
from sadik.node.data.items import Item, key_bytes
from sadik.storage.engine import PackedScan

Resolve = Callable[[list[bytes]], bytes | None]
"""Returns the value that a bucket's resolver makes of a key's siblings, or None."""

_VALUE_COUNT_AT: Final = 4
"""The offset of the number of values, a uint16, in the header of a version set."""


def page_in_strong_form(page: PackedScan, flushed_at: int, now_ms: int, resolve: Resolve) -> PackedScan:
    """Rewrite a page for a strongly consistent bucket, and drop the records with no value left."""
    data, at = np.frombuffer(page.values, np.uint8), pages.offsets(page.value_lengths)[:-1] + _VALUE_COUNT_AT
    # Fast path: a record with exactly one value needs no rewrite, unless the bucket was flushed.
    are_single = (data[at] == 1) & (data[at + 1] == 0)
    if not flushed_at and are_single.all():
        return page
    items = pages.items_of(page)
    rewritten = range(page.taken) if flushed_at else np.flatnonzero(~are_single).tolist()
    for number in rewritten:
        digest, name, _ = items[number]
        items[number] = digest, name, in_strong_form(items[number], flushed_at, now_ms, resolve)
    return pages.page_of([(digest, name, stored) for digest, name, stored in items if stored], page.last)


def in_strong_form(item: Item, flushed_at: int, now_ms: int, resolve: Resolve) -> bytes:
    """Rewrite a version set for a strongly consistent bucket; ``b""`` if it has no value left."""
    _, name, stored = item
    # The usual case is one plain value that is neither flushed nor expiring.
    if not stored or versions.is_lasting_value(stored, flushed_at):
        return stored
    stored = without_flushed(stored, flushed_at)
    entries, values = versions.decode(stored)
    # Collection heads and counter totals are CRDT state, and all stay. Of the other values one is kept.
    untyped = [value for value in values if value.kind not in (typed.HEAD, typed.TOTAL)]
    if len(untyped) < 2 or key_bytes(name) < len(name):
        # No client sees the siblings of an element, and its next write replaces them.
        return stored
    kept = max(untyped, key=lambda value: (value.stamp, value.actor))
    living = versions.siblings(stored, 0, now_ms)
    # `living` has the siblings that are neither deleted nor expired, newest first. If the key has a head or a
    # total, the newest value stays even if it is a tombstone, because it hides the counters and collections
    # that began before it.
    if living and len(untyped) == len(values):
        if kept.flags == versions.TOMBSTONE and kept.kind != typed.EXPIRED:
            # A concurrent delete is the newest sibling, but a value has survived it. An expired value
            # (EXPIRED) is different: it hides the older siblings, so it is kept.
            kept = living[0]
        elif len(living) > 1 and kept == living[0]:
            kept = kept._replace(payload=_resolved_payload([sibling.payload for sibling in living], resolve))
    return versions.encode(entries, sorted([kept, *(value for value in values if value not in untyped)]))


def _resolved_payload(payloads: list[bytes], resolve: Resolve) -> bytes:
    """Resolve the payloads of some siblings, newest first, to one. HyperLogLogs are merged."""
    if hyperloglog.is_hyperloglog(payloads[0]):
        with suppress(CorruptRecord):
            return hyperloglog.union(
                [payload for payload in payloads if hyperloglog.is_hyperloglog(payload)], ()
            )[0]
    return payloads[0] if (resolved := resolve(payloads)) is None else resolved


def without_flushed(stored: bytes, flushed_at: int) -> bytes:
    """Keep the values of a version set that began after ``flushed_at``; ``b""`` if there are none."""
    if versions.timestamp_max(stored) <= flushed_at:
        return b""
    entries, values = versions.decode(stored)
    kept = [value for value in values if _first_timestamp(value) > flushed_at]
    if not kept:
        return b""
    return stored if len(kept) == len(values) else versions.encode(entries, kept)


def _first_timestamp(value: versions.Value) -> int:
    """The timestamp at which a value began. Counter totals and collection heads hold it in the payload.

    A flush hides a series of increments or a collection that began before it, even if it was written again
    later. A head's payload has the clear timestamp first, and then the creation timestamp
    (``kernels/reference/typed.py``).
    """
    if (of_field := field_heads.began_at(value)) is not None:
        return of_field
    if value.kind == typed.TOTAL:
        return amounts.series_start(value)
    return int.from_bytes(value.payload[8:16], "little") if value.kind == typed.HEAD else value.stamp
