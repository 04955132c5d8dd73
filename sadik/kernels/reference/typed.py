"""CRDT counters and collections: the rules that turn a version set with typed values into a visible state.

Version sets merge the same way whatever they hold (``versions``). The meaning of a counter or a collection
comes from how ``look`` reads the merged set. Besides strings (kind 0) and tombstones, a set may hold two
kinds of values:

* **TOTAL**: one node's share of a counter. It is the sum of a *series*, an unbroken sequence of that node's
  increments. Payload: the timestamp of the series' start (u64), and the sum (i128, in units of 10**-17). Its
  actor is derived from the node's actor and that timestamp, so only the continuation of a series replaces it.
  A node extends a series for ten days after its last increment, and then begins a new one.
* **HEAD**: a key's metadata, as opposed to its string. Payload: its clear timestamp ``visible_after`` (u64),
  its creation timestamp (u64), and the kind of its elements (u8, 0 for none). ``expires_at_ms`` is the key's
  expiry.

Reading the version set of a key:

* Strings, tombstones and the clear timestamps of heads each supersede what began before them. The greatest of
  these timestamps is ``cleared_at``. Totals, collections and elements that began at or below it are hidden.
* The key's expiry is that of its newest string or head. For a collection, only heads count. A head that only
  creates a collection sets no expiry, so a concurrent EXPIRE still applies. Once the expiry has passed, it
  becomes ``cleared_at``. If the timestamp of its head is greater, that is used instead, because a fast clock
  may have given the key's writes timestamps after the expiry.
* A head renews a key (replaces an earlier expiry) only if its creation timestamp precedes that expiry.
  Otherwise the earlier expiry becomes ``cleared_at``. The tombstone of a counter's expired head keeps the
  head's clear timestamp as its metadata. If another head renews the counter, only this clear timestamp
  counts, and not the tombstone itself.
* A counter's value is the string plus the totals above ``cleared_at``. A collection wins over both, and of
  two collections the one created later wins.

Reading the version set of an element: its ``visible_after`` is the ``cleared_at`` of its key. The newest
string that no tombstone has replaced is shown, so an add survives a remove that has not seen it (add-wins).
Totals count if they began after the newest string or tombstone.

A field of a hash expires with the value that it shows. Changing its expiry writes a HEAD into the field's own
set. That head's metadata is a ``visible_after`` (u64), a ``reach`` (u64), and whether the head has a value
(u8):

* A head with a value repeats the string as its payload. Its ``visible_after`` is the timestamp of that
  string, and the head competes with other values under that timestamp. So a concurrent write wins, and so
  does a tombstone above ``reach``.
* A head without a value belongs to a counter. Its ``visible_after`` is the field's ``cleared_at``, and its
  ``reach`` is the start of the newest series. The newest such head sets the expiry, if no value is shown and
  that series counts.
* An expiry that has passed becomes ``cleared_at``, or the timestamp of its value does if that is greater. A
  series that began after both proves that the expiry has passed. So the passage of time can only remove a
  field, and never changes its value.
* A *dead head* has the tombstone flag, and replaces a value or head that has expired. Its metadata ends with
  that expiry (u64).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

from sadik.errors import InvalidRequest
from sadik.kernels.buffers import Buffer
from sadik.kernels.reference.versions import (
    TOMBSTONE,
    Value,
    age,
    decode,
    ephemeral,
    is_live,
    mix,
    packed,
    union,
)

__all__ = [
    "EXPIRED", "FOLD", "HASH", "HEAD", "LIST", "SET", "SORTED", "STREAM", "TOTAL", "View", "created",
    "glance", "head_payload", "increment", "is_ahead", "is_typed", "look", "may_expire_fields",
]  # fmt: skip

TOTAL: Final = 2
HEAD: Final = 3
FOLD: Final = 0
"""The reserved actor of the folded total, which sums all series that ended at or before its timestamp."""
EXPIRED: Final = 1
"""The kind of a tombstone that replaces an expired value. It hides all that began before that expiry."""
SET: Final = 1
HASH: Final = 2
SORTED: Final = 3
LIST: Final = 4
STREAM: Final = 5

_SERIES_IDLE_MAX: Final = 864_000_000 << 16
"""A series that has been idle for this long is not extended: ten days, in timestamp units."""
_SERIES_GAP: Final = 128
"""Half of ``BACKDATING_GAP``: a series starts above concurrent backdated updates, below blind writes."""
_TOTAL: Final = struct.Struct("<Q16s")
_HEAD: Final = struct.Struct("<QQB")


class View(NamedTuple):
    """The visible state of a key or an element.

    Attributes:
        kind: The kind of the collection, or 0 for none.
        expires_at_ms: -1 for never.
        cleared_at: Values that began at or below this timestamp are hidden.
        value: The string that is shown.
        total: Sum of the totals that count, in units of 10**-17; None where there are none.
    """

    kind: int
    expires_at_ms: int
    cleared_at: int
    value: Value | None
    total: int | None


def is_typed(data: Buffer) -> bool:
    """Whether a set has more than strings and tombstones."""
    return any(value.kind in (TOTAL, HEAD) for value in decode(data)[1])


def _series(value: Value) -> tuple[int, int] | None:
    """First timestamp and sum of a total, None for other values."""
    if value.kind != TOTAL or value.flags == TOMBSTONE or len(value.payload) != _TOTAL.size:
        return None
    since, total = _TOTAL.unpack(value.payload)
    return since, int.from_bytes(total, "little", signed=True)


def _head(value: Value) -> tuple[int, int, int] | None:
    """Decode a key's head as (clear timestamp, creation timestamp, kind). None for other values."""
    if value.kind != HEAD or value.flags == TOMBSTONE or len(value.payload) != _HEAD.size:
        return None
    cleared_at, created, kind = _HEAD.unpack(value.payload)
    return cleared_at, created, kind


