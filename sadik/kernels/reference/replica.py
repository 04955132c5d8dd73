# This file has over 600 lines because it also documents the native kernel.
"""A replica's loops over version sets: apply a batch, merge other nodes' writes, and answer their reads.

``versions`` defines version sets, their encoding and fingerprints. ``stored`` is what an engine's
``read_batch`` has given for the first operations of a batch. All cost tens of nanoseconds per operation
and the copy of what they return; no Python object per operation.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from fractions import Fraction
from operator import index
from typing import Final, NamedTuple, TypeAlias

from sadik.errors import CorruptRecord, LimitReached
from sadik.kernels.buffers import Buffer
from sadik.kernels.reference import batch as columns
from sadik.kernels.reference.batch import (
    ADD,
    APPEND,
    ASKING,
    CLAIM,
    DELETE,
    GET,
    HERE,
    HERE_BLIND,
    KEY,
    LOOK,
    MAKE,
    OF_CLIENTS,
    PAYLOADS,
    SCORE,
    SET,
    UPDATES,
    WITH_TEXT,
    WRITES,
    Batch,
    column_of,
    is_element,
    item,
    key_length,
    mark_of,
    numbers,
    put,
)
from sadik.kernels.reference.collection_index import score_text
from sadik.kernels.reference.resp_fast_path import is_decimal
from sadik.kernels.reference.segment import FLAG_DEAD
from sadik.kernels.reference.typed import HEAD, SORTED, TOTAL, View, increment, is_typed, may_lapse
from sadik.kernels.reference.typed import look as view_of
from sadik.kernels.reference.versions import (
    ENTRIES_MAX,
    TOMBSTONE,
    all_gone_at,
    context,
    decode,
    due,
    ephemeral,
    event,
    fingerprint,
    is_dead,
    keep_newest,
    next_expiry,
    stamp_max,
    validate,
)
from sadik.kernels.reference.versions import merge as merged_set

# Statuses of ``compare_batch``.
SAME: Final = 0
"""The set stored here has the fingerprint that was given."""
DIFFERENT: Final = 1
"""The stored version set has another fingerprint. The answer has that set, or ``b""`` for none."""
UNREADABLE: Final = 2
"""The stored version set cannot be read. This differs from an absent key."""

# Statuses of ``merge``.
MERGED: Final = 0
"""The merged set differs from what was there and is to be stored."""
KNOWN: Final = 1
"""Everything in the incoming set was known; nothing is to be stored."""
INVALID: Final = 2
"""The incoming bytes are not a valid version set."""
LIMIT: Final = 3
"""The merged set would exceed what the format holds."""
CLOCK: Final = 4
"""The incoming version set has a stamp beyond ``stamp_limit``.

If the stored set is beyond that limit already, stamps up to 2**32 above it are accepted.
"""

_STORED, _ABSENT, _ERROR = range(3)
_TIME_LIMIT: Final = 1 << 62
_PAYLOAD_BYTES_MAX: Final = 2**32 - 1
_AHEAD_STEP: Final = 2**32
_APPENDED_MAX: Final = 4 << 20
_WHOLE: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_UNIT: Final = 10**17
"""A total stores the number 1 as this many units."""

Stored: TypeAlias = tuple[int, Buffer, Buffer, Buffer]
"""An engine's read: count, statuses (uint8: STORED, ABSENT, ERROR), sets, offsets (int64, count + 1)."""


class Compared(NamedTuple):
    """Answers to a read: ``sets[set_offsets[i]:set_offsets[i + 1]]`` (int64, count + 1) where status is
    DIFFERENT."""

    status: bytearray
    sets: bytearray
    set_offsets: bytearray


def _check_uint64(number: int, name: str) -> None:
    if not 0 <= index(number) < 2**64:
        raise ValueError(f"{name} must be 0 to 2**64 - 1")


def _sets_of(count: int, status: Buffer, data: Buffer, offsets: Buffer) -> list[bytes | None]:
    """The stored sets: ``b""`` for nothing, None where one cannot be read."""
    states, bounds, content = numbers(status, "B")[:count], numbers(offsets, "q")[: count + 1], bytes(data)
    if len(states) < count or len(bounds) < count + 1:
        raise ValueError(f"what was read is too short for {count} operations")
    if any(state > _ERROR for state in states):
        raise ValueError("a stored status must be STORED, ABSENT or ERROR")
    if bounds != sorted(bounds) or bounds[0] < 0 or bounds[-1] > len(content):
        raise ValueError("stored offsets must ascend within the data")
    found: list[bytes | None] = []
    for i, state in enumerate(states):
        one = content[bounds[i] : bounds[i + 1]] if state == _STORED else b""
        found.append(one if state != _ERROR and _is_set(one) else None)
    return found


