# This file has over 600 lines because it also documents the native kernel.
"""The local replica's loops over version sets: the core of the read and write paths.

``apply`` runs client operations on the coordinator's own replica. ``merge`` merges the version sets that
other nodes send. ``compare_batch`` answers a coordinator's read by comparing fingerprints. None of them does
I/O: the caller reads ``stored`` from the engine first, and stores the batch's ``sets`` afterwards.

``stored`` is the result of the engine's ``read_batch``, which may cover only the first operations of a batch.
``versions`` defines version sets (*sets*), their encoding and fingerprints, and ``typed`` defines counters,
collections and ``cleared_at``. An operation that a kernel cannot complete gets the status AGAIN, and its
command's handler runs instead.

Cost: tens of nanoseconds per operation plus a copy of the result, and no Python object per operation.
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
from sadik.kernels.reference.typed import HEAD, SORTED, TOTAL, View, increment, is_typed, may_expire_fields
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
    timestamp_max,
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
"""The incoming version set has a timestamp beyond ``timestamp_limit``, too far in the future.

If the stored set is beyond that limit already, timestamps up to 2**32 above its own are accepted.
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
    """The result of ``compare_batch``.

    If ``status[i]`` is DIFFERENT, the local version set is ``sets[set_offsets[i]:set_offsets[i + 1]]``. The
    offsets are count + 1 int64.
    """

    status: bytearray
    sets: bytearray
    set_offsets: bytearray


def _check_uint64(number: int, name: str) -> None:
    if not 0 <= index(number) < 2**64:
        raise ValueError(f"{name} must be 0 to 2**64 - 1")


def _sets_of(count: int, status: Buffer, data: Buffer, offsets: Buffer) -> list[bytes | None]:
    """Split an engine's read into version sets: ``b""`` for an absent key, None for an unreadable one."""
    states, bounds, content = numbers(status, "B")[:count], numbers(offsets, "q")[: count + 1], bytes(data)
    if len(states) < count or len(bounds) < count + 1:
        raise ValueError(f"the read result is too short for {count} operations")
    if any(state > _ERROR for state in states):
        raise ValueError("invalid read status: expected STORED, ABSENT or ERROR")
    if bounds != sorted(bounds) or bounds[0] < 0 or bounds[-1] > len(content):
        raise ValueError("stored offsets are unsorted or out of bounds")
    sets: list[bytes | None] = []
    for i, state in enumerate(states):
        encoded = content[bounds[i] : bounds[i + 1]] if state == _STORED else b""
        sets.append(encoded if state != _ERROR and _is_set(encoded) else None)
    return sets


def _is_set(data: bytes) -> bool:
    try:
        validate(data)
    except CorruptRecord:
        return False
    return True


def _stored_sets(batch: Batch, stored: Stored) -> list[bytes | None]:
    """Validate the batch, and return the stored version sets of the operations that ``stored`` covers."""
    batch._check()
    taken, status, data, offsets = stored
    if not 0 <= taken <= batch.count:
        raise ValueError("the read result has more records than the batch has operations")
    stored_sets = _sets_of(taken, status, data, offsets)
    if any(not -1 <= before < i for i, before in enumerate(numbers(batch.previous, "i")[:taken])):
        raise ValueError("invalid 'previous' link: expected -1 or the index of an earlier write")
    return stored_sets


def _payloads(batch: Batch, count: int) -> list[bytes]:
    starts, lengths = numbers(batch.payload_starts, "q"), numbers(batch.payload_lengths, "q")
    for start, length in zip(starts[:count], lengths[:count], strict=True):
        if start < 0 or length < 0 or start + length > len(batch.data):
            raise ValueError("payload is out of bounds of the batch's data")
    return [bytes(batch.data[starts[i] : starts[i] + lengths[i]]) for i in range(count)]


