# HybridClock is public, so it stays an ordinary class: programs subclass, patch, copy and pickle it.

cimport cython
from libc.stdint cimport int64_t, uint64_t

cdef int64_t _WALL_MS_MAX
cdef uint64_t _LOGIC_BITS, _LOGIC_MAX
cdef object _TIMESTAMP_MAX

cdef _wall_ms(clock)
@cython.locals(last_ms=uint64_t)
cpdef uint64_t limit_at(int64_t now_ms, int64_t clock_offset_max_ms) except? 0
