cimport cython
from libc.stdint cimport int64_t, uint64_t

from sadik.causality.clock cimport limit_at
from sadik.env.clock cimport wall_ms
from sadik.kernels.native cimport versions
from sadik.kernels.native.batch cimport Batch
from sadik.kernels.native.merkle cimport Forest
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.data.change_feed cimport ChangeFeed
from sadik.node.data.records cimport Record, RecordContainer
from sadik.node.data.timestamp_bound cimport TimestampBound
from sadik.node.data.timestamps cimport Backdating
from sadik.node.data.observer cimport WriteObserver
from sadik.node.data.memory cimport MemoryLimit
from sadik.node.data.trees cimport Trees
from sadik.storage.losses cimport LossWatch

cdef int64_t _NEVER_MS


@cython.final
cdef class BatchSpan:
    cdef readonly bint writes
    cdef readonly Py_ssize_t first, stop
    cdef readonly Bucket bucket


cdef class BatchStore(RecordContainer):
    cdef public object engine, cold_reads, buckets, hybrid, deadlines, run_context
    cdef readonly WriteObserver observer
    cdef public object applied_at, ticket_last, write_error, _entropy, _value_bytes_max
    cdef public Py_ssize_t read_bytes_max
    cdef public MemoryLimit memory
    cdef dict _by_name
    cdef readonly object clock
    cdef public ChangeFeed changes
    cdef public LossWatch _losses
    cdef public TimestampBound bound
    cdef public Backdating backdating
    cdef int64_t _offset_max_ms
    cdef public Trees trees

    @cython.locals(spans=list, bucket=Bucket)
    cpdef resolve_buckets(self, Batch batch, bint merging=*)
    cpdef Bucket bucket(self, name)
    cpdef read(self, Batch batch, digests=*)
    cdef bint _reads_own_writes(self, Batch batch) except -1
    cpdef _read(self, count, digests)
    cpdef check_losses(self)
    cpdef compare(self, count, digests, fingerprints)
    cpdef uint64_t timestamp_above(self, uint64_t timestamp) except? 0
    @cython.locals(record=Record, batch=Batch, items=list, base_sets=list, newest_only=bint)
    cpdef batch_of(self, records)
    @cython.locals(record=Record, timestamp_last=uint64_t)
    cpdef commit_batch(self, Batch batch, records)
    @cython.locals(span=BatchSpan, has_replicated_writes=bint, defers_creations=bint)
    cpdef apply(self, Batch batch, stored, stage=*)
    cpdef merge(self, Batch batch)
    @cython.locals(done=Py_ssize_t, span=BatchSpan, now_ms=int64_t)
    cpdef _merge(self, Batch batch)
    @cython.locals(span=BatchSpan)
    cpdef _store(self, Batch batch, timestamp_last, timestamp_limit, now_ms)
    @cython.locals(span=BatchSpan, forest=Forest)
    cdef _update_trees(self, Batch batch, Trees trees)
    cdef _merge_part(self, Batch batch, stored, timestamp_limit, int64_t now_ms)
    cpdef uint64_t timestamp_limit(self) except? 0
