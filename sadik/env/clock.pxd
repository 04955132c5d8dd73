from cpython cimport time
from libc.stdint cimport int64_t

cdef object _SYSTEM

cpdef int64_t wall_ms(clock) except? -1
cpdef int64_t monotonic_ns(clock) except? -1
