# Native version sets, which work directly on the encoded bytes. The functions and the encoding are documented
# in sadik/kernels/reference/versions.py.
#
# Every operation first computes the size of its result, and then writes it once. An operation that changes
# nothing returns the bytes object that it was given.
#
# This file is over 600 lines, because the interface has many functions, and each checks its own buffers and
# arguments. The shared logic is in version_set.pxd (encoding) and version_walk.pxd (algorithms).

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_FromStringAndSize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.number cimport PyNumber_Index
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memmove, memset

from buffers cimport PyBuffer_Release, acquire
from version_set cimport (
    is_typed,
    COUNT_LIMIT,
    ENTRY_BYTES,
    FAULT_ENTRY,
    FAULT_HEADER,
    FAULT_LENGTH,
    FAULT_NONE,
    FAULT_VALUE_FIELD,
    FAULT_VALUE_ORDER,
    FAULT_VALUE_UNSEEN,
    FLAG_TOMBSTONE,
    HEAD_BYTES,
    HEADER_BYTES,
    ephemeral_of,
    LIMIT_ENTRIES,
    LIMIT_SIBLINGS,
    Set,
    actor_of,
    body_bytes,
    expires_of,
    flags_of,
    metadata_bytes,
    open_checked,
    payload_bytes,
    timestamp_of,
    store64,
    write_head,
    write_header,
)
from version_value cimport make_value
from version_walk cimport (
    Walk,
    all_gone_at as gone_at,
    due_after,
    first_expiry,
    fingerprint_of,
    greatest_timestamp,
    has_types,
    is_below,
    is_live,
    mark_uncovered,
    newest_head,
    unite,
    walk_values,
)

from collections import namedtuple
from collections.abc import Sequence

from sadik.errors import CorruptRecord, InvalidRequest, LimitReached

Entries = Sequence[tuple[int, int]]

TOMBSTONE = FLAG_TOMBSTONE
SIBLINGS_MAX = LIMIT_SIBLINGS
ENTRIES_MAX = LIMIT_ENTRIES
COUNT_MAX = COUNT_LIMIT

FAULTS = {
    FAULT_HEADER: "unknown header format",
    FAULT_LENGTH: "length does not match the header",
    FAULT_ENTRY: "entries are not in order",
    FAULT_VALUE_ORDER: "values are not in order",
    FAULT_VALUE_UNSEEN: "value not covered by the version vector",
    FAULT_VALUE_FIELD: "value with invalid fields",
}

Value = namedtuple("Value", "actor stamp flags kind expires_at_ms metadata payload", module=__name__)


cdef inline int open_set(const Py_buffer* view, Set* out) except -1:
    cdef int fault = open_checked(<const uint8_t*>view.buf, view.len, out)
    if fault != FAULT_NONE:
        raise CorruptRecord(f"invalid version set: {FAULTS[fault]}")
    return 0


cdef uint64_t as_uint64(object number, str name) except? 0:
    try:
        return <uint64_t>(number if type(number) is int else PyNumber_Index(number))
    except OverflowError:
        raise InvalidRequest(f"{name} must be 0 to 2**64 - 1") from None


cdef int64_t as_time(object number, str name) except? 0:
    cdef int64_t time_ms
    try:
        time_ms = <int64_t>PyNumber_Index(number)
    except OverflowError:
        raise InvalidRequest(f"{name} must fit in 63 bits") from None
    if time_ms < -1:
        raise InvalidRequest(f"invalid {name} {time_ms}: expected -1 or a Unix time in milliseconds")
    return time_ms


cdef int as_byte(object number, int largest, str name) except -1:
    cdef object value = PyNumber_Index(number)
    if not 0 <= value <= largest:
        raise InvalidRequest(f"{name} must be 0 to {largest}")
    return value


cdef object same_bytes(object data, const Py_buffer* view):
    """The input as bytes. It is copied only if the caller's object is mutable."""
    if type(data) is bytes:
        return data
    return PyBytes_FromStringAndSize(<const char*>view.buf, view.len)


