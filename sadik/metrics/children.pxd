cdef class CounterChild:
    cdef public object value


cdef class GaugeChild:
    cdef public object value


cdef class HistogramChild:
    cdef object _bounds
    cdef public list counts
    cdef public double sum
    cdef double _low, _high
    cdef Py_ssize_t _place

    cpdef observe(self, double value, long long count=*)
