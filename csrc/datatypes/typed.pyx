# The Python interface to counters and collection heads in version sets. It is documented in
# sadik/kernels/reference/typed.py, and the rules are implemented in type_view.pxd.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.long cimport PyLong_AsLongLongAndOverflow
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcpy

from buffers cimport PyBuffer_Release, acquire
from type_view cimport (
    HEAD_PAYLOAD, KIND_EXPIRED, FOLD as FOLD_ACTOR, View as SetView, increment_bytes_max, int128, is_head,
    is_total, put_increment, series_name, since_of, view_set,
    may_expire_fields as set_may_expire_fields,
)
from version_set cimport (
    ENTRY_BYTES, FAULT_NONE, HEAD_BYTES, KIND_HEAD, KIND_TOTAL, Set, actor_of, body_bytes, ephemeral_of, load64,
    metadata_bytes, open_checked, timestamp_of, store64,
)
from version_value cimport make_value, new_named, number_of, put_field
from version_walk cimport greatest_timestamp, has_types, seen_by

from collections import namedtuple

from sadik.errors import CorruptRecord, InvalidRequest

EXPIRED, TOTAL, HEAD, FOLD = KIND_EXPIRED, KIND_TOTAL, KIND_HEAD, FOLD_ACTOR

Value = namedtuple("Value", "actor stamp flags kind expires_at_ms metadata payload", module=__name__)
View = namedtuple("View", "kind expires_at_ms cleared_at value total", module=__name__)
cdef object VALUE = Value, VIEW = View


cdef int open_set(const Py_buffer* view, Set* out) except -1:
    if open_checked(<const uint8_t*>view.buf, view.len, out) != FAULT_NONE:
        raise CorruptRecord("invalid version set")
    return 0


def is_typed(data):
    cdef Py_buffer view
    cdef Set source
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        return has_types(&source)
    finally:
        PyBuffer_Release(&view)


def look(data, uint64_t visible_after, int64_t now_ms, bint element=False):
    cdef Py_buffer view
    cdef Set source
    cdef SetView found
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        view_set(&source, visible_after, now_ms, element, &found)
        named = new_named(VIEW, 5)
        put_field(named, 0, found.kind)
        put_field(named, 1, found.expires)
        put_field(named, 2, found.cleared_at)
        put_field(
            named, 3, None if found.value == NULL else make_value(VALUE, found.value, source.bodies + found.body_start)
        )
        put_field(named, 4, number_of(found.total) if found.counts else None)
        return named
    finally:
        PyBuffer_Release(&view)


cpdef (int, int64_t, uint64_t, Py_ssize_t, Py_ssize_t, Py_ssize_t, bint) glance(
    bytes data, uint64_t visible_after, int64_t now_ms, bint element
) except *:
    cdef Py_buffer view
    cdef Set source
    cdef SetView found
    cdef Py_ssize_t start = 0, middle = 0, stop = 0
    view.len, view.buf = len(data), PyBytes_AS_STRING(data)
    open_set(&view, &source)
    view_set(&source, visible_after, now_ms, element, &found)
    if found.value != NULL:
        start = source.bodies - source.base + found.body_start
        middle, stop = start + metadata_bytes(found.value), start + body_bytes(found.value)
    return found.kind, found.expires, found.cleared_at, start, middle, stop, found.counts


cpdef bytes head_payload(uint64_t visible_after, uint64_t created, unsigned char kind):
    cdef uint8_t payload[HEAD_PAYLOAD]
    store64(payload, visible_after)
    store64(payload + 8, created)
    payload[16] = kind
    return PyBytes_FromStringAndSize(<const char*>payload, HEAD_PAYLOAD)


cpdef uint64_t created(bytes data, int kind) except? 0:
    cdef Py_buffer view
    cdef Set source
    cdef Py_ssize_t i
    cdef uint64_t latest = 0
    view.len, view.buf = len(data), PyBytes_AS_STRING(data)
    open_set(&view, &source)
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* body = source.bodies
    for i in range(source.value_count):
        if is_head(head) and body[metadata_bytes(head) + 16] == kind:
            latest = max(latest, load64(body + metadata_bytes(head) + 8))
        body += body_bytes(head)
        head += HEAD_BYTES
    return latest


cpdef bint may_expire_fields(bytes data) except -1:
    cdef Py_buffer view
    cdef Set source
    view.len, view.buf = len(data), PyBytes_AS_STRING(data)
    open_set(&view, &source)
    return set_may_expire_fields(&source)


cpdef bytes increment(
    data, uint64_t cleared_at, uint64_t actor, uint64_t timestamp, delta, uint64_t earliest=0,
    uint64_t dot_earliest=0
):
    cdef Py_buffer view
    cdef Set source
    cdef int128 units
    cdef bytes result
    cdef Py_ssize_t length
    cdef int is_large = 0
    units = PyLong_AsLongLongAndOverflow(delta, &is_large)
    if is_large:
        result = delta.to_bytes(16, "little", signed=True)
        memcpy(&units, PyBytes_AS_STRING(result), 16)
    acquire(data, &view, 0, "data")
    try:
        open_set(&view, &source)
        if timestamp <= greatest_timestamp(source.entries, source.entry_count) or timestamp <= cleared_at:
            raise InvalidRequest("stale increment timestamp: not newer than the version set")
        result = PyBytes_FromStringAndSize(NULL, increment_bytes_max(view.len))
        length = put_increment(
            <uint8_t*>PyBytes_AS_STRING(result), &source, cleared_at, actor, &timestamp, units, earliest,
            dot_earliest
        )
        return PyBytes_AS_STRING(result)[:length]
    finally:
        PyBuffer_Release(&view)


cdef bint is_series_of(uint64_t actor, uint64_t name, const Set* source) noexcept nogil:
    """Whether a set has a total under the id `name` that belongs to a series of this actor."""
    cdef Py_ssize_t i, offset = 0
    cdef const uint8_t* head = source.heads
    for i in range(source.value_count):
        if (
            actor_of(head) == name
            and is_total(head)
            and series_name(actor, since_of(head, source.bodies + offset)) == name
        ):
            return True
        offset += body_bytes(head)
        head += HEAD_BYTES
    return False


def is_ahead(data, known, uint64_t actor, uint64_t since, uint64_t reach=0):
    cdef Py_buffer view, known_view
    cdef Set source, before
    cdef const uint8_t* entry
    cdef Py_ssize_t i, cursor = 0
    cdef uint64_t name
    cdef bint ahead = False
    acquire(data, &view, 0, "data")
    try:
        acquire(known, &known_view, 0, "known")
        try:
            open_set(&view, &source)
            open_set(&known_view, &before)
            for i in range(source.entry_count):
                entry = source.entries + i * ENTRY_BYTES
                name = actor_of(entry)
                if timestamp_of(entry) <= seen_by(before.entries, before.entry_count, &cursor, name):
                    continue
                ahead = True
                if name == actor or name == ephemeral_of(actor):
                    if timestamp_of(entry) < since:
                        return False
                elif timestamp_of(entry) < since - min(since, reach) or not (
                    is_series_of(actor, name, &source) or is_series_of(actor, name, &before)
                ):
                    return False
            return ahead
        finally:
            PyBuffer_Release(&known_view)
    finally:
        PyBuffer_Release(&view)