# ---- building ------------------------------------------------------------------------------------------------------

cdef enum:
    STACK_BYTES = 512

cdef struct NewValue:
    uint64_t actor
    uint64_t timestamp
    int64_t expires_at_ms
    int flags
    int kind
    Py_buffer metadata
    Py_buffer payload


cdef uint8_t* entries_from(object covers, Py_ssize_t* count) except NULL:
    """Packed entries of a Python sequence, sorted and checked; free them with PyMem_Free."""
    cdef list pairs = list(covers)
    cdef Py_ssize_t i
    cdef uint64_t actor, timestamp, last = 0
    # One spare entry, so that a caller may insert the dot of a new value; at least one byte, so never NULL.
    cdef uint8_t* packed = <uint8_t*>PyMem_Malloc((len(pairs) + 1) * ENTRY_BYTES)
    if packed == NULL:
        raise MemoryError
    try:
        for i in range(len(pairs)):
            first, second = pairs[i]
            actor = as_uint64(first, "an actor")
            timestamp = as_uint64(second, "a timestamp")
            if (i and actor <= last) or timestamp == 0:
                raise InvalidRequest(
                    "invalid version vector: unsorted or duplicate actors, or a zero timestamp"
                )
            last = actor
            store64(packed + i * ENTRY_BYTES, actor)
            store64(packed + i * ENTRY_BYTES + 8, timestamp)
    except BaseException:
        PyMem_Free(packed)
        raise
    count[0] = len(pairs)
    return packed


cdef bytes assemble(
    const uint8_t* entries, Py_ssize_t entry_count, Set* source, const uint8_t* keep, NewValue* new
):
    """Encode a set of these entries, the values of `source` marked in `keep`, and `new` unless NULL."""
    cdef Py_ssize_t i, kept = 0, total = 0
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* body = source.bodies
    cdef uint8_t* out_head
    cdef uint8_t* out_body
    cdef bytes result
    cdef bint pending = new != NULL
    for i in range(source.value_count):
        if keep[i]:
            kept += 1
            total += body_bytes(head + i * HEAD_BYTES)
    if new != NULL:
        kept += 1
        total += new.metadata.len + new.payload.len
    if entry_count == 0:
        return b""
    if entry_count > COUNT_LIMIT or kept > COUNT_LIMIT:
        raise LimitReached(f"version set too large: more than {COUNT_LIMIT} entries or values")
    total += HEADER_BYTES + entry_count * ENTRY_BYTES + kept * HEAD_BYTES
    result = PyBytes_FromStringAndSize(NULL, total)
    out_head = <uint8_t*>PyBytes_AS_STRING(result)
    write_header(out_head, entry_count, kept)
    out_head += HEADER_BYTES
    memcpy(out_head, entries, entry_count * ENTRY_BYTES)
    out_head += entry_count * ENTRY_BYTES
    out_body = out_head + kept * HEAD_BYTES
    for i in range(source.value_count + 1):
        # The new timestamp is the greatest, so the new value goes after the last one of its actor.
        if pending and (i == source.value_count or actor_of(head) > new.actor):
            pending = False
            write_head(
                out_head, new.actor, new.timestamp, new.expires_at_ms, new.payload.len, new.metadata.len,
                new.flags, new.kind
            )
            out_head += HEAD_BYTES
            memcpy(out_body, new.metadata.buf, new.metadata.len)
            out_body += new.metadata.len
            memcpy(out_body, new.payload.buf, new.payload.len)
            out_body += new.payload.len
        if i == source.value_count:
            break
        if keep[i]:
            memcpy(out_head, head, HEAD_BYTES)
            out_head += HEAD_BYTES
            memcpy(out_body, body, body_bytes(head))
            out_body += body_bytes(head)
        body += body_bytes(head)
        head += HEAD_BYTES
    return result


