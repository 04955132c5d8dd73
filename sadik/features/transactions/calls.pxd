cimport cython
from libc.stdint cimport int64_t

from sadik.comms.messages cimport decoded
from sadik.comms.peers cimport Peers
from sadik.env.clock cimport monotonic_ns
from sadik.node.coordinator.batches cimport BatchCoordinator
from sadik.features.collections.remote_copies cimport SentFingerprints


@cython.final
cdef class _CallsMessage:
    cdef object node, payload, done, number
    cdef int64_t timeout_ms


cdef class CommandForwarder:
    cdef BatchCoordinator _batches
    cdef readonly Peers _peers
    cdef readonly set in_flight
    cdef object _clock, _number, _waiting

    cdef _send(self, _CallsMessage message)
    cdef _begin(self, _CallsMessage message)
    cpdef _attempt(self, _CallsMessage message, int64_t deadline_ns)
    cpdef _on_answer(self, _CallsMessage message, deadline_ns, outcome)


@cython.final
cdef class CallService:
    cdef BatchCoordinator _batches
    cdef public object run_calls, return_calls
    cdef object _clock, _resume_guard
