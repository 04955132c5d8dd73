cimport cython

from sadik.kernels.native.frames cimport Inbox, Writer

cdef frozenset _ANSWERED


@cython.final
cdef class Outbox:
    cdef public object far, call_soon
    cdef public Inbox inbox
    cdef object _payload_bytes_max, _queue_bytes_max, _now_ns
    cdef tuple _up
    cdef list _writing, _asking
    cdef Py_ssize_t _holds
    cdef bint _is_postponed

    @cython.locals(writer=Writer, links=dict)
    cpdef send(self, node, kind, request, parts, lane=*)
    cpdef hold(self)
    cpdef flush(self)
    @cython.locals(writing=list, asking=list, writer=Writer)
    cpdef write(self)


@cython.final
cdef class MessageDelivery:
    cdef readonly Inbox inbox
    cdef readonly dict handlers
    cdef Outbox _outbox
    cdef object _take

    @cython.locals(batches=list, others=list, at=Py_ssize_t)
    cpdef deliver(self)