cdef uint8_t* marks_for(Set* source) except NULL:
    cdef uint8_t* marks = <uint8_t*>PyMem_Malloc(source.value_count + 1)
    if marks == NULL:
        raise MemoryError
    memset(marks, 0, source.value_count + 1)
    return marks


# ---- Python's view -------------------------------------------------------------------------------------------------

cdef inline object value_at(const uint8_t* head, const uint8_t* body):
    return make_value(Value, head, body)


cdef list entries_list(Set* source):
    cdef Py_ssize_t i
    return [
        (actor_of(source.entries + i * ENTRY_BYTES), timestamp_of(source.entries + i * ENTRY_BYTES))
        for i in range(source.entry_count)
    ]


def encode(entries, values):
    cdef Py_ssize_t entry_count = 0, i
    cdef Py_ssize_t value_count = len(values)
    cdef uint8_t head[HEAD_BYTES]
    cdef uint8_t header[HEADER_BYTES]
    cdef uint8_t* packed = entries_from(entries, &entry_count)
    cdef list heads = [], bodies = []
    cdef bytes result, metadata, payload
    cdef Set checked
    cdef int fault
    try:
        if entry_count > COUNT_LIMIT or value_count > COUNT_LIMIT:
            raise InvalidRequest(f"version set too large: more than {COUNT_LIMIT} entries or values")
        packed_entries = PyBytes_FromStringAndSize(<const char*>packed, entry_count * ENTRY_BYTES)
    finally:
        PyMem_Free(packed)
    if entry_count == 0 and value_count == 0:
        return b""
    for item in values:
        actor, timestamp, flags, kind, expires_at_ms, extra, content = item
        metadata = bytes(extra)
        payload = bytes(content)
        check_sizes(len(metadata), len(payload))
        write_head(
            head, as_uint64(actor, "an actor"), as_uint64(timestamp, "a timestamp"),
            as_time(expires_at_ms, "expires_at_ms"),
            len(payload), len(metadata), as_byte(flags, FLAG_TOMBSTONE, "flags"), as_byte(kind, 255, "kind"),
        )
        heads.append(PyBytes_FromStringAndSize(<const char*>head, HEAD_BYTES))
        bodies.append(metadata)
        bodies.append(payload)
    write_header(header, entry_count, value_count)
    result = b"".join([PyBytes_FromStringAndSize(<const char*>header, HEADER_BYTES), packed_entries, *heads, *bodies])
    fault = open_checked(<const uint8_t*>PyBytes_AS_STRING(result), len(result), &checked)
    if fault != FAULT_NONE:
        raise InvalidRequest(f"invalid version set: {FAULTS[fault]}")
    return result


cdef int check_sizes(Py_ssize_t metadata_length, Py_ssize_t payload_length) except -1:
    if metadata_length > 0xFFFF:
        raise InvalidRequest("metadata is longer than 65535 bytes")
    if payload_length > 0xFFFFFFFF:
        raise InvalidRequest("a payload is longer than 2**32 - 1 bytes")
    return 0


def decode(data):
    cdef Py_buffer view
    cdef Set source
    cdef Py_ssize_t i
    cdef const uint8_t* body
    cdef list values = []
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        body = source.bodies
        for i in range(source.value_count):
            values.append(value_at(source.heads + i * HEAD_BYTES, body))
            body += body_bytes(source.heads + i * HEAD_BYTES)
        return entries_list(&source), values
    finally:
        PyBuffer_Release(&view)


def validate(data):
    cdef Py_buffer view
    cdef Set source
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
    finally:
        PyBuffer_Release(&view)


def context(data):
    cdef Py_buffer view
    cdef Set source
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        return entries_list(&source)
    finally:
        PyBuffer_Release(&view)


cpdef uint64_t timestamp_max(data) except? 0:
    cdef Py_buffer view
    cdef Set source
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        return greatest_timestamp(source.entries, source.entry_count)
    finally:
        PyBuffer_Release(&view)


