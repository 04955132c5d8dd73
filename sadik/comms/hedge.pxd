cimport cython
from libc.stdint cimport int64_t


cdef class HedgeDelays:
    cdef dict _times

    @cython.locals(time_ns=int64_t, deviation_ns=int64_t, error_ns=int64_t)
    cpdef observe(self, node, int64_t took_ns)
