cimport cython
from libc.stdint cimport int64_t, uint64_t

cdef uint64_t _LOGIC_BITS, _TIMESTAMP_MAX


cdef class Backdating:
    cdef public int64_t reach_ms
    cdef public uint64_t evicted

    @cython.locals(purged=uint64_t, oldest_ms=uint64_t)
    cpdef uint64_t earliest(self, int64_t now_ms, uint64_t horizon, bint is_cache) except? 0


cdef class TimestampBound:
    cdef public object at_start, stamp
    cdef object _engine, _hybrid, _ahead, _margin