def siblings(data, visible_after, now_ms):
    cdef uint64_t above = as_uint64(visible_after, "visible_after")
    cdef int64_t now = as_time(now_ms, "now_ms")
    cdef Py_buffer view
    cdef Set source
    cdef Py_ssize_t i
    cdef const uint8_t* head
    cdef const uint8_t* body
    cdef list live = []
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        head = source.heads
        body = source.bodies
        for i in range(source.value_count):
            if timestamp_of(head) > above and is_live(head, now) and not is_typed(head):
                live.append(value_at(head, body))
            body += body_bytes(head)
            head += HEAD_BYTES
    finally:
        PyBuffer_Release(&view)
    if len(live) > 1:
        live.sort(key=lambda value: (value.stamp, value.actor), reverse=True)
    return live


def newest(data, visible_after, now_ms):
    cdef uint64_t above = as_uint64(visible_after, "visible_after")
    cdef int64_t now = as_time(now_ms, "now_ms")
    cdef Py_buffer view
    cdef Set source
    cdef Py_ssize_t body_start = 0
    cdef const uint8_t* head
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        head = newest_head(&source, above, &body_start)
        if head == NULL or not is_live(head, now):
            return None
        return value_at(head, source.bodies + body_start)
    finally:
        PyBuffer_Release(&view)


cpdef ephemeral(actor):
    return ephemeral_of(as_uint64(actor, "actor"))


cpdef int64_t all_gone_at(data) except? -2:
    cdef Py_buffer view
    cdef Set source
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        return gone_at(&source)
    finally:
        PyBuffer_Release(&view)


cpdef int64_t next_expiry(data, int64_t after_ms) except? -2:
    cdef Py_buffer view
    cdef Set source
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        return first_expiry(&source, after_ms)
    finally:
        PyBuffer_Release(&view)


def is_lasting_value(data, visible_after):
    cdef Py_buffer view
    cdef Set source
    cdef uint64_t hidden = as_uint64(visible_after, "visible_after")
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        return (
            source.entry_count == 1 and source.value_count == 1 and not flags_of(source.heads) & FLAG_TOMBSTONE
            and not is_typed(source.heads)
            and expires_of(source.heads) < 0 and timestamp_of(source.heads) > hidden
        )
    finally:
        PyBuffer_Release(&view)


def due(left, met, int64_t now_ms):
    cdef Py_buffer left_view, met_view
    cdef Set left_set, met_set
    acquire(left, &left_view, 0, "left")
    try:
        acquire(met, &met_view, 0, "met")
        try:
            open_set(&left_view, &left_set)
            open_set(&met_view, &met_set)
            return due_after(first_expiry(&left_set, -1), &met_set, now_ms)
        finally:
            PyBuffer_Release(&met_view)
    finally:
        PyBuffer_Release(&left_view)


def is_dead(data):
    cdef Py_buffer view
    cdef Set source
    cdef Py_ssize_t i
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        for i in range(source.value_count):
            if not flags_of(source.heads + i * HEAD_BYTES) & FLAG_TOMBSTONE:
                return False
        return True
    finally:
        PyBuffer_Release(&view)


cpdef uint64_t fingerprint(digest, data) except? 0:
    cdef Py_buffer name, view
    cdef Set source
    acquire(digest, &name, 16, "digest")
    try:
        acquire(data, &view, 0, "data")
        try:
            open_set(&view, &source)
            return fingerprint_of(<const uint8_t*>name.buf, &source)
        finally:
            PyBuffer_Release(&view)
    finally:
        PyBuffer_Release(&name)


