cimport cython

from sadik.kernels.native.batch cimport Batch
from sadik.node.coordinator.flight cimport Flight
from sadik.node.coordinator.quorum_tracker cimport QuorumTracker
from sadik.node.data.batch_store cimport BatchSpan, BatchStore

cdef int _REFUSED, _ASIDE, _FAR, _UPDATED
cdef object _CLIENT, _ASKED, _HERE, _ASKING


cdef class Batches:
    cdef readonly QuorumTracker quorums
    cdef readonly object node, view, routes, touched, health, now_ns, updates, _peers
    cdef readonly bint forwards_updates
    cdef public object on_behind, awake_until_ns
    cdef BatchStore _store
    cdef object _fallback, _exact, _instruments, _timeout_ms
    cdef Py_ssize_t _bytes_max
    cdef bint _has_others
    cdef tuple _last_rules

    cpdef deadline_ns(self, options=*)
    cpdef overload(self)
    @cython.locals(flight=Flight)
    cpdef submit(self, Batch batch, stops, done, options=*)
    @cython.locals(found=int)
    cpdef run(self, Flight flight, source)
    @cython.locals(batch=Batch)
    cdef bint _admit(self, Flight flight) except -1
    @cython.locals(found=int, last_rules=tuple, span=BatchSpan)
    cpdef route(self, Flight flight, source)
    cdef _rules_of(self, bucket, options)
    cdef _route_exact(self, Flight flight, BatchSpan span, source)
    cdef _apply(self, Flight flight, source)
    cdef _fail_writes(self, Flight flight, source, error)
    cpdef ask(self, Flight flight, ticket)
    cdef _run_updates(self, Flight flight)
    cdef _run_as_fallback(self, Flight flight)
    cdef _retry_misrouted(self, now_ns)