def _is_set(data: bytes) -> bool:
    try:
        validate(data)
    except CorruptRecord:
        return False
    return True


def _open(batch: Batch, stored: Stored) -> list[bytes | None]:
    """The stored sets of the operations that were read for; checks the batch as well."""
    batch._check()
    taken, status, data, offsets = stored
    if not 0 <= taken <= batch.count:
        raise ValueError("more was read than the batch has operations")
    held = _sets_of(taken, status, data, offsets)
    if any(not -1 <= before < i for i, before in enumerate(numbers(batch.previous, "i")[:taken])):
        raise ValueError("previous must be -1 or the index of an earlier write")
    return held


def _payloads(batch: Batch, count: int) -> list[bytes]:
    starts, lengths = numbers(batch.payload_starts, "q"), numbers(batch.payload_lengths, "q")
    for start, length in zip(starts[:count], lengths[:count], strict=True):
        if start < 0 or length < 0 or start + length > len(batch.data):
            raise ValueError("a payload lies outside data")
    return [bytes(batch.data[starts[i] : starts[i] + lengths[i]]) for i in range(count)]


def _check_operations(batch: Batch, payloads: list[bytes]) -> None:
    links, times = numbers(batch.previous, "i"), numbers(batch.ttl_ms, "q")
    for i, payload in enumerate(payloads):
        if batch.kinds[i] not in OF_CLIENTS:
            raise ValueError("clients have no operation of such a kind")
        if len(payload) != PAYLOADS.get(batch.kinds[i], len(payload)):
            raise ValueError("an ADD has a payload of 8 bytes, a MAKE one of one byte")
        if links[i] >= 0 and not batch.kinds[links[i]] & WRITES:
            raise ValueError("previous must be -1 or the index of an earlier write")
        fits = len(payload) <= _PAYLOAD_BYTES_MAX and -1 <= times[i] < _TIME_LIMIT
        if batch.kinds[i] in WITH_TEXT and not fits:
            raise ValueError("a payload is too long, or ttl_ms is not -1 or below 2**62")


