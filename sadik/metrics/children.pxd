cimport cython


cdef class CounterChild:
    cdef public object value


cdef class GaugeChild:
    cdef public object value


cdef class HistogramChild:
    cdef public list counts
    cdef public double sum
    cdef Py_ssize_t _last_index
    cdef tuple _bounds

    @cython.locals(bounds=tuple, index=Py_ssize_t)
    cpdef observe(self, double value, long long count=*)
