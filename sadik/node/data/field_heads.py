"""Encodes the head that gives a hash field its TTL, for ``Record.expire_field``.

``kernels/reference/typed.py`` has the rules by which these sets are read.

This module is compiled (``field_heads.pxd``).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from sadik.kernels import typed, versions
from sadik.node.data.amounts import series_start

_METADATA: Final = struct.Struct("<QQ?")
"""The metadata of a field's head: two stamps (floor and reach, see ``typed.py``), and a flag for a value."""


def first_stamp(value: versions.Value) -> int | None:
    """The stamp at which the value or series of a field's head began; None for any other value."""
    if value.kind != typed.HEAD or len(value.metadata) < _METADATA.size:
        return None
    written, reach, has_value = _METADATA.unpack_from(value.metadata)
    return int(written if has_value else reach)


def with_expiry(
    stored: bytes, view: typed.View, actor: int, stamp: int, expires_at_ms: int, forgotten: int
) -> bytes:
    """Return the version set of a live field with a new head that holds another expiry.

    The head repeats the value under a new dot, because a replica that misses the head removes the old value
    at the old expiry. Totals stay as they are, so concurrent increments count.

    Args:
        forgotten: This replica may have forgotten the tombstones below this stamp.
    """
    totals = [] if view.total is None else _totals_above(versions.decode(stored)[1], view.bottom)
    if view.value is None:
        metadata, payload = _METADATA.pack(view.bottom, max(map(series_start, totals)), False), b""
    else:
        written, reach, _ = _METADATA.unpack_from(metadata_of(view.value, 0))
        reach = max(reach, view.bottom, min(forgotten, stamp))
        metadata, payload = _METADATA.pack(written, reach, True), view.value.payload
    if 0 <= versions.all_gone_at(stored) <= expires_at_ms:
        actor = versions.ephemeral(actor)
    made = versions.replace(stored, actor, stamp, 0, typed.HEAD, expires_at_ms, metadata, payload)
    if not totals:
        return made
    entries, values = versions.decode(made)
    known = dict(entries) | {total.actor: total.stamp for total in totals}
    return versions.encode(sorted(known.items()), sorted([*values, *totals]))


def metadata_of(value: versions.Value, reach: int) -> bytes:
    """The metadata of a head, or that of a head with this reach for an ordinary value."""
    is_head = value.kind == typed.HEAD and len(value.metadata) == _METADATA.size
    return value.metadata if is_head else _METADATA.pack(value.stamp, reach, True)


def _totals_above(values: Sequence[versions.Value], bottom: int) -> list[versions.Value]:
    return [value for value in values if value.kind == typed.TOTAL and series_start(value) > bottom]