def hidden_elements(digests, name_lengths, set_lengths, bytes names not None, bytes sets not None, bytes key not None,
                    uint64_t cleared_at):
    cdef bytes packed_digests = bytes(digests), name_sizes = bytes(name_lengths)
    cdef bytes set_sizes = bytes(set_lengths)
    cdef Py_ssize_t i, name_at = 0, set_at = 0, count = len(packed_digests) // 16
    cdef uint32_t name_bytes, set_bytes
    cdef const uint8_t* digest
    cdef Set source
    cdef list found = []
    cdef bytearray prints = bytearray(8 * count)
    if len(name_sizes) != 4 * count or len(set_sizes) != 4 * count:
        raise ValueError("length arrays do not match the number of records")
    for i in range(count):
        memcpy(&name_bytes, PyBytes_AS_STRING(name_sizes) + 4 * i, 4)
        memcpy(&set_bytes, PyBytes_AS_STRING(set_sizes) + 4 * i, 4)
        if <Py_ssize_t>name_bytes > len(names) - name_at or <Py_ssize_t>set_bytes > len(sets) - set_at:
            raise ValueError("declared record lengths exceed the buffer size")
        if set_bytes and <Py_ssize_t>name_bytes > len(key) \
                and memcmp(PyBytes_AS_STRING(names) + name_at, PyBytes_AS_STRING(key), len(key)) == 0:
            if open_checked(<const uint8_t*>PyBytes_AS_STRING(sets) + set_at, set_bytes, &source) != FAULT_NONE:
                raise CorruptRecord(f"record {i} is not a version set")
            if greatest_timestamp(source.entries, source.entry_count) <= cleared_at:
                digest = <const uint8_t*>PyBytes_AS_STRING(packed_digests) + 16 * i
                store64(<uint8_t*>PyByteArray_AS_STRING(prints) + 8 * len(found), fingerprint_of(digest, &source))
                found.append(PyBytes_FromStringAndSize(<const char*>digest, 16))
        name_at += name_bytes
        set_at += set_bytes
    return found, PyBytes_FromStringAndSize(PyByteArray_AS_STRING(prints), 8 * len(found))


def fingerprints(Py_ssize_t count, digests, data, offsets):
    cdef Py_buffer names, sets, offsets_view
    cdef const int64_t* at
    cdef Py_ssize_t i
    cdef Set source
    cdef bytearray prints
    if count < 0:
        raise ValueError("count must not be negative")
    acquire(digests, &names, 16 * count, "digests")
    try:
        acquire(data, &sets, 0, "data")
        try:
            acquire(offsets, &offsets_view, 8 * (count + 1), "offsets")
            try:
                at = <const int64_t*>offsets_view.buf
                prints = PyByteArray_FromStringAndSize(NULL, 8 * count)
                for i in range(count):
                    if at[i] < 0 or at[i + 1] < at[i] or at[i + 1] > sets.len:
                        raise ValueError("offsets are unsorted or out of bounds")
                    if open_checked(<const uint8_t*>sets.buf + at[i], at[i + 1] - at[i], &source) != FAULT_NONE:
                        raise CorruptRecord(f"record {i} is not a version set")
                    store64(
                        <uint8_t*>PyByteArray_AS_STRING(prints) + 8 * i,
                        fingerprint_of(<const uint8_t*>names.buf + 16 * i, &source),
                    )
                return prints
            finally:
                PyBuffer_Release(&offsets_view)
        finally:
            PyBuffer_Release(&sets)
    finally:
        PyBuffer_Release(&names)


# ---- changes -------------------------------------------------------------------------------------------------------

def event(
    current, covers, actor, timestamp, flags=0, kind=0, expires_at_ms=-1, metadata=b"", payload=b""
):
    cdef NewValue new
    cdef Py_buffer view
    cdef int acquired = 0
    new.actor = as_uint64(actor, "actor")
    new.timestamp = as_uint64(timestamp, "timestamp")
    new.expires_at_ms = as_time(expires_at_ms, "expires_at_ms")
    new.flags = as_byte(flags, FLAG_TOMBSTONE, "flags")
    new.kind = as_byte(kind, 255, "kind")
    try:
        acquire(current, &view, 0, "current")
        acquired = 1
        acquire(metadata, &new.metadata, 0, "metadata")
        acquired = 2
        acquire(payload, &new.payload, 0, "payload")
        acquired = 3
        return event_on(&view, covers, &new)
    finally:
        if acquired > 2:
            PyBuffer_Release(&new.payload)
        if acquired > 1:
            PyBuffer_Release(&new.metadata)
        if acquired > 0:
            PyBuffer_Release(&view)