def apply(
    batch: Batch,
    stored: Stored,
    actor: int,
    stamp_first: int,
    stamp_limit: int,
    now_ms: int,
    value_bytes_max: int = 0xFFFFFFFF,
    asks: bool = False,
    stamp_earliest: int = 0,
    series_earliest: int = 0,
    run_context: Callable[[int, bytes | None], tuple[bytes, bytes] | None] | None = None,
) -> int:
    """Run a batch's reads and writes on version sets in arrival order: the one loop of the data path.

    A read finds the newest live value as ``versions.newest`` does; a SET is ``event(current, None, ...)`` of
    a string, a DELETE of a tombstone. An operation sees the set that the latest write before it on its
    address has made, else what is stored. The stamp of a write is the least that is >= stamp_first + i and
    greater than all it knows and its floor. A SET takes the last operation's i, unless the next write of its
    address is a SET, too. A write is minted under ``versions.ephemeral(actor)`` where all that
    it replaces expires no later than it does, as a tombstone then does, too. Behind an operation
    that was refused (LIMIT before CLOCK) or is AGAIN, those on its key and on the elements of that are AGAIN.
    Operations with another place than HERE are left alone.

    An ADD continues the actor's total (``typed.increment``), and GET finds the sum as text. Operations on
    elements stand behind the KEY of their key: they see what is above its bottom. AGAIN is the status of what
    needs more: a key of another type, a sum that is not a 64-bit integer.

    An update runs on the set that is here, so the other replicas must have been asked before. An APPEND keeps
    the expiry and metadata of the value. It is AGAIN for a counter, for a result above ``value_bytes_max``,
    and once the APPENDs before it have made 4 MiB of sets. A SCORE continues the actor's total.

    Args:
        stamp_first: First of ``batch.count`` stamps reserved for this batch.
        stamp_limit: Greatest stamp that may be minted now. Where a key, or its floor, is beyond it, the key
            goes on from there: its writes get the next stamp.
        asks: Other replicas may know more. A KEY that finds nothing and has a MAKE behind it then gets the
            place ASKING. So do the later operations on its key, and on a few other keys, unless they are
            AGAIN.
        stamp_earliest: If it is not 0, a CLAIM or APPEND is backdated. It gets the least stamp from this one
            on that is above all it knows, its floor, and the expiry of a counter or collection. It is
            also the ``dot_earliest`` of ``typed.increment`` for an ADD.
        series_earliest: The ``earliest`` of ``typed.increment`` for an ADD.
        run_context: Runs a CONTEXT_GET or CONTEXT_PUT, given its index and its key's set (None if that is
            unreadable). It returns the answer and a put's new set, or None for AGAIN, and must not change the
            columns. Puts, and gets behind a write of their key, share the 4 MiB of the APPENDs.
    Returns:
        The greatest stamp minted, 0 when none was: the clock must not fall behind it.
    Raises:
        ValueError: ``stored`` does not fit, or a column does not hold what it should. Nothing was done.
    """
    held = _open(batch, stored)
    for number, name in ((actor, "actor"), (stamp_first, "stamp_first"), (stamp_limit, "stamp_limit")):
        _check_uint64(number, name)
    _check_uint64(stamp_earliest, "stamp_earliest")
    _check_uint64(series_earliest, "series_earliest")
    if not 0 <= now_ms < _TIME_LIMIT:
        raise ValueError("now_ms must be Unix milliseconds")
    payloads = _payloads(batch, len(held))
    _check_operations(batch, payloads)
    sets: list[bytes] = []
    # For each operation, the write whose version set later operations see; -1 for the stored set.
    makers: list[int] = []
    # The offset of each write's value in `values`. Many reads of one large value share this copy.
    read_at: dict[int, int] = {}
    batch.values = bytearray()
    stamp_last = appended = 0
    key = _Key(columns.AGAIN, None, b"")
    # Two digest bytes of each key with an operation that runs again. Its later operations do so, too.
    blocked: set[bytes] = set()
    asking: set[int] = set()
    answers: dict[int, bytes] = {}
    replaced = {item(batch.previous, "i", i) for i in range(len(held)) if batch.kinds[i] == SET}
    for i, payload in enumerate(payloads):
        before = item(batch.previous, "i", i)
        maker = makers[before] if before >= 0 else -1
        current = sets[maker] if maker >= 0 else held[i]
        sets.append(b"")
        makers.append(maker)
        put(batch.before, "Q", i, fingerprint(batch.digest(i), current or b""))
        put(batch.after, "Q", i, fingerprint(batch.digest(i), current or b""))
        put(batch.due, "q", i, -1)
        place = batch.digest(i)[4:6]
        if batch.places[i] == HERE and mark_of(batch.digest(i)) in asking and place not in blocked:
            batch.places[i] = ASKING
        if batch.places[i] != HERE:
            continue
        if batch.kinds[i] & columns.CONTEXTS:
            grows = batch.kinds[i] == columns.CONTEXT_PUT or before >= 0
            waits = place in blocked or (grows and appended >= _APPENDED_MAX)
            if waits or run_context is None or (outcome := run_context(i, current)) is None:
                batch.status[i] = columns.AGAIN
                blocked.add(place)
                continue
            answers[i], sets[i] = outcome
            appended += grows * sum(map(len, outcome))
            if sets[i]:
                makers[i], stamp_last = i, max(stamp_last, stamp_max(sets[i]))
                put(batch.after, "Q", i, fingerprint(batch.digest(i), sets[i]))
                put(batch.due, "q", i, due(sets[i], current or b"", now_ms))
                batch.flags[i] = FLAG_DEAD if is_dead(sets[i]) else 0
            continue
        status, view = columns.AGAIN, None
        place_of_stamp = len(held) - 1 if batch.kinds[i] == SET and i not in replaced else i
        clock = _Clock(
            actor, stamp_first + place_of_stamp, stamp_limit, stamp_earliest, series_earliest, now_ms
        )
        if current is not None and place not in blocked:
            status, view = _see(batch, i, current, key, clock)
        exists = view is not None and (view.value is not None or view.total is not None)
        text = b""
        if batch.kinds[i] == KEY:
            if status == columns.OK and view is not None and not view.kind:
                status = columns.AGAIN if exists else columns.NOTHING
            is_made = i + 1 < len(held) and batch.kinds[i + 1] == MAKE
            expires = status == columns.OK and view is not None and view.expires_at_ms >= 0
            if expires and is_made and may_lapse(current or b""):
                # A hash whose fields have all expired begins anew, without its expiry.
                status = columns.AGAIN
            if status == columns.NOTHING and asks and is_made:
                asking.add(mark_of(batch.digest(i)))
                batch.places[i] = ASKING
            key = _Key(status, view, batch.digest(i)[:8])
        elif status == columns.OK and batch.kinds[i] in ((CLAIM,) if exists else (GET, LOOK, DELETE)):
            status = columns.NOTHING
        elif status == columns.OK and view is not None and batch.kinds[i] == APPEND:
            text = payload if view.value is None else view.value.payload + payload
            if is_typed(current or b"") or len(text) > value_bytes_max or appended >= _APPENDED_MAX:
                status = columns.AGAIN
            payload = text
        elif status == columns.OK and view is not None and batch.kinds[i] == MAKE and (exists or view.kind):
            # The collection exists already. The KEY operation has reported any other type.
            status = columns.NOTHING
        elif status == columns.OK and view is not None and batch.kinds[i] in (GET, LOOK):
            found = _text_of(view)
            status, text = columns.AGAIN if found is None else columns.OK, found or b""
        batch.status[i] = status
        if status > columns.NOTHING:
            blocked.add(place)
        if status != columns.OK or view is None or current is None:
            continue
        if batch.kinds[i] & WRITES:
            write = {ADD: _add, SCORE: _score}.get(batch.kinds[i], _replace)
            batch.status[i], sets[i] = write(batch, i, current, view, payload, clock)
            if batch.status[i] != columns.OK:
                blocked.add(place)
            if sets[i]:
                makers[i] = i
                put(batch.after, "Q", i, fingerprint(batch.digest(i), sets[i]))
                stamp_last = max(stamp_last, stamp_max(sets[i]))
                if batch.kinds[i] == APPEND:
                    appended += len(sets[i])
                    batch.answer(i, columns.OK, b"%d" % len(payload))
                if batch.kinds[i] == MAKE and key.status == columns.NOTHING and key.view:
                    begun = key.view._replace(kind=payload[0], expires_at_ms=next_expiry(sets[i], -1))
                    key = _Key(columns.OK, begun, key.token)
        elif batch.kinds[i] == LOOK:
            batch.answer(i, columns.OK, column_of("q", (view.expires_at_ms, len(text))))
        elif batch.kinds[i] == GET:
            put(batch.value_lengths, "q", i, len(text))
            put(batch.value_starts, "q", i, read_at.get(maker, len(batch.values)))
            if maker not in read_at:
                batch.values += text
            if maker >= 0:
                read_at[maker] = item(batch.value_starts, "q", i)
    batch._keep_sets(sets)
    for i, answer in answers.items():
        batch.answer(i, columns.OK, answer)
    return stamp_last


