"""Version sets whose values are more than opaque bytes: counters and heads of collections.

A version set may hold two kinds of values beside strings (kind 0) and tombstones:

* **TOTAL**: the sum of one node's increments in a row, its *series*. Payload: the stamp of its start
  (u64), the sum (i128, in units of 10**-17). Its actor is named after the node's actor and that stamp, so a
  series is replaced by its own continuation only. A node extends a series for ten days after its last
  increment, and begins another one then.
* **HEAD**: a key's state apart from its string: payload floor (u64), created (u64), kind of its elements
  (u8, 0: none); ``expires_at_ms`` is the key's.

How a key's set reads:

* Strings, tombstones and the floors of heads end what began before them, by their stamps: the greatest
  is the *bottom*. Totals and creations that began at or below it are gone, as are the key's elements.
* The expiry is that of the newest string or head; with a collection, of its heads alone. A head that
  only begins a collection says nothing of it, so an EXPIRE that it has not seen counts. Once the expiry has
  passed, it is the bottom itself. If the stamp of its head is greater, that stamp is the bottom, because a
  fast clock may have stamped the key's writes after the expiry.
* A head renews only a key that it names as created before the earlier expiry. Otherwise that expiry is the
  bottom. The tombstone of a counter's head has the head's floor as its metadata, and beside a head that
  renews the counter only this floor counts.
* Totals above the bottom add up, with the string. A collection wins over both; of two, the later
  creation.

How an element's set reads: its floor is the bottom of its key. The newest string is shown that a
tombstone has not covered: an add that a remove has not seen survives it. Totals count that began after the
newest string or tombstone.

A field of a hash expires with the value that it shows. A new expiry is a HEAD in the field's own set. The
head's metadata is a floor (u64), a reach (u64), and whether the head has a value (u8):

* A head with a value repeats the string as its payload. Its floor is the stamp of that value, and the
  head competes under that stamp. So a concurrent write wins, and so does a tombstone above the reach.
* A head without a value belongs to a counter. Its floor is the field's bottom, and its reach is the beginning
  of the newest series. The newest such head gives the expiry, if no value is shown and that series counts.
* An expiry that has passed is the bottom, or the stamp of its value if that is greater. A series that began
  after both proves that the expiry has passed. So time alone can only end a field, and never changes its
  value.
* A *dead head* has the flag of a tombstone, and stands for a value or head that has expired. Its metadata
  ends with that expiry (u64).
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
    "glance", "head_payload", "increment", "is_ahead", "is_typed", "look", "may_lapse",
]  # fmt: skip

TOTAL: Final = 2
HEAD: Final = 3
FOLD: Final = 0
"""The actor of the folded total, which includes each series that ended at or before its timestamp."""
EXPIRED: Final = 1
"""The kind of a tombstone that replaces an expired value. It hides all that began before that expiry."""
SET: Final = 1
HASH: Final = 2
SORTED: Final = 3
LIST: Final = 4
STREAM: Final = 5

_QUIET: Final = 864_000_000 << 16
"""Ten days in timestamps."""
_SERIES_GAP: Final = 128
"""Half of ``stamps.GAP``: a series starts above concurrent backdated updates, but below blind writes."""
_TOTAL: Final = struct.Struct("<Q16s")
_HEAD: Final = struct.Struct("<QQB")


class View(NamedTuple):
    """The visible state of a key or an element.

    Attributes:
        kind: The kind of the collection, or 0 for none.
        expires_at_ms: -1 for never.
        bottom: Values that began at or below this timestamp are hidden.
        value: The string that is shown.
        total: Sum of the totals that count, in units of 10**-17; None where there are none.
    """

    kind: int
    expires_at_ms: int
    bottom: int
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
    """Floor, creation and kind of a head, None for other values."""
    if value.kind != HEAD or value.flags == TOMBSTONE or len(value.payload) != _HEAD.size:
        return None
    floor, created, kind = _HEAD.unpack(value.payload)
    return floor, created, kind


def _kind_above(heads: Sequence[tuple[Value, tuple[int, int, int]]], bottom: int) -> int:
    """The kind of the collection that was created last, 0 where none was above ``bottom``."""
    created = [head[1:] for _, head in heads if 0 < head[2] <= STREAM and head[1] > bottom]
    return max(created, default=(0, 0))[1]


def _tells_expiry(value: Value, head: tuple[int, int, int], kind: int, bottom: int) -> bool:
    """Whether a head sets the expiry of a key of this kind.

    A head that only creates a collection does not, because other replicas may know an expiry.
    """
    _, created, own = head
    if own != kind or value.stamp <= bottom:
        return False
    return not kind or (created > bottom and (created != value.stamp or value.expires_at_ms >= 0))


def _end_of(value: Value) -> int:
    """The timestamp up to which the expiry of a value ends a key."""
    return max(min(value.expires_at_ms, 2**48 - 1) << 16, value.stamp)


def _is_renewed(dead: Value, heads: Sequence[tuple[Value, tuple[int, int, int]]]) -> bool:
    """Return True if a newer head renews the counter whose expiry left this tombstone."""
    if dead.kind != EXPIRED or len(dead.metadata) != 8 or dead.expires_at_ms < 0:
        return False
    return any(not head[2] and one.stamp > dead.stamp and head[1] <= _end_of(dead) for one, head in heads)


def _earlier_end(expiring: Sequence[Value], heads: Sequence[tuple[Value, int]], now_ms: int) -> int:
    """The latest expiry that had passed before the key was created again.

    The writers of the newer heads had not heard of it, so they do not renew what it has ended.

    Args:
        expiring: The values that tell an expiry.
        heads: The heads of the key's kind, each with the creation that it names.
    """
    ends = [0]
    for one in expiring:
        end = _end_of(one)
        newer = [(head, created) for head, created in heads if head.stamp > one.stamp]
        is_renewed = any(created <= end and head in expiring for head, created in newer)
        if 0 <= one.expires_at_ms <= now_ms and not is_renewed and any(created > end for _, created in newer):
            ends.append(end)
    return max(ends)


def may_lapse(data: bytes) -> bool:
    """Whether a head of a key has metadata. Such a head says that all fields may expire before the key."""
    return any(_head(value) and value.metadata for value in decode(data)[1])


def _field_head(value: Value) -> tuple[int, int, int] | None:
    """The floor and the reach of a field's head, and whether it has a value; None for other values."""
    if value.kind != HEAD or len(value.metadata) != _HEAD.size + 8 * (value.flags == TOMBSTONE):
        return None
    floor, reach, has_value = _HEAD.unpack_from(value.metadata)
    return floor, reach, has_value


