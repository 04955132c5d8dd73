cimport cython
from libc.stdint cimport int64_t

from sadik.kernels.native cimport contexts
from sadik.kernels.native.batch cimport Batch
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.coordinator.contexts cimport Contexts
from sadik.node.data.batch_store cimport BatchSpan, BatchStore
from sadik.node.data.dot_source cimport DotSource
from sadik.node.data.records cimport Record

cdef int _CONTEXT_GET, _SIBLINGS_MAX


@cython.final
cdef class ContextOperations:
    cdef BatchStore _store
    cdef Contexts _contexts
    cdef Py_ssize_t _siblings_max, _set_bytes_max

    @cython.locals(name=bytes, span=BatchSpan, bucket=Bucket, record=Record)
    cpdef run(self, DotSource writer, Batch batch, now_ms, Py_ssize_t index, bytes stored)
    @cython.locals(siblings=list)
    cdef bytes _get(self, Bucket bucket, name, digest, stored, now_ms)
    cdef tuple _put(self, Bucket bucket, Record record, bytes payload, int64_t ttl_ms)


@cython.locals(record=Record)
cdef Record _record(Bucket bucket, bytes name, digest, stored, now_ms, writer)