class _Key(NamedTuple):
    """The result of the last KEY operation: status, the key's view, and the first half of its digest."""

    status: int
    view: View | None
    token: bytes


class _Clock(NamedTuple):
    actor: int
    stamp_reserved: int
    stamp_limit: int
    stamp_earliest: int
    series_earliest: int
    now_ms: int

    def stamp(self, known: int) -> int:
        """The stamp of a write on a set that knows ``known``; 0 where the clock is too far behind it."""
        stamp = max(self.stamp_reserved, known + 1)
        if stamp >= 2**64:
            return 0
        if stamp > self.stamp_limit:
            # A clock that was ahead has written this key: it goes on from there.
            return known + 1 if known > self.stamp_limit else 0
        return stamp


def _is_stamped_after(current: bytes, view: View, clock: _Clock, expires_at_ms: int) -> bool:
    """Whether the stamp of a write would lie after an expiry, which would then not end the write."""
    return 0 <= expires_at_ms <= clock.stamp(max(stamp_max(current), view.bottom)) >> 16


def _meets_expiry(current: bytes, view: View, clock: _Clock) -> bool:
    """Whether an increment would begin a counter anew. Its handler first asks the other replicas."""
    if view.expires_at_ms < 0:
        return view.value is None and view.total is None and next_expiry(current, -1) >= 0
    return _is_stamped_after(current, view, clock, view.expires_at_ms)


