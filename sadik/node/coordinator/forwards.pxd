cimport cython
from libc.stdint cimport int64_t

from sadik.comms.peers cimport Peers
from sadik.env.clock cimport monotonic_ns
from sadik.kernels.native cimport frames, packets
from sadik.kernels.native.batch cimport Batch
from sadik.metrics.children cimport CounterChild
from sadik.node.coordinator.batches cimport BatchCoordinator
from sadik.node.coordinator.pending_batch cimport PendingBatch

cdef int _FORWARD_REPLY
cdef object _PEER


@cython.final
cdef class ForwardService:
    cdef BatchCoordinator _batches
    cdef object _clock, _resume_guard
    cdef list _waiting
    cdef dict _awaited
    cdef Peers _peers
    cdef CounterChild _forwarded

    cdef _run_waiting(self)
    @cython.locals(
        batches=BatchCoordinator, batch=Batch, pending=PendingBatch, now_ns=int64_t, layouts=list, timeouts_ms=list,
        frame=frames.Frame, timeout_ms=int64_t, number=Py_ssize_t
    )
    cdef _run(self, list messages, bint is_stale=*, bytes quorums=*)
    cdef _run_singly(self, list messages)
    @cython.locals(frame=frames.Frame, run=Py_ssize_t, unanswered=Py_ssize_t)
    cpdef _reply(self, list messages, list stops, Batch batch, runs)
