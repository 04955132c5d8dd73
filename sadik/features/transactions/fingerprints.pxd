cimport cython

from sadik.env.clock cimport wall_ms
from sadik.kernels.native cimport digest, typed, versions
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.data.batch_store cimport BatchStore
from sadik.node.data.records cimport Record
from sadik.features.collections.remote_copies cimport RemoteCopies, SentFingerprints
from sadik.features.transactions.transaction cimport Transaction
from sadik.features.collections.collection_cache cimport CacheEntry, CollectionCache
from sadik.features.collections.comparison cimport OtherReplicas


@cython.locals(
    cached=CacheEntry, collection=CollectionIndex, stored=bytes, bytes_left=Py_ssize_t, fingerprints=list
)
cpdef list fingerprints_of(
    BatchStore store, CollectionCache cache, Bucket bucket, list keys, OtherReplicas replicas, node
)
@cython.locals(
    copies=RemoteCopies, record=Record, key_record=Record, cached=CacheEntry, reference=tuple, unconfirmed=list
)
cpdef confirm(Transaction transaction, OtherReplicas replicas, SentFingerprints sent)
cdef CacheEntry _read_if_short(CollectionCache cache, bytes name, bytes key_digest, kind, cleared_at)
@cython.locals(key_record=Record)
cdef bint _is_of_new_key(Record record, OtherReplicas replicas, SentFingerprints sent) except -1
cdef bint _has_same(Record record, OtherReplicas replicas, SentFingerprints sent) except -1