def _check_operations(batch: Batch, payloads: list[bytes]) -> None:
    links, times = numbers(batch.previous, "i"), numbers(batch.ttl_ms, "q")
    for i, payload in enumerate(payloads):
        if batch.kinds[i] not in OF_CLIENTS:
            raise ValueError("the operation kind is not valid for client requests")
        if len(payload) != PAYLOADS.get(batch.kinds[i], len(payload)):
            raise ValueError(f"invalid payload length for operation kind {batch.kinds[i]}")
        if links[i] >= 0 and not batch.kinds[links[i]] & WRITES:
            raise ValueError("invalid 'previous' link: expected -1 or the index of an earlier write")
        fits = len(payload) <= _PAYLOAD_BYTES_MAX and -1 <= times[i] < _TIME_LIMIT
        if batch.kinds[i] in WITH_TEXT and not fits:
            raise ValueError("payload length or ttl_ms is out of range")


def apply(
    batch: Batch,
    stored: Stored,
    actor: int,
    timestamp_first: int,
    timestamp_limit: int,
    now_ms: int,
    value_bytes_max: int = 0xFFFFFFFF,
    asks: bool = False,
    timestamp_earliest: int = 0,
    series_earliest: int = 0,
    run_context: Callable[[int, bytes | None], tuple[bytes, bytes] | None] | None = None,
) -> int:
    """Run a batch's reads and writes on their version sets, in arrival order. This is the main data path.

    An operation sees the version set produced by the last earlier write to its address, or else the stored
    one. Operations whose place is not HERE are skipped. A read finds the newest live value, as
    ``versions.newest`` does. A SET is ``event(current, None, ...)`` with a string, and a DELETE the same with
    a tombstone.

    The timestamp of write i is the smallest that is >= ``timestamp_first`` + i, and greater than every
    timestamp in its version set and than the flush timestamp. A SET uses the i of the last operation, unless
    the next write to its address is a SET too. A write uses the actor ``versions.ephemeral(actor)`` if
    everything that it replaces expires no later than the write does. A tombstone then gets an expiry too.

    Once an operation is refused (LIMIT takes precedence over CLOCK) or is AGAIN, all later operations on its
    key and that key's elements are AGAIN, which keeps them in order.

    An ADD extends the actor's counter total (``typed.increment``), and a GET returns the sum as text.
    Operations on elements must follow a KEY operation for their key, and see only what is above its
    ``cleared_at``. Anything more complex is AGAIN, such as a key of another type or a sum that is not a
    64-bit integer.

    An update runs on the local version set, so the caller must have read the key from the other replicas
    before. An APPEND keeps the value's expiry and metadata. It is AGAIN for a counter, for a result longer
    than ``value_bytes_max``, and once earlier APPENDs have produced 4 MiB of version sets. A SCORE extends
    the actor's total.

    Args:
        timestamp_first: The first of ``batch.count`` timestamps reserved for this batch.
        timestamp_limit: The greatest timestamp that may be issued now. If a key or its flush timestamp is
            beyond it already, writes to that key continue from there with the next timestamp.
        asks: Other replicas may have data that this one lacks. A KEY that finds nothing and is followed by a
            MAKE then gets the place ASKING. So do the later operations on its key, and on the few keys with
            the same ``mark_of``, unless they are AGAIN.
        timestamp_earliest: If it is not 0, a CLAIM or APPEND is backdated. It gets the smallest timestamp
            from this one on that is above those in its version set, the flush timestamp, and the expiry of a
            counter or collection. This is also the ``dot_earliest`` of ``typed.increment`` for an ADD.
        series_earliest: The ``earliest`` of ``typed.increment`` for an ADD.
        run_context: Runs a CONTEXT_GET or CONTEXT_PUT, given its index and its key's set (None if that is
            unreadable). It returns the answer and a put's new set, or None for AGAIN, and must not change the
            columns. Puts, and gets that follow a write to their key, share the 4 MiB budget of the APPENDs.
    Returns:
        The greatest timestamp issued, or 0 for none. The caller must advance its clock to it.
    Raises:
        ValueError: ``stored`` does not fit, or a column does not hold what it should. Nothing was done.
    """
    stored_sets = _stored_sets(batch, stored)
    for number, name in (
        (actor, "actor"),
        (timestamp_first, "timestamp_first"),
        (timestamp_limit, "timestamp_limit"),
    ):
        _check_uint64(number, name)
    _check_uint64(timestamp_earliest, "timestamp_earliest")
    _check_uint64(series_earliest, "series_earliest")
    if not 0 <= now_ms < _TIME_LIMIT:
        raise ValueError(f"now_ms is out of range: {now_ms}")
    payloads = _payloads(batch, len(stored_sets))
    _check_operations(batch, payloads)
    sets: list[bytes] = []
    # For each operation, the write whose version set later operations see; -1 for the stored set.
    writers: list[int] = []
    # The offset of each write's value in `values`. Many reads of one large value share this copy.
    read_at: dict[int, int] = {}
    batch.values = bytearray()
    timestamp_last = appended = 0
    key = _CollectionKey(columns.AGAIN, None, b"")
    # Two digest bytes of each key that has an operation to retry. Its later operations must be retried too.
    blocked: set[bytes] = set()
    asking: set[int] = set()
    answers: dict[int, bytes] = {}
    replaced = {item(batch.previous, "i", i) for i in range(len(stored_sets)) if batch.kinds[i] == SET}
    for i, payload in enumerate(payloads):
        before = item(batch.previous, "i", i)
        writer = writers[before] if before >= 0 else -1
        current = sets[writer] if writer >= 0 else stored_sets[i]
        sets.append(b"")
        writers.append(writer)
        put(batch.before, "Q", i, fingerprint(batch.digest(i), current or b""))
        put(batch.after, "Q", i, fingerprint(batch.digest(i), current or b""))
        put(batch.due, "q", i, -1)
        key_hash = batch.digest(i)[4:6]
        if batch.routing[i] == HERE and mark_of(batch.digest(i)) in asking and key_hash not in blocked:
            batch.routing[i] = ASKING
        if batch.routing[i] != HERE:
            continue
        if batch.kinds[i] & columns.CONTEXTS:
            grows = batch.kinds[i] == columns.CONTEXT_PUT or before >= 0
            waits = key_hash in blocked or (grows and appended >= _APPENDED_MAX)
            if waits or run_context is None or (outcome := run_context(i, current)) is None:
                batch.status[i] = columns.AGAIN
                blocked.add(key_hash)
                continue
            answers[i], sets[i] = outcome
            appended += grows * sum(map(len, outcome))
            if sets[i]:
                writers[i], timestamp_last = i, max(timestamp_last, timestamp_max(sets[i]))
                put(batch.after, "Q", i, fingerprint(batch.digest(i), sets[i]))
                put(batch.due, "q", i, due(sets[i], current or b"", now_ms))
                batch.flags[i] = FLAG_DEAD if is_dead(sets[i]) else 0
            continue
        status, view = columns.AGAIN, None
        index_of_timestamp = len(stored_sets) - 1 if batch.kinds[i] == SET and i not in replaced else i
        clock = _Clock(
            actor,
            timestamp_first + index_of_timestamp,
            timestamp_limit,
            timestamp_earliest,
            series_earliest,
            now_ms,
        )
        if current is not None and key_hash not in blocked:
            status, view = _view_for(batch, i, current, key, clock)
        exists = view is not None and (view.value is not None or view.total is not None)
        text = b""
        if batch.kinds[i] == KEY:
            if status == columns.OK and view is not None and not view.kind:
                status = columns.AGAIN if exists else columns.NOTHING
            has_make = i + 1 < len(stored_sets) and batch.kinds[i + 1] == MAKE
            expires = status == columns.OK and view is not None and view.expires_at_ms >= 0
            if expires and has_make and may_expire_fields(current or b""):
                # A hash whose fields have all expired is created anew, without its old expiry.
                status = columns.AGAIN
            if status == columns.NOTHING and asks and has_make:
                asking.add(mark_of(batch.digest(i)))
                batch.routing[i] = ASKING
            key = _CollectionKey(status, view, batch.digest(i)[:8])
        elif status == columns.OK and batch.kinds[i] in ((CLAIM,) if exists else (GET, LOOK, DELETE)):
            # The earlier delete of this batch may still miss its quorum.
            status = columns.AGAIN if batch.kinds[i] == DELETE and writer >= 0 else columns.NOTHING
        elif status == columns.OK and view is not None and batch.kinds[i] == APPEND:
            text = payload if view.value is None else view.value.payload + payload
            if is_typed(current or b"") or len(text) > value_bytes_max or appended >= _APPENDED_MAX:
                status = columns.AGAIN
            payload = text
        elif status == columns.OK and view is not None and batch.kinds[i] == MAKE and (exists or view.kind):
            # The collection exists already. The KEY operation has reported any other type.
            status = columns.NOTHING
        elif status == columns.OK and view is not None and batch.kinds[i] in (GET, LOOK):
            shown_text = _text_of(view)
            status, text = columns.AGAIN if shown_text is None else columns.OK, shown_text or b""
        batch.status[i] = status
        if status > columns.NOTHING:
            blocked.add(key_hash)
        if status != columns.OK or view is None or current is None:
            continue
        if batch.kinds[i] & WRITES:
            write = {ADD: _add, SCORE: _score}.get(batch.kinds[i], _replace)
            batch.status[i], sets[i] = write(batch, i, current, view, payload, clock)
            if batch.status[i] != columns.OK:
                blocked.add(key_hash)
            if sets[i]:
                writers[i] = i
                put(batch.after, "Q", i, fingerprint(batch.digest(i), sets[i]))
                timestamp_last = max(timestamp_last, timestamp_max(sets[i]))
                if batch.kinds[i] == APPEND:
                    appended += len(sets[i])
                    batch.answer(i, columns.OK, b"%d" % len(payload))
                if batch.kinds[i] == MAKE and key.status == columns.NOTHING and key.view:
                    begun = key.view._replace(kind=payload[0], expires_at_ms=next_expiry(sets[i], -1))
                    key = _CollectionKey(columns.OK, begun, key.token)
        elif batch.kinds[i] == LOOK:
            batch.answer(i, columns.OK, column_of("q", (view.expires_at_ms, len(text))))
        elif batch.kinds[i] == GET:
            put(batch.value_lengths, "q", i, len(text))
            put(batch.value_starts, "q", i, read_at.get(writer, len(batch.values)))
            if writer not in read_at:
                batch.values += text
            if writer >= 0:
                read_at[writer] = item(batch.value_starts, "q", i)
    batch._keep_sets(sets)
    for i, answer in answers.items():
        batch.answer(i, columns.OK, answer)
    return timestamp_last


