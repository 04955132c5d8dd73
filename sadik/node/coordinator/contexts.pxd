cimport cython

from sadik.causality.context cimport decode_whole, seal_context
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.data.batch_store cimport BatchStore
from sadik.node.data.purges cimport Purges
from sadik.node.data.records cimport Record


cdef class Contexts:
    cdef BatchStore _store
    cdef Purges _purges
    cdef object _batches, _secret, _members, _node_hash

    cpdef bytes encode(self, Record record, entries=*)
    cpdef bytes seal(self, Bucket bucket, name, digest, flushed_at, entries)
    @cython.locals(bucket=Bucket)
    cpdef decode(self, context, Record record)
    cpdef write(self, Record record, context, value, metadata, expires_at_ms)
