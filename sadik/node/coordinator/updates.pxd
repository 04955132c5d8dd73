cimport cython

from sadik.env.clock cimport monotonic_ns
from sadik.kernels.native cimport replica
from sadik.kernels.native.batch cimport Batch
from sadik.node.coordinator.batches cimport BatchCoordinator
from sadik.node.coordinator.pending_batch cimport PendingBatch
from sadik.node.data.batch_store cimport BatchStore
from sadik.node.data.records cimport Record

cdef object _PEER, _READER
cdef int _MISROUTED, _NO_QUORUM, _HERE, _END


@cython.final
cdef class PendingCommit:
    cdef dict failures
    cdef Py_ssize_t outstanding
    cdef object _done

    cpdef on_answered(self, list records, Batch batch, runs)
    cdef finish_one(self)


cdef class Updates:
    cdef BatchCoordinator _batches
    cdef BatchStore _store
    cdef object _refused, _fallback, _hints

    @cython.locals(batches=BatchCoordinator, pending=PendingBatch)
    cpdef read_from_replicas(self, Batch batch, deadline_ns, options, on_read, bint is_update=*)
    @cython.locals(newer_sets=dict, may_be_gone=bint)
    cpdef _on_read(self, PendingBatch pending, view, bint uses_hints, on_read, batch, runs)
    cpdef run_sub_batch(self, PendingBatch part, Batch reads)
    @cython.locals(batches=BatchCoordinator, batch=Batch)
    cpdef _apply_sub_batch(self, PendingBatch part, routes, PendingBatch quorum_read, dict newer_sets)
    cpdef read(self, list records, options, deadline_ns, on_read, refuse, bint is_update=*)
    @cython.locals(
        batches=BatchCoordinator, commit=PendingCommit, pending=PendingBatch, batch=Batch, part=list,
        pending_batches=list,
        route_flags=int, number=Py_ssize_t
    )
    cpdef commit(self, list records, options, deadline_ns, done, bint is_update)
    @cython.locals(batch=Batch)
    cdef _write(self, PendingBatch pending, records)
    cpdef _merge_answers(self, Batch reads, dict newer_sets)
    @cython.locals(i=Py_ssize_t)
    cdef bint _uses_hints(self, Batch batch) except -1


@cython.locals(record=Record)
cdef list _foreign_records(list records)
@cython.locals(record=Record)
cdef list _own_records(list records)
@cython.locals(record=Record, batch=Batch)
cdef Batch _reads_of(list records)
