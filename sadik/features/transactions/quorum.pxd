cimport cython

from sadik.comms.peers cimport Peers
from sadik.kernels.native.batch cimport Batch
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.coordinator.batches cimport BatchCoordinator
from sadik.node.coordinator.pending_batch cimport PendingBatch
from sadik.node.coordinator.updates cimport Updates
from sadik.node.data.records cimport Record
from sadik.features.collections.remote_copies cimport RemoteCopies, SentFingerprints
from sadik.features.transactions.transaction cimport Transaction
from sadik.features.transactions cimport fingerprints


@cython.final
cdef class BucketQuorums:
    cdef object name, properties, routes, n, quorum_sizes, replicas
    cdef bint is_alone, is_one_commit_group, holds_all


@cython.final
cdef class PendingReads:
    cdef public Transaction transaction
    cdef public list records
    cdef public Py_ssize_t outstanding
    cdef public bint is_same
    cdef object _done

    @cython.locals(copies=RemoteCopies)
    cpdef take_collection(self, tuple reference, result)
    cpdef count_response(self)


cdef class QuorumReplication:
    cdef readonly object route, update_group, subcommand_group
    cdef BatchCoordinator _batches
    cdef Updates _updates
    cdef BucketQuorums _last_quorums
    cdef object _collections, _fallback, _store, _hints, _local
    cdef public object set_bytes_max
    cdef object _siblings_max
    cdef Peers _peers

    @cython.locals(quorums=BucketQuorums)
    cdef BucketQuorums _quorums_of(self, Bucket bucket)
    @cython.locals(quorums=BucketQuorums, transaction=Transaction)
    cpdef begin(self, bucket, options, copies)
    cdef bint _is_takeover_unsettled(self) except -1
    cdef _other_replicas(self, bucket, options)
    @cython.locals(quorums=BucketQuorums)
    cdef _sizes_for(self, bucket, options)
    @cython.locals(pending=PendingReads)
    cpdef ask(self, Transaction transaction, options, deadline_ns, done, bint is_update=*)
    cpdef commit(self, Transaction transaction, options, deadline_ns, done, bint is_update=*)
    cdef list _unreplicated_reads(self, Transaction transaction, options)
    cpdef routing_token(self, Bucket bucket)
    @cython.locals(batch=Batch)
    cpdef _take_records(self, PendingReads pending, deadline_ns, PendingBatch answered, newer_sets)
    cpdef apply_fingerprints(self, Transaction transaction, options, SentFingerprints sent)


@cython.locals(record=Record)
cdef _note_confirmed(RemoteCopies copies, list records)
@cython.locals(record=Record)
cdef list _uncovered(list records, covered)
cdef set _unchanged_keys(Transaction transaction)