def _see(batch: Batch, i: int, current: bytes, key: _Key, clock: _Clock) -> tuple[int, View | None]:
    """Read the version set of operation ``i``; AGAIN if the command's handler must run it."""
    floor, name, now_ms = item(batch.floors, "Q", i), batch.name(i), clock.now_ms
    is_key = not (item(batch.spaces, "I", i) >> 31 and is_element(name))
    kind = 0 if is_key else name[key_length(name)]
    if batch.kinds[i] & UPDATES and kind != (SORTED if batch.kinds[i] == SCORE else 0):
        return columns.AGAIN, None
    if is_key:
        view = view_of(current, floor, now_ms)
        if not is_typed(current) and batch.kinds[i] in (GET, SET, LOOK, DELETE):
            view = view._replace(bottom=floor)
        may_meet = batch.kinds[i] == ADD and (view.expires_at_ms >= 0 or is_typed(current))
        if may_meet and _meets_expiry(current, view, clock):
            return columns.AGAIN, None
        return (columns.AGAIN if view.kind and batch.kinds[i] not in (KEY, MAKE) else columns.OK), view
    if (
        key.status == columns.AGAIN
        or key.token != batch.digest(i)[:8]
        or (key.status == columns.OK and key.view is not None and key.view.kind != kind)
    ):
        return columns.AGAIN, None
    if key.status == columns.NOTHING or key.view is None:
        if batch.kinds[i] in (SET, ADD, SCORE):
            # The command's handler creates the collection.
            return columns.AGAIN, None
        return columns.OK, View(0, -1, floor, None, None)
    if batch.kinds[i] == DELETE and key.view.expires_at_ms != -1:
        # A collection loses its expiry with its last element. Only the handler can tell which that is.
        return columns.AGAIN, None
    view = view_of(current, max(floor, key.view.bottom), now_ms, element=True)
    adds = batch.kinds[i] in (SET, ADD, SCORE)
    if adds and _is_stamped_after(current, view, clock, key.view.expires_at_ms):
        return columns.AGAIN, None
    if batch.kinds[i] == ADD and _meets_expiry(current, view, clock):
        return columns.AGAIN, None
    is_sum = view.total is not None or batch.kinds[i] == ADD
    return (columns.AGAIN if kind == SORTED and is_sum and batch.kinds[i] != SCORE else columns.OK), view


def _text_of(view: View) -> bytes | None:
    """The value as clients see it; None where a counter stands on other text than a whole number."""
    base = b"0" if view.value is None else view.value.payload
    if view.total is None:
        return base
    if not _WHOLE.fullmatch(base) or not -(2**63) <= int(base) < 2**63:
        return None
    units = int(base) * _UNIT + view.total
    if not -(2**63) * _UNIT <= units < 2**63 * _UNIT:
        return None
    whole, rest = divmod(abs(units), _UNIT)
    text = b"%s%d" % (b"-" if units < 0 else b"", whole)
    return text + b"." + (b"%017d" % rest).rstrip(b"0") if rest else text


def _add(
    batch: Batch, i: int, current: bytes, view: View, payload: bytes, clock: _Clock
) -> tuple[int, bytes]:
    if item(batch.ttl_ms, "q", i) >= 0 and view.value is None and view.total is None:
        # A new counter in a bucket whose values expire.
        return columns.AGAIN, b""
    text = _text_of(view._replace(total=view.total or 0))
    if len(context(current)) >= ENTRIES_MAX or text is None or not _WHOLE.fullmatch(text):
        return columns.AGAIN, b""
    (amount,) = numbers(payload, "q")
    if not -(2**63) <= int(text) + amount < 2**63:
        return columns.AGAIN, b""
    stamp = clock.stamp(max(stamp_max(current), view.bottom))
    if not stamp:
        return columns.CLOCK, b""
    return columns.OK, increment(
        current, view.bottom, clock.actor, stamp, amount * _UNIT, clock.series_earliest, clock.stamp_earliest
    )