def _kind_above(heads: Sequence[tuple[Value, tuple[int, int, int]]], cleared_at: int) -> int:
    """The kind of the most recently created collection, or 0 if none was created above ``cleared_at``."""
    created = [head[1:] for _, head in heads if 0 < head[2] <= STREAM and head[1] > cleared_at]
    return max(created, default=(0, 0))[1]


def _sets_expiry(value: Value, head: tuple[int, int, int], kind: int, cleared_at: int) -> bool:
    """Whether a head sets the expiry of a key of this kind.

    A head that only creates a collection does not, because other replicas may know an expiry.
    """
    _, created, head_kind = head
    if head_kind != kind or value.stamp <= cleared_at:
        return False
    return not kind or (created > cleared_at and (created != value.stamp or value.expires_at_ms >= 0))


def _end_of(value: Value) -> int:
    """The timestamp up to which a value's expiry clears its key."""
    return max(min(value.expires_at_ms, 2**48 - 1) << 16, value.stamp)


def _is_renewed(dead: Value, heads: Sequence[tuple[Value, tuple[int, int, int]]]) -> bool:
    """Return True if a newer head renews the counter whose expiry left this tombstone."""
    if dead.kind != EXPIRED or len(dead.metadata) != 8 or dead.expires_at_ms < 0:
        return False
    return any(not head[2] and value.stamp > dead.stamp and head[1] <= _end_of(dead) for value, head in heads)


def _earlier_end(expiring: Sequence[Value], heads: Sequence[tuple[Value, int]], now_ms: int) -> int:
    """The latest expiry that had passed before the key was created again, as a timestamp, or 0.

    The writers of the newer heads did not know of that expiry, so their heads must not revive the expired
    data.

    Args:
        expiring: The values that set an expiry.
        heads: The heads of the key's kind, each with its creation timestamp.
    """
    ends = [0]
    for value in expiring:
        end = _end_of(value)
        newer = [(head, created) for head, created in heads if head.stamp > value.stamp]
        is_renewed = any(created <= end and head in expiring for head, created in newer)
        if (
            0 <= value.expires_at_ms <= now_ms
            and not is_renewed
            and any(created > end for _, created in newer)
        ):
            ends.append(end)
    return max(ends)


def may_expire_fields(data: bytes) -> bool:
    """Whether all fields of a hash may expire before the key does. A head with metadata signals this."""
    return any(_head(value) and value.metadata for value in decode(data)[1])


def _field_head(value: Value) -> tuple[int, int, int] | None:
    """Decode a hash field's head as (``visible_after``, ``reach``, has a value). None for other values."""
    if value.kind != HEAD or len(value.metadata) != _HEAD.size + 8 * (value.flags == TOMBSTONE):
        return None
    visible_after, reach, has_value = _HEAD.unpack_from(value.metadata)
    return visible_after, reach, has_value


def written_at(value: Value) -> int:
    """The timestamp under which an element's value competes with its siblings."""
    return head[0] if (head := _field_head(value)) else value.stamp