class _CollectionKey(NamedTuple):
    """The result of the last KEY operation: status, the key's view, and the first half of its digest."""

    status: int
    view: View | None
    token: bytes


class _Clock(NamedTuple):
    """The actor, timestamps and time that one write may use. See the arguments of ``apply``."""

    actor: int
    timestamp_reserved: int
    timestamp_limit: int
    timestamp_earliest: int
    series_earliest: int
    now_ms: int

    def mint(self, known: int) -> int:
        """Choose a write's timestamp, above ``known``. Returns 0 if that would exceed ``timestamp_limit``."""
        timestamp = max(self.timestamp_reserved, known + 1)
        if timestamp >= 2**64:
            return 0
        if timestamp > self.timestamp_limit:
            # A clock that ran ahead has written this key. Continue from its timestamp, so that the key stays
            # writable.
            return known + 1 if known > self.timestamp_limit else 0
        return timestamp


def _is_timestamped_after(current: bytes, view: View, clock: _Clock, expires_at_ms: int) -> bool:
    """Whether a write's timestamp would lie after an expiry, so that the write would survive it."""
    return 0 <= expires_at_ms <= clock.mint(max(timestamp_max(current), view.cleared_at)) >> 16


def _meets_expiry(current: bytes, view: View, clock: _Clock) -> bool:
    """Whether an increment would restart an expired counter. Its handler must then read a quorum first."""
    if view.expires_at_ms < 0:
        return view.value is None and view.total is None and next_expiry(current, -1) >= 0
    return _is_timestamped_after(current, view, clock, view.expires_at_ms)


