cimport cython
from libc.stdint cimport uint64_t

from sadik.comms.mailbox cimport Outbox
from sadik.kernels.native cimport frames

cdef frozenset _COPYING
cdef int _REPLY


@cython.final
cdef class _PendingCall:
    cdef readonly object node, lane, timeout_ms, done
    cdef readonly int kind
    cdef readonly double due_s


cdef class Peers:
    cdef public object after_messages, admission, is_checked
    cdef public object inbox, deliver, keep_alive, pause, node, limits
    cdef readonly object _delivery, _links
    cdef readonly dict _served_kinds
    cdef object _loop, _timer, _watchers, _tasks
    cdef dict _waiting, _serving, __dict__
    cdef double _timer_s
    cdef bint _stopped
    cdef public Py_ssize_t _calls_max
    cdef Py_ssize_t _calls, _failed, _served, _overloaded, _unasked
    cdef Outbox _outbox
    cdef uint64_t _last_request

    @cython.locals(due_s=double)
    cpdef ask(self, node, kind, payload, timeout_ms, done, lane=*, round_trips=*)
    cdef _send_request(self, node, kind, payload, lane)
    @cython.locals(call=_PendingCall)
    cdef _end(self, request, outcome)
    @cython.locals(call=_PendingCall)
    cpdef _take(self, peer, lane, frames.Frame frame)
    cdef _serve(self, handler, peer, lane, kind, request, payload)
    cpdef next_request(self)
    cpdef send(self, node, int kind, request, parts, int lane=*)
    cpdef hold(self)
    cpdef flush(self)
    cpdef bint is_silent(self, node) except -1