def _passed(value: Value, series_start: int, now_ms: int) -> int | None:
    """The expiry of a field's value as a timestamp; None if it has not passed."""
    is_dead = value.flags == TOMBSTONE
    expiry = int.from_bytes(value.metadata[_HEAD.size :], "little") if is_dead else value.expires_at_ms
    end = max(min(expiry, 2**48 - 1) << 16, value.stamp) if expiry else 0
    return end if is_dead or (expiry >= 0 and (expiry <= now_ms or series_start > end)) else None


def _look_at_element(values: Sequence[Value], key_cleared_at: int, now_ms: int) -> View:
    """The view of an element, without its total."""
    heads = [(value, head) for value in values if (head := _field_head(value))]
    untyped = [value for value in values if not _series(value) and not _field_head(value)]
    series_start = max((series[0] for value in values if (series := _series(value))), default=0)
    deleted = max((value.stamp for value in untyped if value.flags == TOMBSTONE), default=0)
    cleared_at = max([key_cleared_at, *(written_at(value) for value in values if not _series(value))])
    candidates = [value for value in untyped if value.flags != TOMBSTONE]
    candidates += [value for value, (_, reach, has_value) in heads if has_value and reach >= deleted]
    winner = max(candidates, key=lambda value: (written_at(value), age(value)), default=None)
    if winner is not None and written_at(winner) > key_cleared_at:
        if (end := _passed(winner, series_start, now_ms)) is None:
            return View(0, winner.expires_at_ms, cleared_at, winner, None)
        cleared_at = max(cleared_at, end)
    counter_heads = [(age(value), value, reach) for value, (_, reach, has_value) in heads if not has_value]
    for _, newest, reach in sorted(counter_heads)[-1:]:
        if reach > cleared_at:
            if (end := _passed(newest, series_start, now_ms)) is None:
                return View(0, newest.expires_at_ms, cleared_at, None, None)
            cleared_at = max(cleared_at, end)
    return View(0, -1, cleared_at, None, None)


def _look_at_key(values: Sequence[Value], flushed_at: int, now_ms: int) -> View:
    """The view of a key, without its total."""
    heads = [(value, head) for value in values if (head := _head(value))]
    untyped = [
        value for value in values if value.stamp > flushed_at and not _series(value) and not _head(value)
    ]
    clears = [head[0] for value, head in heads if value.stamp > flushed_at]
    clears += [int.from_bytes(value.metadata, "little") for value in untyped if _is_renewed(value, heads)]
    untyped = [value for value in untyped if not _is_renewed(value, heads)]
    cleared_at = max([flushed_at, *clears, *(value.stamp for value in untyped)])
    expires_at_ms = -1
    value = max(untyped, key=age, default=None)
    if value is not None and value.stamp < cleared_at:
        value = None
    kind = _kind_above(heads, cleared_at)
    expiry_heads = [sibling for sibling, head in heads if _sets_expiry(sibling, head, kind, cleared_at)]
    newest = max(expiry_heads, key=age, default=None if kind else value)
    if newest and (newest.flags != TOMBSTONE or newest.kind == EXPIRED):
        expires_at_ms = newest.expires_at_ms
    expiring = list(expiry_heads)
    if value is not None and (value.kind == EXPIRED or not (kind or value.flags == TOMBSTONE)):
        expiring.append(value)
    creations = [(sibling, head[1]) for sibling, head in heads if head[2] == kind]
    cleared_at = max(cleared_at, _earlier_end(expiring, creations, now_ms))
    if value is not None and (value.flags == TOMBSTONE or value.stamp < cleared_at):
        value = None
    if 0 <= expires_at_ms <= now_ms:
        cleared_at = max(cleared_at, expires_at_ms << 16, *(sibling.stamp for sibling in expiry_heads))
        expires_at_ms, value = -1, None
        kind = _kind_above(heads, cleared_at)
    if value is not None and not is_live(value, now_ms):
        value = None
    return View(kind, expires_at_ms, cleared_at, value, None)


def look(data: Buffer, visible_after: int, now_ms: int, element: bool = False) -> View:
    """Compute the visible state of a version set, ignoring everything at or below ``visible_after``.

    For a key, ``visible_after`` is the bucket's flush timestamp. For an element, it is the ``cleared_at`` of
    its key.
    """
    values = decode(data)[1]
    view = (_look_at_element if element else _look_at_key)(values, visible_after, now_ms)
    totals = [(value, series) for value in values if (series := _series(value))]
    # The folded total already includes all series that ended before it.
    folded = max(
        (value.stamp for value, _ in totals if value.actor == FOLD and value.stamp > visible_after), default=0
    )
    counted = [
        total
        for value, (since, total) in totals
        if since > view.cleared_at and (value.stamp > folded or value.actor == FOLD)
    ]
    return view._replace(total=sum(counted) if counted else None)