def _view_for(
    batch: Batch, i: int, current: bytes, key: _CollectionKey, clock: _Clock
) -> tuple[int, View | None]:
    """Read the version set of operation ``i``; AGAIN if the command's handler must run it."""
    flushed_at, name, now_ms = item(batch.flushed_at, "Q", i), batch.name(i), clock.now_ms
    is_key = not (item(batch.spaces, "I", i) >> 31 and is_element(name))
    kind = 0 if is_key else name[key_length(name)]
    if batch.kinds[i] & UPDATES and kind != (SORTED if batch.kinds[i] == SCORE else 0):
        return columns.AGAIN, None
    if is_key:
        view = view_of(current, flushed_at, now_ms)
        if not is_typed(current) and batch.kinds[i] in (GET, SET, LOOK, DELETE):
            view = view._replace(cleared_at=flushed_at)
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
        return columns.OK, View(0, -1, flushed_at, None, None)
    if batch.kinds[i] == DELETE and key.view.expires_at_ms != -1:
        # A collection loses its expiry with its last element. Only the handler can tell which that is.
        return columns.AGAIN, None
    view = view_of(current, max(flushed_at, key.view.cleared_at), now_ms, element=True)
    adds = batch.kinds[i] in (SET, ADD, SCORE)
    if adds and _is_timestamped_after(current, view, clock, key.view.expires_at_ms):
        return columns.AGAIN, None
    if batch.kinds[i] == ADD and _meets_expiry(current, view, clock):
        return columns.AGAIN, None
    is_sum = view.total is not None or batch.kinds[i] == ADD
    return (columns.AGAIN if kind == SORTED and is_sum and batch.kinds[i] != SCORE else columns.OK), view


