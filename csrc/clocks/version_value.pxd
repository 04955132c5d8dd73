# Inline conversions of a version set's values to Python objects.

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_SET_ITEM
from libc.stdint cimport int64_t, uint8_t, uint64_t

from type_view cimport int128
from version_set cimport actor_of, expires_of, flags_of, kind_of, metadata_bytes, payload_bytes, timestamp_of


cdef extern from *:
    """
    #define new_named(kind, count) (((PyTypeObject*)(kind))->tp_alloc((PyTypeObject*)(kind), (count)))
    """
    # Allocates an empty named tuple. This avoids the class's constructor, which is Python code, and that of
    # `tuple`, which copies the items.
    object new_named(object kind, Py_ssize_t count)


cdef inline void put_field(object named, Py_ssize_t index, object field) noexcept:
    Py_INCREF(field)
    PyTuple_SET_ITEM(named, index, field)


cdef inline object make_value(object kind, const uint8_t* head, const uint8_t* body):
    """Build a `Value` from an encoded head and body. `kind` is the class of that named tuple."""
    cdef Py_ssize_t metadata = metadata_bytes(head)
    cdef object value = new_named(kind, 7)
    put_field(value, 0, actor_of(head))
    put_field(value, 1, timestamp_of(head))
    put_field(value, 2, flags_of(head))
    put_field(value, 3, kind_of(head))
    put_field(value, 4, expires_of(head))
    put_field(value, 5, PyBytes_FromStringAndSize(<const char*>body, metadata))
    put_field(value, 6, PyBytes_FromStringAndSize(<const char*>body + metadata, payload_bytes(head)))
    return value


cdef inline object number_of(int128 units):
    cdef int64_t low = <int64_t>units
    if low == units:
        return low
    return (<object>(<int64_t>(units >> 64)) << 64) | <uint64_t>units
