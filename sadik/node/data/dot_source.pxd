from libc.stdint cimport uint64_t


cdef class DotSource:
    cdef public object actor, horizon

    cpdef uint64_t timestamp_above(self, uint64_t timestamp) except? 0
