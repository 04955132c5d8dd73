cimport cython
from libc.stdint cimport int64_t

cdef int64_t _FRUITLESS_MIN, _SKIPS_MAX, _STALL_NS


@cython.final
cdef class Gathering:
    cdef int64_t _fruitless_waits, _skips_left, _input_ns

    @cython.locals(gap_ns=int64_t)
    cpdef bint is_skipped(self, int64_t now_ns) except -1
    cpdef note(self, Py_ssize_t senders)
