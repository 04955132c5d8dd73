cimport cython
from libc.stdint cimport uint64_t

from sadik.comms.messages cimport decoded
from sadik.comms.peers cimport Peers
from sadik.env.clock cimport monotonic_ns, wall_ms
from sadik.kernels.native cimport frames, typed
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.data.batch_store cimport BatchStore
from sadik.node.data.records cimport Record
from sadik.features.collections.collection_cache cimport CacheEntry, CollectionCache, PeerProgress


cdef int _NO_DELTA, _SAME, _DELTA
cdef object _REQUEST_KIND, _REPLY_KIND


@cython.final
cdef class OtherReplicas:
    cdef object _quorum_of
    cdef int _shift
    cdef list _by_partition
    cdef dict _distinct

    @cython.locals(replicas=tuple, partition=Py_ssize_t)
    cpdef tuple of(self, bytes key_digest)
    @cython.locals(need=Py_ssize_t, others=tuple)
    cpdef bint is_enough(self, bytes key_digest, node) except -1


@cython.final
cdef class CollectionComparison:
    cdef object reference, elements_fingerprint, record_fingerprint, done, fail, outcome
    cdef bytes digest
    cdef CacheEntry cached
    cdef Py_ssize_t need, outstanding
    cdef bint must_agree, is_finished, has_useless_answer
    cdef tuple nodes


cdef class CollectionComparer:
    cdef object _routes, _last_bucket, _last_n, _last_sizes
    cdef CollectionCache _cache
    cdef dict _asked, _replicas_by_rule
    cdef BatchStore _store
    cdef OtherReplicas _last_replicas
    cdef Peers _peers

    @cython.locals(
        key_record=Record, cached=CacheEntry, covered=set, by_node=dict, replicas=OtherReplicas, others=tuple,
        need=Py_ssize_t, asked=list
    )
    cpdef set compare(self, routes, bucket, dict wanted, must_agree, quorum_sizes, done, fail)
    @cython.locals(comparison=CollectionComparison, progress=PeerProgress, requests=list)
    cpdef ask(self, node, list asked)
    cdef _count_answer(self, CollectionComparison comparison, bint counts)
    cdef _give_up(self, list asked)
    @cython.locals(asked=list, counting=list, answers=tuple, at=Py_ssize_t, frame=frames.Frame)
    cpdef _on_answers(self, replies)
    @cython.locals(state=int, unexplained=uint64_t, previous=uint64_t, is_in_range=bint)
    cdef bint _merge_delta(self, node, CollectionComparison asked, answer) except -1
    @cython.locals(
        cached=CacheEntry, is_same=bint, collection=CollectionIndex, record_fingerprint=uint64_t,
        elements_fingerprint=uint64_t
    )
    cdef _answer(self, request)
    @cython.locals(cache=CollectionCache, cached=CacheEntry, kind=int, cleared_at=uint64_t, store=BatchStore)
    cdef CacheEntry _refreshed(self, request)
    @cython.locals(frame=frames.Frame)
    cpdef _on_requests(self, messages)
    cpdef OtherReplicas replicas(self, routes, Bucket bucket, quorum_sizes)
    cdef _end_if_decided(self, CollectionComparison comparison)
    cdef bint _is_stalled(self, CollectionComparison comparison) except -1