def written_at(value: Value) -> int:
    """The timestamp under which a value of an element competes."""
    return head[0] if (head := _field_head(value)) else value.stamp


def _passed(value: Value, began: int, now_ms: int) -> int | None:
    """The expiry of a field's value as a timestamp; None if it has not passed."""
    is_dead = value.flags == TOMBSTONE
    expiry = int.from_bytes(value.metadata[_HEAD.size :], "little") if is_dead else value.expires_at_ms
    end = max(min(expiry, 2**48 - 1) << 16, value.stamp) if expiry else 0
    return end if is_dead or (expiry >= 0 and (expiry <= now_ms or began > end)) else None


def _look_at_element(values: Sequence[Value], floor: int, now_ms: int) -> View:
    """The view of an element, without its total."""
    heads = [(value, head) for value in values if (head := _field_head(value))]
    untyped = [value for value in values if not _series(value) and not _field_head(value)]
    began = max((series[0] for value in values if (series := _series(value))), default=0)
    deleted = max((value.stamp for value in untyped if value.flags == TOMBSTONE), default=0)
    bottom = max([floor, *(written_at(value) for value in values if not _series(value))])
    rivals = [value for value in untyped if value.flags != TOMBSTONE]
    rivals += [value for value, (_, reach, has_value) in heads if has_value and reach >= deleted]
    shown = max(rivals, key=lambda value: (written_at(value), age(value)), default=None)
    if shown is not None and written_at(shown) > floor:
        if (end := _passed(shown, began, now_ms)) is None:
            return View(0, shown.expires_at_ms, bottom, shown, None)
        bottom = max(bottom, end)
    bare = [(age(value), value, reach) for value, (_, reach, has_value) in heads if not has_value]
    for _, newest, reach in sorted(bare)[-1:]:
        if reach > bottom:
            if (end := _passed(newest, began, now_ms)) is None:
                return View(0, newest.expires_at_ms, bottom, None, None)
            bottom = max(bottom, end)
    return View(0, -1, bottom, None, None)