def _text_of(view: View) -> bytes | None:
    """The value as clients see it, or None if a counter's base is no integer, or its sum exceeds int64."""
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
    """Run an ADD, and return its status and the new version set."""
    if item(batch.ttl_ms, "q", i) >= 0 and view.value is None and view.total is None:
        # A new counter in a bucket with a default TTL is left to the handler.
        return columns.AGAIN, b""
    text = _text_of(view._replace(total=view.total or 0))
    if len(context(current)) >= ENTRIES_MAX or text is None or not _WHOLE.fullmatch(text):
        return columns.AGAIN, b""
    (amount,) = numbers(payload, "q")
    if not -(2**63) <= int(text) + amount < 2**63:
        return columns.AGAIN, b""
    timestamp = clock.mint(max(timestamp_max(current), view.cleared_at))
    if not timestamp:
        return columns.CLOCK, b""
    return columns.OK, increment(
        current,
        view.cleared_at,
        clock.actor,
        timestamp,
        amount * _UNIT,
        clock.series_earliest,
        clock.timestamp_earliest,
    )


def _score(
    batch: Batch, i: int, current: bytes, view: View, payload: bytes, clock: _Clock
) -> tuple[int, bytes]:
    """Run a SCORE, and return its status and the new version set."""
    base = bytes(8) if view.value is None else view.value.payload
    if len(context(current)) >= ENTRIES_MAX or not is_decimal(payload) or len(base) != 8:
        return columns.AGAIN, b""
    units = int(Fraction(payload.decode()) * _UNIT)
    (score,), total = struct.unpack("<d", base), view.total or 0
    if not (abs(total) < 2**50 * _UNIT and abs(score) < 2**51):
        return columns.AGAIN, b""
    timestamp = clock.mint(max(timestamp_max(current), view.cleared_at))
    if not timestamp:
        return columns.CLOCK, b""
    batch.answer(i, columns.OK, score_text(score + (total + units) / _UNIT))
    return columns.OK, increment(current, view.cleared_at, clock.actor, timestamp, units)