cpdef bytes replace(
    bytes current, uint64_t actor, uint64_t timestamp, int flags, int kind, expires_at_ms, metadata, payload
):
    cdef NewValue new
    cdef Py_buffer view
    if not (type(metadata) is bytes and type(payload) is bytes and 0 <= flags <= FLAG_TOMBSTONE and 0 <= kind <= 255):
        return event(current, None, actor, timestamp, flags, kind, expires_at_ms, metadata, payload)
    new.actor, new.timestamp, new.flags, new.kind = actor, timestamp, flags, kind
    new.expires_at_ms = as_time(expires_at_ms, "expires_at_ms")
    view.len, view.buf = len(current), PyBytes_AS_STRING(current)
    new.metadata.len, new.metadata.buf = len(<bytes>metadata), PyBytes_AS_STRING(metadata)
    new.payload.len, new.payload.buf = len(<bytes>payload), PyBytes_AS_STRING(payload)
    return event_on(&view, None, &new)


cdef Py_ssize_t drop_oldest(uint8_t* entries, Py_ssize_t count, Set* source, uint64_t writer) except -1:
    """Drop the oldest entries until LIMIT_ENTRIES are left; returns the number of entries.

    The entry of `writer` always stays. So does each entry with a value, even if this write replaces the value.
    """
    cdef uint64_t newest[LIMIT_ENTRIES]
    cdef uint64_t actor, timestamp
    cdef Py_ssize_t i, at, free_slots = LIMIT_ENTRIES, filled = 0, ties = 0, cursor = 0, left = 0
    cdef uint8_t* valued = <uint8_t*>PyMem_Malloc(count)
    if valued == NULL:
        raise MemoryError
    for i in range(count):
        actor = actor_of(entries + i * ENTRY_BYTES)
        valued[i] = actor == writer
        while cursor < source.value_count and actor_of(source.heads + cursor * HEAD_BYTES) <= actor:
            if actor_of(source.heads + cursor * HEAD_BYTES) == actor:
                valued[i] = True
            cursor += 1
        free_slots -= valued[i]
    free_slots = max(free_slots, 0)
    # Collect the timestamps of the `free_slots` newest entries without values, greatest first.
    for i in range(count):
        timestamp = timestamp_of(entries + i * ENTRY_BYTES)
        if valued[i] or free_slots == 0 or (filled == free_slots and timestamp <= newest[free_slots - 1]):
            continue
        at = min(filled, free_slots - 1)
        filled = at + 1
        while at and newest[at - 1] < timestamp:
            newest[at] = newest[at - 1]
            at -= 1
        newest[at] = timestamp
    for i in range(filled):
        ties += newest[i] == newest[filled - 1]
    for i in range(count):
        timestamp = timestamp_of(entries + i * ENTRY_BYTES)
        if not valued[i]:
            if not filled or timestamp < newest[filled - 1] or (timestamp == newest[filled - 1] and not ties):
                continue
            ties -= timestamp == newest[filled - 1]
        memmove(entries + left * ENTRY_BYTES, entries + i * ENTRY_BYTES, ENTRY_BYTES)
        left += 1
    PyMem_Free(valued)
    return left


