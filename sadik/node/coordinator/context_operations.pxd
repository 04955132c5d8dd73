cimport cython
from libc.stdint cimport int64_t

from sadik.kernels.native.batch cimport Batch
from sadik.node.buckets.facts cimport Bucket
from sadik.node.coordinator.contexts cimport Contexts
from sadik.node.data.batch_store cimport BatchStore
from sadik.node.data.records cimport DotSource, Record


@cython.final
cdef class ContextOperations:
    cdef BatchStore _store
    cdef Contexts _contexts
    cdef object _limits

    @cython.locals(name=bytes, bucket=Bucket, record=Record, source=DotSource)
    cpdef run(self, DotSource writer, Batch batch, now_ms, index, bytes stored)
    @cython.locals(parts=list, siblings=list)
    cdef bytes _get(self, Record record)
    cdef tuple _put(self, Bucket bucket, Record record, bytes payload, int64_t ttl_ms)
