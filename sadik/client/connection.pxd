cimport cython

from sadik.client.blocking_calls cimport BlockingCalls
from sadik.client.replies cimport Parser


@cython.final
cdef class PendingRequest:
    cdef readonly object answer
    cdef readonly double sent_at, until
    cdef readonly bint writes


cdef class Connection:
    cdef readonly double heard_at
    cdef readonly bint closed
    cdef readonly object requests, tcp_transport, transport
    cdef public object on_reply
    cdef object _address, _limits, _on_closed, _loop, _unpaused
    cdef BlockingCalls _blocking_calls
    cdef Parser _parser
    cdef list _unsent
    cdef Py_ssize_t _unsent_bytes

    cpdef ask(self, bytes request, double until=*, bint writes=*)
    cpdef bint has_room(self) except -1
    cpdef bytes take_unsent(self)
    @cython.locals(request=PendingRequest)
    cpdef data_received(self, data)


cdef _resolve(answer, result)