cdef bytes event_on(const Py_buffer* view, object covers, NewValue* new):
    cdef Set source
    cdef Py_ssize_t cover_count = 0, entry_count, kept = 0, entries_bytes
    cdef uint8_t on_stack[STACK_BYTES]
    cdef uint8_t* packed = NULL
    cdef uint8_t* united = on_stack
    cdef uint8_t* entries
    cdef uint8_t* keep
    cdef uint8_t dot[ENTRY_BYTES]
    check_sizes(new.metadata.len, new.payload.len)
    if new.flags and new.payload.len:
        raise InvalidRequest("a tombstone must not have a payload")
    open_set(view, &source)
    try:
        if covers is not None:
            packed = entries_from(covers, &cover_count)
        if (
            new.timestamp <= greatest_timestamp(source.entries, source.entry_count)
            or new.timestamp <= greatest_timestamp(packed, cover_count)
        ):
            raise InvalidRequest("stale write timestamp: not newer than the version set and context")
        entries_bytes = (source.entry_count + cover_count + 1) * ENTRY_BYTES
        if 2 * entries_bytes + source.value_count > STACK_BYTES:
            united = <uint8_t*>PyMem_Malloc(2 * entries_bytes + source.value_count)
            if united == NULL:
                raise MemoryError
        entries, keep = united + entries_bytes, united + 2 * entries_bytes
        memset(keep, 0, source.value_count)
        if covers is not None:
            kept = mark_uncovered(&source, packed, cover_count, keep)
        store64(dot, new.actor)
        store64(dot + 8, new.timestamp)
        entry_count = unite(source.entries, source.entry_count, packed, cover_count, united)
        entry_count = unite(united, entry_count, dot, 1, entries)
        if kept + 1 > LIMIT_SIBLINGS:
            raise LimitReached(f"the write would leave more than {LIMIT_SIBLINGS} siblings")
        if entry_count > LIMIT_ENTRIES:
            entry_count = drop_oldest(entries, entry_count, &source, new.actor)
        return assemble(entries, entry_count, &source, keep, new)
    finally:
        PyMem_Free(packed)
        if united != on_stack:
            PyMem_Free(united)


def discard(data, covers):
    cdef Py_buffer view
    cdef Set source
    cdef Py_ssize_t cover_count = 0, entry_count
    cdef uint8_t* packed = NULL
    cdef uint8_t* entries = NULL
    cdef uint8_t* keep = NULL
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        packed = entries_from(covers, &cover_count)
        keep = marks_for(&source)
        mark_uncovered(&source, packed, cover_count, keep)
        entries = <uint8_t*>PyMem_Malloc((source.entry_count + cover_count + 1) * ENTRY_BYTES)
        if entries == NULL:
            raise MemoryError
        entry_count = unite(source.entries, source.entry_count, packed, cover_count, entries)
        return assemble(entries, entry_count, &source, keep, NULL)
    finally:
        PyMem_Free(packed)
        PyMem_Free(entries)
        PyMem_Free(keep)
        PyBuffer_Release(&view)


