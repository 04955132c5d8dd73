cimport cython
from libc.stdint cimport int64_t, uint64_t

from sadik.kernels.native.batch cimport Batch
from sadik.kernels.native.quorum cimport Tally


@cython.final
cdef class PendingBatch:
    cdef public Batch batch
    cdef public object stops, done, options, stored, applied_at, deferred, quorum_results
    cdef public bint has_recorded_metrics, is_cross_site
    cdef public bint is_fallback, is_sub_batch, is_internal, are_updates
    cdef public Py_ssize_t outstanding, size
    cdef public dict direct_reads, merged, remote_sets
    cdef public set divergent
    cdef public list answered, reasons, held_runs
    cdef public object routes
    cdef public Tally tally
    cdef public int64_t started_ns, deadline_ns


@cython.final
cdef class ReplicaRequest:
    cdef readonly PendingBatch pending
    cdef readonly int kind
    cdef readonly object node, owner, relay
    cdef readonly bytes index
    cdef readonly int64_t sent_ns
    cdef readonly uint64_t quorum_mask
