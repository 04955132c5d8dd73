cimport cython


cdef Py_ssize_t _STEPS


@cython.final
cdef class CommandFigures:
    cdef object _counter
    cdef public long long calls, failed, microseconds, rejected
    cdef dict _durations

    @cython.locals(shift=Py_ssize_t, place=Py_ssize_t)
    cpdef observe(self, long long microseconds, Py_ssize_t count)


@cython.final
cdef class SlowLog:
    cdef public object slower_than_us, entries
    cdef object _next_id, _begun_ns

    cpdef bint takes(self, microseconds, begun_ns) except -1
