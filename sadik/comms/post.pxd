cimport cython


@cython.final
cdef class Outbox:
    cdef public object far, call_soon, inbox
    cdef object _payload_bytes_max, _queue_bytes_max
    cdef tuple _up
    cdef list _writing
    cdef Py_ssize_t _holds
    cdef bint _is_postponed

    cpdef hold(self)
    cpdef flush(self)
    @cython.locals(writing=list)
    cpdef _write(self)


@cython.final
cdef class Delivery:
    cdef readonly object inbox
    cdef readonly dict handlers
    cdef Outbox _outbox
    cdef object _take