def glance(
    data: bytes, visible_after: int, now_ms: int, element: bool
) -> tuple[int, int, int, int, int, int, bool]:
    """Read a version set like ``look``, but return only numbers.

    Returns:
        The view's kind, expiry and ``cleared_at``. Then the offsets in ``data`` of its value's metadata, of
        the payload, and of the payload's end, all 0 without a value. Then whether the view has a total.
    """
    view, values = look(data, visible_after, now_ms, element), decode(data)[1]
    start = middle = stop = 0
    if view.value is not None:
        # The bodies of the values are the end of a set.
        start = len(data) - sum(
            len(sibling.metadata + sibling.payload) for sibling in values[values.index(view.value) :]
        )
        middle = start + len(view.value.metadata)
        stop = middle + len(view.value.payload)
    return view.kind, view.expires_at_ms, view.cleared_at, start, middle, stop, view.total is not None


def head_payload(visible_after: int, created: int, kind: int) -> bytes:
    """The payload of a head."""
    return visible_after.to_bytes(8, "little") + created.to_bytes(8, "little") + kind.to_bytes()


def created(data: bytes, kind: int) -> int:
    """The latest creation timestamp among the heads of one kind, or 0 if there is no such head."""
    heads = [head for value in decode(data)[1] if (head := _head(value))]
    return max([head[1] for head in heads if head[2] == kind], default=0)


def increment(
    data: Buffer,
    cleared_at: int,
    actor: int,
    timestamp: int,
    delta: int,
    earliest: int = 0,
    dot_earliest: int = 0,
) -> bytes:
    """Return ``data`` after an increment by ``delta`` units, which extends or begins the actor's series.

    Args:
        earliest: If it is not 0, a new series is backdated to just above this timestamp and all those in the
            set. A concurrent SET then resets it.
        dot_earliest: If it is not 0, the increment's dot is backdated, but not below this timestamp or the
            start of its series. The next update ranks above the dot, and would otherwise hide that SET.
    Raises:
        InvalidRequest: ``timestamp`` is not greater than all that the set knows.
        OverflowError: ``delta`` has more than 128 bits.
    """
    entries, values = decode(data)
    known = max([cleared_at, *(seen for _, seen in entries)])
    if timestamp <= known:
        raise InvalidRequest("stale increment timestamp: not newer than the version set")
    since = min(timestamp, max(known, earliest) + _SERIES_GAP) if earliest else timestamp
    for value in values:
        series = _series(value)
        if (
            series
            and series[0] > cleared_at
            and value.actor == mix(actor ^ series[0])
            and timestamp - value.stamp < _SERIES_IDLE_MAX
        ):
            since = series[0]
            delta += series[1]
            values.remove(value)
            break
    values = [value for value in values if not (series := _series(value)) or series[0] > cleared_at]
    if dot_earliest:
        timestamp = min(timestamp, max(known + 1, since, dot_earliest))
    name = mix(actor ^ since)
    total = _TOTAL.pack(since, delta.to_bytes(16, "little", signed=True))
    return packed(
        union(entries, [(name, timestamp)]),
        sorted([*values, Value(name, timestamp, 0, TOTAL, -1, b"", total)]),
    )


def is_ahead(data: Buffer, known: Buffer, actor: int, since: int, reach: int = 0) -> bool:
    """Whether ``data`` is ahead of ``known`` only by writes of this actor, from the timestamp ``since`` on.

    Args:
        reach: The number of timestamps by which the dot of an increment may be backdated.
    """
    (entries, values), (before, known_values) = decode(data), decode(known)
    least = {actor: since, ephemeral(actor): since}
    for value in [*values, *known_values]:
        if (series := _series(value)) and value.actor == mix(actor ^ series[0]):
            least.setdefault(value.actor, since - reach)
    seen = dict(before)
    unseen = {name: timestamp for name, timestamp in entries if timestamp > seen.get(name, 0)}
    return bool(unseen) and all(
        name in least and timestamp >= least[name] for name, timestamp in unseen.items()
    )
