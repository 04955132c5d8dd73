cdef class TouchedKeys:
    cdef readonly bint is_recording
    cdef object _keys, _agreeing, _since