def keep_newest(data):
    cdef Py_buffer view
    cdef Set source
    cdef Py_ssize_t body_start = 0
    cdef const uint8_t* head
    cdef uint8_t* keep = NULL
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        if source.value_count < 2 or has_types(&source):
            return same_bytes(data, &view)
        keep = marks_for(&source)
        head = newest_head(&source, 0, &body_start)
        keep[(<size_t>head - <size_t>source.heads) // HEAD_BYTES] = 1
        return assemble(source.entries, source.entry_count, &source, keep, NULL)
    finally:
        PyMem_Free(keep)
        PyBuffer_Release(&view)


cdef bytes pruned(object data, object horizon, bint keep_tombstones):
    """Drop tombstones older than `horizon`, unless `keep_tombstones` is set.

    Entries without a value are dropped, too, if the whole set is older than `horizon`.
    """
    cdef uint64_t oldest = as_uint64(horizon, "horizon")
    cdef Py_buffer view
    cdef Set source
    cdef Py_ssize_t i, cursor = 0, kept = 0, entry_count = 0
    cdef const uint8_t* head
    cdef const uint8_t* entry
    cdef uint8_t* entries = NULL
    cdef uint8_t* keep = NULL
    cdef bint valued, is_past
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        # The whole set must be old, because an old entry may have lost its value to the newest write.
        is_past = greatest_timestamp(source.entries, source.entry_count) < oldest
        if keep_tombstones and not is_past:
            return same_bytes(data, &view)
        keep = marks_for(&source)
        entries = <uint8_t*>PyMem_Malloc((source.entry_count + 1) * ENTRY_BYTES)
        if entries == NULL:
            raise MemoryError
        for i in range(source.entry_count):
            entry = source.entries + i * ENTRY_BYTES
            valued = False
            while cursor < source.value_count:
                head = source.heads + cursor * HEAD_BYTES
                if actor_of(head) != actor_of(entry):
                    break
                keep[cursor] = (
                    keep_tombstones or not flags_of(head) & FLAG_TOMBSTONE or timestamp_of(head) >= oldest
                )
                if keep[cursor]:
                    valued = True
                    kept += 1
                cursor += 1
            if valued or not is_past:
                memcpy(entries + entry_count * ENTRY_BYTES, entry, ENTRY_BYTES)
                entry_count += 1
        if entry_count == source.entry_count and kept == source.value_count:
            return same_bytes(data, &view)
        return assemble(entries, entry_count, &source, keep, NULL)
    finally:
        PyMem_Free(entries)
        PyMem_Free(keep)
        PyBuffer_Release(&view)


def prune(data, horizon):
    return pruned(data, horizon, False)


cpdef bytes forget(data, horizon):
    return pruned(data, horizon, True)


# ---- merge ---------------------------------------------------------------------------------------------------------

cdef bytes join(Set* left, Set* right, Walk* walk):
    """Encode the merged set. `walk` must hold the result of a counting pass of `walk_values`."""
    cdef Py_ssize_t entry_count = unite(left.entries, left.entry_count, right.entries, right.entry_count, NULL)
    cdef Walk again
    cdef bytes result
    cdef uint8_t* out
    if entry_count > COUNT_LIMIT or walk.value_count > COUNT_LIMIT:
        raise LimitReached(f"version set too large: more than {COUNT_LIMIT} entries or values")
    result = PyBytes_FromStringAndSize(
        NULL, HEADER_BYTES + entry_count * ENTRY_BYTES + walk.value_count * HEAD_BYTES + walk.body_total
    )
    out = <uint8_t*>PyBytes_AS_STRING(result)
    write_header(out, entry_count, walk.value_count)
    out += HEADER_BYTES
    unite(left.entries, left.entry_count, right.entries, right.entry_count, out)
    out += entry_count * ENTRY_BYTES
    memset(&again, 0, sizeof(Walk))
    walk_values(left, right, &again, out, out + walk.value_count * HEAD_BYTES)
    return result


def merge(left, right):
    cdef Py_buffer left_view, right_view
    cdef Set left_set, right_set
    cdef Walk walk
    acquire(left, &left_view, 0, "left")
    try:
        acquire(right, &right_view, 0, "right")
        try:
            open_set(&left_view, &left_set)
            # Identical replicas are by far the most common case, and need only a memcmp.
            if left_view.len == right_view.len and memcmp(left_view.buf, right_view.buf, left_view.len) == 0:
                return same_bytes(left, &left_view)
            open_set(&right_view, &right_set)
            memset(&walk, 0, sizeof(Walk))
            walk_values(&left_set, &right_set, &walk, NULL, NULL)
            if not walk.left_differs and is_below(&right_set, &left_set):
                return same_bytes(left, &left_view)
            if not walk.right_differs and is_below(&left_set, &right_set):
                return same_bytes(right, &right_view)
            return join(&left_set, &right_set, &walk)
        finally:
            PyBuffer_Release(&right_view)
    finally:
        PyBuffer_Release(&left_view)
