cimport cython
from libc.stdint cimport uint64_t


cdef int _LEFT, _RIGHT
cdef uint64_t _TIMESTAMP_MAX, _PRIME


@cython.locals(positions=list, side=int, time=uint64_t, mark=uint64_t)
cpdef list pushed(bytes end, Py_ssize_t count, uint64_t actor, uint64_t timestamp, bint left)
cpdef uint64_t mark_of(uint64_t actor, uint64_t timestamp) except? 0
@cython.locals(time=uint64_t, at=Py_ssize_t)
cdef uint64_t _timestamp_of(bytes step) except? 0