def _replace(
    batch: Batch, i: int, current: bytes, view: View, payload: bytes, clock: _Clock
) -> tuple[int, bytes]:
    """Run a SET, CLAIM, APPEND, DELETE or MAKE, which supersede all siblings. Returns (status, new set)."""
    deletes, gone_at_ms, ttl_ms = batch.kinds[i] == DELETE, all_gone_at(current), item(batch.ttl_ms, "q", i)
    expires_at_ms = -1 if ttl_ms < 0 else clock.now_ms + ttl_ms
    metadata = b""
    if batch.kinds[i] == APPEND and view.value is not None:
        expires_at_ms, metadata = view.value.expires_at_ms, view.value.metadata
    if deletes:
        # The tombstone may expire with the last value that it replaces: nothing is left to hide then.
        expires_at_ms = gone_at_ms or -1
    makes, kind = batch.kinds[i] == MAKE, 0
    writer = ephemeral(clock.actor) if 0 <= gone_at_ms <= expires_at_ms and not makes else clock.actor
    if len({writer, *(known for known, _ in context(current))}) > ENTRIES_MAX:
        return columns.LIMIT, b""
    timestamp = clock.mint(max(timestamp_max(current), view.cleared_at))
    if not timestamp:
        return columns.CLOCK, b""
    if clock.timestamp_earliest and batch.kinds[i] & UPDATES:
        has_kinds = any(value.kind for value in decode(current)[1])
        lower_bound = view.cleared_at if has_kinds else item(batch.flushed_at, "Q", i)
        timestamp = min(timestamp, max(timestamp_max(current) + 1, lower_bound + 1, clock.timestamp_earliest))
    flags = 0
    if deletes:
        flags, payload, batch.flags[i] = TOMBSTONE, b"", FLAG_DEAD
    elif makes:
        kind, payload = HEAD, struct.pack("<QQB", view.cleared_at, timestamp, payload[0])
    new_set = event(current, None, writer, timestamp, flags, kind, expires_at_ms, metadata, payload)
    put(batch.due, "q", i, due(new_set, current, clock.now_ms))
    return columns.OK, new_set


def _hides_more(new_set: bytes, base: bytes) -> bool:
    """Whether a write to a key has hidden elements or a counter total, which are now garbage."""
    before, after = view_of(base, 0, 0), view_of(new_set, 0, 0)
    totals = [
        value.payload for value in decode(new_set)[1] if value.kind == TOTAL and len(value.payload) == 24
    ]
    if any(int.from_bytes(total[:8], "little") <= after.cleared_at for total in totals):
        return True
    return before.kind != 0 and after.cleared_at > before.cleared_at


def _revives_collection(new_set: bytes, base: bytes) -> bool:
    """Whether a write makes a collection reappear whose elements a tombstone had hidden."""
    before, after = view_of(base, 0, 0), view_of(new_set, 0, 0)
    return not before.kind and after.kind != 0 and after.cleared_at < before.cleared_at


def _due_of(batch: Batch, i: int, new_set: bytes, base: bytes, now_ms: int) -> int:
    is_key = not item(batch.spaces, "I", i) >> 31
    if is_key and (is_typed(base) or is_typed(new_set)):
        if _revives_collection(new_set, base):
            return 0
        if _hides_more(new_set, base):
            return now_ms
    return due(new_set, base, now_ms)


