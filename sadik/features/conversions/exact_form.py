"""The records of a plain bucket as an exact bucket stores them: without flushed values, and without siblings.

A key keeps the value that GET shows, or else the newest value that a concurrent delete has spared.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import numpy as np

from sadik.errors import CorruptRecord
from sadik.kernels import hyperloglog, typed, versions
from sadik.node.data import field_heads, pages
from sadik.node.data.items import Item, key_bytes
from sadik.storage.engine import PackedScan

Resolve = Callable[[list[bytes]], bytes | None]
"""Gives the value that a bucket's resolver makes of a key's siblings, or None."""

_VALUE_COUNT_AT: Final = 4
"""The place of the number of values, a uint16, in the header of a version set."""


def page_in_exact_form(page: PackedScan, floor: int, now_ms: int, resolve: Resolve) -> PackedScan:
    """A page in the form of an exact bucket, without the records that have no value left."""
    data, at = np.frombuffer(page.values, np.uint8), pages.offsets(page.value_lengths)[:-1] + _VALUE_COUNT_AT
    are_single = (data[at] == 1) & (data[at + 1] == 0)
    if not floor and are_single.all():
        return page
    items = pages.items_of(page)
    for number in range(page.taken) if floor else np.flatnonzero(~are_single).tolist():
        items[number] = *items[number][:2], in_exact_form(items[number], floor, now_ms, resolve)
    return pages.page_of([item for item in items if item[2]], page.last)


def in_exact_form(item: Item, floor: int, now_ms: int, resolve: Resolve) -> bytes:
    """A version set in the form of an exact bucket; ``b""`` if it has no value left."""
    _, name, stored = item
    if not stored or versions.is_lasting_value(stored, floor):
        return stored
    stored = above(stored, floor)
    entries, values = versions.decode(stored)
    untyped = [one for one in values if one.kind not in (typed.HEAD, typed.TOTAL)]
    if len(untyped) < 2 or key_bytes(name) < len(name):
        # No client sees the siblings of an element, and its next write replaces them.
        return stored
    kept, living = max(untyped, key=lambda one: (one.stamp, one.actor)), versions.siblings(stored, 0, now_ms)
    if living and len(untyped) == len(values):
        if kept.flags == versions.TOMBSTONE and kept.kind != typed.EXPIRED:
            kept = living[0]
        elif len(living) > 1 and kept == living[0]:
            kept = kept._replace(payload=_shown([one.payload for one in living], resolve))
    return versions.encode(entries, sorted([kept, *(one for one in values if one not in untyped)]))


def _shown(payloads: list[bytes], resolve: Resolve) -> bytes:
    """The value of some siblings, of which the newest comes first."""
    if hyperloglog.is_hyperloglog(payloads[0]):
        with suppress(CorruptRecord):
            return hyperloglog.union([one for one in payloads if hyperloglog.is_hyperloglog(one)], ())[0]
    return payloads[0] if (resolved := resolve(payloads)) is None else resolved


def above(stored: bytes, floor: int) -> bytes:
    """Keep the values of a version set that began after the stamp ``floor``; ``b""`` if there are none."""
    if versions.stamp_max(stored) <= floor:
        return b""
    entries, values = versions.decode(stored)
    kept = [value for value in values if _first_stamp(value) > floor]
    if not kept:
        return b""
    return stored if len(kept) == len(values) else versions.encode(entries, kept)


def _first_stamp(value: versions.Value) -> int:
    """The stamp at which a value began. A counter's total and a collection's head hold it in the payload."""
    if (of_field := field_heads.first_stamp(value)) is not None:
        return of_field
    if value.kind == typed.TOTAL:
        return int.from_bytes(value.payload[:8], "little")
    return int.from_bytes(value.payload[8:16], "little") if value.kind == typed.HEAD else value.stamp
