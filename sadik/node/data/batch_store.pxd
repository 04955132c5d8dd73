cimport cython
from libc.stdint cimport uint64_t

from sadik.kernels.native cimport versions
from sadik.kernels.native.batch cimport Batch
from sadik.node.elements.collection_cache cimport CollectionCache
from sadik.node.data.records cimport RecordOwner, Record


@cython.final
cdef class BatchSpan:
    cdef readonly object first, stop, bucket
    cdef readonly bint writes


cdef class BatchStore(RecordOwner):
    cdef public object engine, backdating, bound, buckets, hybrid, trees, deadlines, memory, changes
    cdef public CollectionCache collection_cache
    cdef public object applied_at, ticket_last, refusal, _entropy, _losses_known, _value_bytes_max
    cdef public Py_ssize_t read_bytes_max

    @cython.locals(spans=list)
    cpdef lay_out(self, Batch batch, bint merging=*)
    cpdef bucket(self, name)
    cpdef read(self, Batch batch)
    cdef bint _reads_own_writes(self, Batch batch) except -1
    cpdef _read(self, count, digests)
    cpdef check_losses(self)
    cpdef compare(self, count, digests, fingerprints)
    cpdef uint64_t stamp_above(self, uint64_t stamp) except? 0
    @cython.locals(record=Record, batch=Batch, digests=list, names=list, sets=list, met=list, newest_only=bint)
    cpdef batch_of(self, records)
    @cython.locals(record=Record, stamp_last=uint64_t)
    cpdef commit_batch(self, Batch batch, records)
    cpdef apply(self, Batch batch, stored, bint asks=*, bint has_asked=*)
    cpdef merge(self, Batch batch)
    @cython.locals(done=Py_ssize_t, span=BatchSpan)
    cpdef _merge(self, Batch batch)
    @cython.locals(span=BatchSpan)
    cpdef _store(self, Batch batch, stamp_last, stamp_limit)
    @cython.locals(span=BatchSpan)
    cdef _update_trees(self, Batch batch, trees)