def _score(
    batch: Batch, i: int, current: bytes, view: View, payload: bytes, clock: _Clock
) -> tuple[int, bytes]:
    base = bytes(8) if view.value is None else view.value.payload
    if len(context(current)) >= ENTRIES_MAX or not is_decimal(payload) or len(base) != 8:
        return columns.AGAIN, b""
    units = int(Fraction(payload.decode()) * _UNIT)
    (score,), total = struct.unpack("<d", base), view.total or 0
    if not (abs(total) < 2**50 * _UNIT and abs(score) < 2**51):
        return columns.AGAIN, b""
    stamp = clock.stamp(max(stamp_max(current), view.bottom))
    if not stamp:
        return columns.CLOCK, b""
    batch.answer(i, columns.OK, score_text(score + (total + units) / _UNIT))
    return columns.OK, increment(current, view.bottom, clock.actor, stamp, units)


def _replace(
    batch: Batch, i: int, current: bytes, view: View, payload: bytes, clock: _Clock
) -> tuple[int, bytes]:
    deletes, gone_at_ms, ttl_ms = batch.kinds[i] == DELETE, all_gone_at(current), item(batch.ttl_ms, "q", i)
    expires_at_ms = -1 if ttl_ms < 0 else clock.now_ms + ttl_ms
    metadata = b""
    if batch.kinds[i] == APPEND and view.value is not None:
        expires_at_ms, metadata = view.value.expires_at_ms, view.value.metadata
    if deletes:
        # There is nothing to hide once all has expired.
        expires_at_ms = gone_at_ms or -1
    makes, kind = batch.kinds[i] == MAKE, 0
    writer = ephemeral(clock.actor) if 0 <= gone_at_ms <= expires_at_ms and not makes else clock.actor
    if len({writer, *(known for known, _ in context(current))}) > ENTRIES_MAX:
        return columns.LIMIT, b""
    stamp = clock.stamp(max(stamp_max(current), view.bottom))
    if not stamp:
        return columns.CLOCK, b""
    if clock.stamp_earliest and batch.kinds[i] & UPDATES:
        has_kinds = any(value.kind for value in decode(current)[1])
        floor = view.bottom if has_kinds else item(batch.floors, "Q", i)
        stamp = min(stamp, max(stamp_max(current) + 1, floor + 1, clock.stamp_earliest))
    flags = 0
    if deletes:
        flags, payload, batch.flags[i] = TOMBSTONE, b"", FLAG_DEAD
    elif makes:
        kind, payload = HEAD, struct.pack("<QQB", view.bottom, stamp, payload[0])
    made = event(current, None, writer, stamp, flags, kind, expires_at_ms, metadata, payload)
    put(batch.due, "q", i, due(made, current, clock.now_ms))
    return columns.OK, made


def _hides_more(made: bytes, base: bytes) -> bool:
    """Whether a write to a key has hidden elements or a total."""
    before, after = view_of(base, 0, 0), view_of(made, 0, 0)
    totals = [one.payload for one in decode(made)[1] if one.kind == TOTAL and len(one.payload) == 24]
    if any(int.from_bytes(total[:8], "little") <= after.bottom for total in totals):
        return True
    return before.kind != 0 and after.bottom > before.bottom


def _shows_swept(made: bytes, base: bytes) -> bool:
    """Whether a collection is back whose elements a tombstone had hidden."""
    before, after = view_of(base, 0, 0), view_of(made, 0, 0)
    return not before.kind and after.kind != 0 and after.bottom < before.bottom


def _due_of(batch: Batch, i: int, made: bytes, base: bytes, now_ms: int) -> int:
    is_key = not item(batch.spaces, "I", i) >> 31
    if is_key and (is_typed(base) or is_typed(made)):
        if _shows_swept(made, base):
            return 0
        if _hides_more(made, base):
            return now_ms
    return due(made, base, now_ms)


