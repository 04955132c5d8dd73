cimport cython

from sadik.comms.gathering cimport Gathering
from sadik.comms.link cimport Link
from sadik.env.clock cimport monotonic_ns
from sadik.kernels.native.frames cimport Inbox, Writer

cdef tuple _IS_ANSWERED
cdef int _DATA


@cython.final
cdef class Outbox:
    cdef public object call_soon
    cdef public Inbox inbox
    cdef object _payload_bytes_max, _queue_bytes_max
    cdef tuple _up
    cdef list _writing
    cdef Py_ssize_t _holds
    cdef bint _is_postponed
    cdef readonly object clock
    cdef public frozenset remote
    cdef public dict outdated

    @cython.locals(writer=Writer, links=dict, link=Link)
    cpdef send(self, node, int kind, request, parts, int lane=*)
    cpdef hold(self)
    cpdef flush(self)
    @cython.locals(writing=list, writer=Writer, link=Link)
    cpdef write(self)
    @cython.locals(link=Link, links=dict)
    cpdef bint is_silent(self, node) except -1


@cython.final
cdef class MessageDelivery:
    cdef readonly Inbox inbox
    cdef readonly dict handlers
    cdef public object before_next
    cdef Outbox _outbox
    cdef object _take, _call_soon
    cdef list _steps
    cdef Gathering _gathering
    cdef bint _is_prompt

    @cython.locals(batches=list, others=list, at=Py_ssize_t)
    cpdef deliver(self)
    cdef _run_steps(self)
