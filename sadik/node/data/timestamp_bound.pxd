cdef class TimestampBound:
    cdef public object at_start, ceiling
    cdef object _engine, _hybrid, _ahead, _margin
