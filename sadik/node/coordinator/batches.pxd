cimport cython
from libc.stdint cimport int64_t

from sadik.comms.peers cimport Peers
from sadik.env.clock cimport monotonic_ns
from sadik.kernels.native cimport digest, packets
from sadik.kernels.native.batch cimport Batch
from sadik.node.coordinator.pending_batch cimport PendingBatch
from sadik.node.coordinator.quorum_tracker cimport QuorumTracker
from sadik.node.coordinator.touched cimport TouchedKeys
from sadik.node.data.batch_store cimport BatchSpan, BatchStore

cdef int _REFUSED, _HAS_FALLBACKS, _CROSS_SITE, _HAS_UPDATES, _HERE, _OTHER, _ASKING
cdef int64_t _TIMEOUT_MS_MAX
cdef object _CLIENT, _PEER, _ASKED


@cython.final
cdef class QuorumPlan:
    cdef readonly object properties, table
    cdef readonly int r, w, pr, pw, next_w, next_pw

    @cython.locals(r=int, w=int, pr=int, pw=int)
    cdef int route(self, PendingBatch pending, Py_ssize_t first, Py_ssize_t stop, table, source) except -1


cdef class BatchCoordinator:
    cdef readonly QuorumTracker quorums
    cdef readonly object node, view, routes, health, now_ns, updates, layout_mark, takeover_tag, protocol
    cdef readonly bint is_alone, is_changing_coordinators
    cdef public object on_layout_mismatch, may_forward_contexts
    cdef BatchStore _store
    cdef object _fallback, _instruments, _timeout_ms
    cdef Py_ssize_t _bytes_max
    cdef public bint has_others, has_sites
    cdef QuorumPlan _last_plan
    cdef public int64_t awake_until_ns
    cdef readonly Peers _peers
    cdef readonly TouchedKeys touched

    @cython.locals(timeout_ms=int64_t)
    cpdef int64_t deadline_ns(self, options=*) except? -1
    cpdef overload(self)
    cpdef bint has_recent_cold_reads(self) except -1
    @cython.locals(pending=PendingBatch)
    cpdef submit(self, Batch batch, stops, done, options=*, int64_t deadline_ns=*)
    @cython.locals(route_flags=int)
    cpdef run(self, PendingBatch pending, source)
    @cython.locals(batch=Batch)
    cdef bint _admit(self, PendingBatch pending, source) except -1
    @cython.locals(route_flags=int, has_contexts=bint, span=BatchSpan)
    cpdef route(self, PendingBatch pending, source)
    @cython.locals(plan=QuorumPlan, route_flags=int, puts_prefer_replica=bint, has_preferences=bint)
    cdef int _route_span(self, PendingBatch pending, BatchSpan span, source, bint has_contexts) except -1
    @cython.locals(route_flags=int)
    cdef int _route_by_preference(
        self, PendingBatch pending, BatchSpan span, QuorumPlan plan, bint puts_prefer_replica
    ) except -1
    @cython.locals(plan=QuorumPlan)
    cdef QuorumPlan _plan_of(self, bucket, options)
    cdef _apply(self, PendingBatch pending, source)
    cdef _fail_writes(self, PendingBatch pending, source, error)
    cpdef send(self, PendingBatch pending, ticket)
    @cython.locals(sub_batch=PendingBatch)
    cdef _run_updates(self, PendingBatch pending)
    cdef _run_as_fallback(self, PendingBatch pending)
    cdef _retry_misrouted(self, now_ns)
    cpdef check_layout(self, node, mark)


@cython.locals(i=Py_ssize_t)
cdef _indices_where(Batch batch, unsigned char place)
