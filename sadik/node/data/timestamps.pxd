cimport cython
from libc.stdint cimport int64_t, uint64_t

from sadik.node.data.dot_source cimport DotSource

cdef uint64_t _LOGIC_BITS, _TIMESTAMP_MAX, _EXPIRY_CHANGE_REACH

@cython.locals(is_context_ahead=bint)
cpdef uint64_t fresh_timestamp(DotSource source, uint64_t key_max, uint64_t context_max=*) except? 0
cpdef uint64_t expiry_change_timestamp(uint64_t known, uint64_t fresh) except? 0
cpdef uint64_t ttl_timestamp(uint64_t known, uint64_t fresh, uint64_t series_earliest) except? 0


cdef class Backdating:
    cdef public int64_t reach_ms
    cdef public uint64_t evicted

    @cython.locals(purged=uint64_t, oldest_ms=uint64_t)
    cpdef uint64_t earliest(self, int64_t now_ms, uint64_t horizon, bint is_cache) except? 0