def merge(batch: Batch, stored: Stored, timestamp_limit: int, now_ms: int = 0) -> tuple[int, int]:
    """Merge the payloads of a batch, which are version sets from other nodes, with the stored ones, in order.

    Operations with the status MERGED get their result in ``sets``, for the caller to store. ``flags`` marks
    the results that hold only tombstones.

    Returns:
        The greatest timestamp among the merged sets (0 for none), and the number of stored sets that were
        unreadable and so were replaced by the incoming set.
    """
    stored_sets = _stored_sets(batch, stored)
    _check_uint64(timestamp_limit, "timestamp_limit")
    incoming, links = _payloads(batch, len(stored_sets)), numbers(batch.previous, "i")
    sets: list[bytes] = []
    # For each operation, the version set that later ones on its address see; None for the stored set.
    seen: list[bytes | None] = []
    timestamp_last = unreadable = 0
    for i, received in enumerate(incoming):
        new_set = seen[links[i]] if links[i] >= 0 else None
        seen.append(new_set)
        sets.append(b"")
        batch.flags[i] = 0
        put(batch.before, "Q", i, 0)
        put(batch.after, "Q", i, 0)
        put(batch.due, "q", i, -1)
        if not received or not _is_set(received):
            batch.status[i] = INVALID
            continue
        known = max(timestamp_max(new_set or stored_sets[i] or b""), item(batch.flushed_at, "Q", i))
        if timestamp_max(received) > timestamp_limit and (
            known <= timestamp_limit or timestamp_max(received) - known > _AHEAD_STEP
        ):
            batch.status[i] = CLOCK
            continue
        unreadable += new_set is None and stored_sets[i] is None
        base = new_set or stored_sets[i] or b""
        try:
            result = merged_set(base, received)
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
        timestamp_last = max(timestamp_last, timestamp_max(received))
    batch._keep_sets(sets)
    return timestamp_last, unreadable


def describe(batch: Batch, met: list[bytes], now_ms: int) -> None:
    """Fill ``before``, ``after``, ``due`` and ``flags`` of a batch of finished sets (``Batch.of_sets``).

    Args:
        met: For each operation, the stored set that it replaces.
    Raises:
        CorruptRecord: A version set is malformed.
    """
    if len(met) != batch.count:
        raise ValueError(f"got {len(met)} version sets for {batch.count} operations")
    for i, base in enumerate(met):
        digest, new_set = batch.digest(i), batch.set(i)
        struct.pack_into("Q", batch.before, 8 * i, fingerprint(digest, base))
        struct.pack_into("Q", batch.after, 8 * i, fingerprint(digest, new_set))
        struct.pack_into("q", batch.due, 8 * i, _due_of(batch, i, new_set, base, now_ms))
        batch.flags[i] = FLAG_DEAD if is_dead(new_set) else 0


def look(batch: Batch, stored: Stored) -> None:
    """Record the fingerprints of the stored version sets, for reads that are answered later.

    An operation whose set is unreadable gets the place HERE_BLIND.
    """
    for i, stored_set in enumerate(_stored_sets(batch, stored)):
        is_local = batch.routing[i] == HERE
        stored_print = fingerprint(batch.digest(i), stored_set) if is_local and stored_set is not None else 0
        put(batch.before, "Q", i, stored_print)
        put(batch.after, "Q", i, stored_print)
        if is_local and stored_set is None:
            batch.routing[i] = HERE_BLIND


def compare_batch(
    count: int,
    digests: Buffer,
    fingerprints: Buffer,
    stored_status: Buffer,
    stored: Buffer,
    stored_offsets: Buffer,
) -> Compared:
    """Answer a read: compare the coordinator's fingerprints (uint64 each) with the stored version sets.

    Raises:
        ValueError: As ``versions.fingerprints``.
    """
    if count < 0:
        raise ValueError("count must not be negative")
    keys, remote_prints = bytes(digests), numbers(fingerprints, "Q")
    if len(keys) < 16 * count or len(remote_prints) < count:
        raise ValueError(f"expected {count} digests and fingerprints, but the buffers hold fewer")
    status, sets, offsets = bytearray(), bytearray(), [0]
    for i, stored_set in enumerate(_sets_of(count, stored_status, stored, stored_offsets)):
        if stored_set is None:
            status.append(UNREADABLE)
        elif fingerprint(keys[16 * i : 16 * i + 16], stored_set) == remote_prints[i]:
            status.append(SAME)
        else:
            status.append(DIFFERENT)
            sets += stored_set
        offsets.append(len(sets))
    return Compared(status, sets, column_of("q", offsets))