def _look_at_key(values: Sequence[Value], floor: int, now_ms: int) -> View:
    """The view of a key, without its total."""
    heads = [(value, head) for value in values if (head := _head(value))]
    untyped = [value for value in values if value.stamp > floor and not _series(value) and not _head(value)]
    floors = [head[0] for value, head in heads if value.stamp > floor]
    floors += [int.from_bytes(value.metadata, "little") for value in untyped if _is_renewed(value, heads)]
    untyped = [value for value in untyped if not _is_renewed(value, heads)]
    bottom = max([floor, *floors, *(value.stamp for value in untyped)])
    expires_at_ms = -1
    value = max(untyped, key=age, default=None)
    if value is not None and value.stamp < bottom:
        value = None
    kind = _kind_above(heads, bottom)
    called = [one for one, head in heads if _tells_expiry(one, head, kind, bottom)]
    newest = max(called, key=age, default=None if kind else value)
    if newest and (newest.flags != TOMBSTONE or newest.kind == EXPIRED):
        expires_at_ms = newest.expires_at_ms
    expiring = list(called)
    if value is not None and (value.kind == EXPIRED or not (kind or value.flags == TOMBSTONE)):
        expiring.append(value)
    creations = [(one, head[1]) for one, head in heads if head[2] == kind]
    bottom = max(bottom, _earlier_end(expiring, creations, now_ms))
    if value is not None and (value.flags == TOMBSTONE or value.stamp < bottom):
        value = None
    if 0 <= expires_at_ms <= now_ms:
        bottom = max(bottom, expires_at_ms << 16, *(one.stamp for one in called))
        expires_at_ms, value = -1, None
        kind = _kind_above(heads, bottom)
    if value is not None and not is_live(value, now_ms):
        value = None
    return View(kind, expires_at_ms, bottom, value, None)


def look(data: Buffer, floor: int, now_ms: int, element: bool = False) -> View:
    """Read a version set above ``floor``: the bucket's floor, or for an element the bottom of its key."""
    values = decode(data)[1]
    view = (_look_at_element if element else _look_at_key)(values, floor, now_ms)
    totals = [(value, series) for value in values if (series := _series(value))]
    # A fold includes all series that ended before it.
    folded = max(
        (value.stamp for value, _ in totals if value.actor == FOLD and value.stamp > floor), default=0
    )
    counted = [
        total
        for value, (since, total) in totals
        if since > view.bottom and (value.stamp > folded or value.actor == FOLD)
    ]
    return view._replace(total=sum(counted) if counted else None)


def glance(data: bytes, floor: int, now_ms: int, element: bool) -> tuple[int, int, int, int, int, int, bool]:
    """Read a version set like ``look``, but return only numbers.

    Returns:
        The view's kind, expiry and bottom. Then the offsets in ``data`` of its value's metadata, of the
        payload, and of the payload's end; all are 0 without a value. Then whether the view has a total.
    """
    view, values = look(data, floor, now_ms, element), decode(data)[1]
    start = middle = stop = 0
    if view.value is not None:
        # The bodies of the values are the end of a set.
        start = len(data) - sum(len(one.metadata + one.payload) for one in values[values.index(view.value) :])
        middle = start + len(view.value.metadata)
        stop = middle + len(view.value.payload)
    return view.kind, view.expires_at_ms, view.bottom, start, middle, stop, view.total is not None


def head_payload(floor: int, created: int, kind: int) -> bytes:
    """The payload of a head."""
    return floor.to_bytes(8, "little") + created.to_bytes(8, "little") + kind.to_bytes()


def created(data: bytes, kind: int) -> int:
    """The latest creation among the heads of one kind; 0 without such a head."""
    heads = [head for value in decode(data)[1] if (head := _head(value))]
    return max([head[1] for head in heads if head[2] == kind], default=0)


def increment(
    data: Buffer, bottom: int, actor: int, stamp: int, delta: int, earliest: int = 0, dot_earliest: int = 0
) -> bytes:
    """``data`` after an increment by ``delta`` units: the actor's series goes on, or begins.

    Args:
        earliest: If it is not 0, a new series is backdated to just above this timestamp and all that the set
            knows. A concurrent SET then resets it.
        dot_earliest: If it is not 0, the dot is backdated, at most to this timestamp and to the start of its
            series. The next update ranks above the dot, and would otherwise hide that SET.
    Raises:
        InvalidRequest: ``stamp`` is not greater than all that the set knows.
        OverflowError: ``delta`` has more than 128 bits.
    """
    entries, values = decode(data)
    known = max([bottom, *(seen for _, seen in entries)])
    if stamp <= known:
        raise InvalidRequest("the stamp of an increment must be greater than every stamp it knows")
    since = min(stamp, max(known, earliest) + _SERIES_GAP) if earliest else stamp
    for value in values:
        series = _series(value)
        if (
            series
            and series[0] > bottom
            and value.actor == mix(actor ^ series[0])
            and stamp - value.stamp < _QUIET
        ):
            since = series[0]
            delta += series[1]
            values.remove(value)
            break
    values = [value for value in values if not (series := _series(value)) or series[0] > bottom]
    if dot_earliest:
        stamp = min(stamp, max(known + 1, since, dot_earliest))
    name = mix(actor ^ since)
    total = _TOTAL.pack(since, delta.to_bytes(16, "little", signed=True))
    return packed(
        union(entries, [(name, stamp)]), sorted([*values, Value(name, stamp, 0, TOTAL, -1, b"", total)])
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
    news = {name: stamp for name, stamp in entries if stamp > seen.get(name, 0)}
    return bool(news) and all(name in least and stamp >= least[name] for name, stamp in news.items())
