cimport cython
from libc.stdint cimport uint64_t

from sadik.node.data.observer cimport WriteObserver
from sadik.kernels.native.batch cimport Batch
from sadik.kernels.native.collection_index cimport CollectionIndex, Index
from sadik.node.ranges cimport range_of
from sadik.node.data.memory cimport MemoryLimit

cdef Py_ssize_t _LARGE_BYTES, _HUGE_BYTES, _SPARE_BYTES_MIN, _READ_BYTES_MIN


@cython.final
cdef class PeerProgress:
    cdef readonly object node
    cdef readonly PeerProgress next_peer
    cdef readonly uint64_t incarnation, mark, unexplained_fingerprint


@cython.final
cdef class CacheEntry:
    cdef public CollectionIndex collection
    cdef public object _record, _view
    cdef readonly uint64_t incarnation
    cdef public Py_ssize_t counted_bytes, large_index_bytes
    cdef public bint is_used
    cdef public PeerProgress peers

    @cython.locals(progress=PeerProgress)
    cdef PeerProgress progress_of(self, node)
    @cython.locals(progress=PeerProgress)
    cpdef note_progress(self, node, uint64_t incarnation, uint64_t mark, uint64_t unexplained_fingerprint=*)


@cython.final
cdef class CollectionLoad:
    cdef readonly CollectionIndex collection
    cdef readonly bytes digest
    cdef bytes after, last
    cdef bint is_intact


@cython.final
cdef class ElementReader:
    cdef object _cache, _digest


cdef class CollectionCache(WriteObserver):
    cdef public object _engine, _entropy, _incarnation, _on_unreadable, _hasher
    cdef Index _index
    cdef object __weakref__, _proxy
    cdef public object _entries, _loading, _failed, _large, cold_reads, keep_alive
    cdef public Py_ssize_t bytes_used, disk_reads, _bytes_max
    cdef public MemoryLimit _memory

    @cython.locals(cached=CacheEntry, collection=CollectionIndex)
    cpdef CacheEntry get(self, bytes digest)
    @cython.locals(cached=CacheEntry, collection=CollectionIndex)
    cpdef CacheEntry current(self, key, int kind, now_ms)
    @cython.locals(cached=CacheEntry)
    cpdef CacheEntry find(self, bytes name, bytes digest, int kind, uint64_t cleared_at)
    @cython.locals(load=CollectionLoad, existing=CollectionIndex, is_done=bint)
    cpdef CollectionIndex read_small(self, bytes name, bytes digest, kind, cleared_at, bint first_page_only=*)
    cdef bint _advance_cleared_at(self, CollectionIndex collection, uint64_t cleared_at) except -1
    cdef CollectionLoad _begin_load(self, bytes name, bytes digest, kind, cleared_at)
    @cython.locals(collection=CollectionIndex)
    cdef bint _read_page(self, CollectionLoad load, count) except -1
    cdef bint _read_record(self, key, CollectionIndex collection) except -1
    cdef bint _is_registered(self, CollectionLoad load) except -1
    cdef _abandon(self, CollectionLoad load)
    cdef _finish_load(self, CollectionLoad load)
    cdef _touch(self, bytes digest, CacheEntry cached)
    @cython.locals(oldest=CacheEntry, must_stay=bint)
    cdef _shrink_to_limit(self, CacheEntry in_use)
    @cython.locals(all_bytes=Py_ssize_t, index_bytes=Py_ssize_t, counted_bytes=Py_ssize_t)
    cdef _recount(self, CacheEntry cached)
    cdef _free_spare(self, CacheEntry cached)
    @cython.locals(cached=CacheEntry)
    cdef _forget(self, bytes half)
    cpdef update(self, Batch batch)
    cpdef prefetch(self, bytes digests)
