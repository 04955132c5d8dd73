cimport cython
from libc.stdint cimport int64_t

from sadik.comms.hedge cimport HedgeDelays
from sadik.comms.peers cimport Peers
from sadik.env.clock cimport monotonic_ns
from sadik.kernels.native cimport frames, packets
from sadik.kernels.native.batch cimport Batch
from sadik.kernels.native.quorum cimport Tally
from sadik.metrics.children cimport CounterChild, HistogramChild
from sadik.node.coordinator.pending_batch cimport PendingBatch, ReplicaRequest

cdef int _FORWARD, _WRITE, _HINT, _READ, _MISSING, _DISK, _SPARE, _REASON_WRITE
cdef dict _KINDS

cpdef encode_share(PendingBatch pending, int share_kind, index, owner, int64_t now_ns, layout)


@cython.final
cdef class QuorumTracker:
    cdef readonly dict in_flight, requests
    cdef readonly object view, routes, differences, unanswered, selector
    cdef public Py_ssize_t bytes_held
    cdef public list misrouted
    cdef public object failover_buckets, on_failover_write
    cdef object _node, _sync, _hint_sync, _missed, _run_strong, _health, _instruments
    cdef object _nodes, _view_number, _layout, _clock, _relay_sites
    cdef dict _replica_seconds
    cdef CounterChild _done, _forwarded
    cdef HistogramChild _read_seconds, _write_seconds
    cdef bint _has_sites
    cdef int64_t _due_ns
    cdef Peers _peers
    cdef readonly HedgeDelays forward_hedge, near_hedge

    @cython.locals(batch=Batch, stored_bytes=Py_ssize_t)
    cpdef send(self, PendingBatch pending, ticket)
    @cython.locals(
        position=Py_ssize_t, share_kind=int, last_kind=int, replaced=int, index=bytes, last_index=bytes,
        has_spares=bint, is_for_strong_bucket=bint,
        peers=Peers
    )
    cdef _send_shares(self, PendingBatch pending, nodes, list shares, ticket, int64_t sent_ns)
    cdef _send_message(self, PendingBatch pending, request, node, int share_kind, payload)
    @cython.locals(request=ReplicaRequest, seconds=HistogramChild)
    cdef ReplicaRequest _pop_request(self, node, number)
    @cython.locals(request=ReplicaRequest, frame=frames.Frame)
    cpdef _on_sets(self, list replies)
    cdef _check_set_statuses(self, ReplicaRequest request, payload)
    @cython.locals(request=ReplicaRequest, pending=PendingBatch, frame=frames.Frame)
    cpdef _on_reads(self, list replies)
    @cython.locals(request=ReplicaRequest, frame=frames.Frame)
    cpdef _on_answers(self, list replies)
    cpdef take_answers(self, PendingBatch pending, node, index, payload)
    cdef _take_failures(self, PendingBatch pending, node, index, wanted, failures)
    @cython.locals(pending=PendingBatch)
    cpdef settle(self, ReplicaRequest request, counts_for)
    cpdef decide(self, PendingBatch pending, runs)
    cdef bint _keep_waiting(self, PendingBatch pending) except -1
    @cython.locals(tally=Tally, seconds=double, reads=Py_ssize_t, writes=Py_ssize_t, missed=Py_ssize_t)
    cdef _answer(self, PendingBatch pending, runs)
    cpdef deliver(self, PendingBatch pending, runs)
