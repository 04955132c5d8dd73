cimport cython
from libc.stdint cimport int64_t

from sadik.kernels.native.frames cimport Traffic


@cython.final
cdef class Silence:
    cdef Traffic _traffic
    cdef int64_t _bytes_at_request, _requested_ns, _checked_ns, _waited_ns, _timeout_ns, _round_trip_ns, _deviation_ns
    cdef bint _was_late

    cpdef expect(self, int64_t now_ns)
    cpdef bint is_silent(self, int64_t now_ns) except -1