def merge(batch: Batch, stored: Stored, stamp_limit: int, now_ms: int = 0) -> tuple[int, int]:
    """Merge the payloads of a batch, which are version sets, into what is stored, in order.

    ``sets`` are those to be stored, of operations with status MERGED; ``flags`` say which have nothing but
    tombstones.

    Returns:
        The greatest stamp among the sets that were merged, 0 for none; and how many stored sets could not be
        read: the incoming set took their place.
    """
    held = _open(batch, stored)
    _check_uint64(stamp_limit, "stamp_limit")
    incoming, links = _payloads(batch, len(held)), numbers(batch.previous, "i")
    sets: list[bytes] = []
    # For each operation, the version set that later ones on its address see; None for the stored set.
    seen: list[bytes | None] = []
    stamp_last = unreadable = 0
    for i, one in enumerate(incoming):
        made = seen[links[i]] if links[i] >= 0 else None
        seen.append(made)
        sets.append(b"")
        batch.flags[i] = 0
        put(batch.before, "Q", i, 0)
        put(batch.after, "Q", i, 0)
        put(batch.due, "q", i, -1)
        if not one or not _is_set(one):
            batch.status[i] = INVALID
            continue
        known = max(stamp_max(made or held[i] or b""), item(batch.floors, "Q", i))
        if stamp_max(one) > stamp_limit and (known <= stamp_limit or stamp_max(one) - known > _AHEAD_STEP):
            batch.status[i] = CLOCK
            continue
        unreadable += made is None and held[i] is None
        base = made or held[i] or b""
        try:
            result = merged_set(base, one)
        except LimitReached:
            batch.status[i] = LIMIT
            continue
        if result != base and batch.newest_only[i]:
            result = keep_newest(result)
        if result == base:
            batch.status[i] = KNOWN
            continue
        batch.status[i] = MERGED
        batch.flags[i] = FLAG_DEAD if is_dead(result) else 0
        put(batch.before, "Q", i, fingerprint(batch.digest(i), base))
        put(batch.after, "Q", i, fingerprint(batch.digest(i), result))
        put(batch.due, "q", i, _due_of(batch, i, result, base, now_ms))
        sets[i] = seen[i] = result
        stamp_last = max(stamp_last, stamp_max(one))
    batch._keep_sets(sets)
    return stamp_last, unreadable


def describe(batch: Batch, met: list[bytes], now_ms: int) -> None:
    """Fill ``before``, ``after``, ``due`` and ``flags`` of a batch of finished sets (``Batch.of_sets``).

    Args:
        met: For each operation, the stored set that it replaces.
    Raises:
        CorruptRecord: A version set is malformed.
    """
    if len(met) != batch.count:
        raise ValueError(f"{len(met)} sets for {batch.count} operations")
    for i, base in enumerate(met):
        digest, made = batch.digest(i), batch.set(i)
        struct.pack_into("Q", batch.before, 8 * i, fingerprint(digest, base))
        struct.pack_into("Q", batch.after, 8 * i, fingerprint(digest, made))
        struct.pack_into("q", batch.due, 8 * i, _due_of(batch, i, made, base, now_ms))
        batch.flags[i] = FLAG_DEAD if is_dead(made) else 0


def look(batch: Batch, stored: Stored) -> None:
    """Record the fingerprints of the stored version sets, for reads that are answered later.

    An operation whose set is unreadable gets the place HERE_BLIND.
    """
    for i, held in enumerate(_open(batch, stored)):
        here = batch.places[i] == HERE
        found = fingerprint(batch.digest(i), held) if here and held is not None else 0
        put(batch.before, "Q", i, found)
        put(batch.after, "Q", i, found)
        if here and held is None:
            batch.places[i] = HERE_BLIND


def compare_batch(
    count: int,
    digests: Buffer,
    fingerprints: Buffer,
    stored_status: Buffer,
    stored: Buffer,
    stored_offsets: Buffer,
) -> Compared:
    """A replica's answer to a coordinator that sent the fingerprints of its own sets (uint64 each).

    Raises:
        ValueError: As ``versions.fingerprints``.
    """
    if count < 0:
        raise ValueError("count must not be negative")
    keys, theirs = bytes(digests), numbers(fingerprints, "Q")
    if len(keys) < 16 * count or len(theirs) < count:
        raise ValueError(f"digests or fingerprints are too short for {count} reads")
    status, sets, offsets = bytearray(), bytearray(), [0]
    for i, held in enumerate(_sets_of(count, stored_status, stored, stored_offsets)):
        if held is None:
            status.append(UNREADABLE)
        elif fingerprint(keys[16 * i : 16 * i + 16], held) == theirs[i]:
            status.append(SAME)
        else:
            status.append(DIFFERENT)
            sets += held
        offsets.append(len(sets))
    return Compared(status, sets, column_of("q", offsets))
