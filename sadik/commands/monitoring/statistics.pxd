cimport cython

from sadik.metrics.children cimport CounterChild


cdef Py_ssize_t _STEPS


@cython.final
cdef class CommandStatistics:
    cdef CounterChild _counter
    cdef public long long calls, failed, microseconds, rejected
    cdef dict _durations

    @cython.locals(shift=Py_ssize_t, bin_index=Py_ssize_t)
    cpdef observe(self, long long microseconds, Py_ssize_t count)


@cython.final
cdef class SlowLog:
    cdef public long long slower_than_us
    cdef public object entries
    cdef object _next_id

    cpdef bint is_slow(self, long long microseconds) except -1
