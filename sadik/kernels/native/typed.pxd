# The numbers and functions that compiled modules use directly. Their contract is ../reference/typed.py.

from libc.stdint cimport int64_t, uint64_t


cpdef enum:
    SET = 1
    HASH = 2
    SORTED = 3
    LIST = 4
    STREAM = 5


cpdef (int, int64_t, uint64_t, Py_ssize_t, Py_ssize_t, Py_ssize_t, bint) glance(
    bytes data, uint64_t visible_after, int64_t now_ms, bint element
) except *
cpdef bytes head_payload(uint64_t visible_after, uint64_t created, unsigned char kind)
cpdef uint64_t created(bytes data, int kind) except? 0
cpdef bint may_expire_fields(bytes data) except -1
cpdef bytes increment(
    data, uint64_t cleared_at, uint64_t actor, uint64_t timestamp, delta, uint64_t earliest=*,
    uint64_t dot_earliest=*
)
