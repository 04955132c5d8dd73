cimport cython
from libc.stdint cimport int64_t, uint64_t

from sadik.env.clock cimport wall_ms
from sadik.kernels.native cimport digest, typed, versions
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.data.batch_store cimport BatchStore
from sadik.features.transactions.keys_ahead cimport KeysAhead
from sadik.node.data.records cimport Record, RecordOwner
from sadik.features.collections.remote_copies cimport RemoteCopies
from sadik.features.collections.collection_cache cimport CacheEntry, CollectionCache
from sadik.features.collections.used_elements cimport UsedElements


cdef int _HASH, _LIST
cdef Py_ssize_t _NAME_BYTES_MAX, _SIBLINGS_MAX


cdef class Transaction(RecordOwner):
    cdef public object store, now_ms, default_expiry_ms, on_key, on_progress, loaded
    cdef public RemoteCopies copies
    cdef public bint needs_quorum, is_blind, has_read, is_dependent, is_fragile, changes_guards, is_guessed, is_one_group
    cdef public list unconfirmed_records, used, log
    cdef public dict unconfirmed_collections
    cdef public Py_ssize_t size, read_bytes_max, missing_locally, draws, hits, misses
    cdef object _first_actor, _foreign_actor, _local, _prepare, _get, _flushed_at, _ticket, _name, _rule, _hasher
    cdef uint64_t _timestamp, _timestamp_limit, _step_timestamp, _earliest
    cdef BatchStore _store
    cdef readonly CollectionCache index
    cdef Py_ssize_t _set_bytes_max, _siblings_max, _step
    cdef bint _keeps_newest, _limits_siblings, _is_stored, _is_committed
    cdef dict _keys, _elements, _applied_to_cache, _guarded
    cdef list _records, _undo_log
    cdef public Bucket bucket
    cdef KeysAhead _ahead

    @cython.locals(record=Record)
    cpdef Record key(self, bytes key)
    @cython.locals(record=Record, elements=UsedElements)
    cpdef Record element(self, Record key_record, Py_ssize_t kind, bytes name)
    @cython.locals(record=Record)
    cpdef Record new_element(self, Record key_record, Py_ssize_t kind, bytes name)
    @cython.locals(record=Record, elements=UsedElements)
    cdef Record _element(self, Record key_record, int kind, bytes element, bint is_new=*)
    cdef UsedElements _elements_of(self, Record key_record)
    @cython.locals(record=Record, readable=bint)
    cdef Record _load(self, bytes key, bytes name, bytes record_digest, Record key_record, int kind, bytes base)
    cdef _note_unconfirmed(self, Record record)
    cdef _check_failed(self, target)
    @cython.locals(elements=UsedElements)
    cpdef before_change(self, Record record, bint ends_key)
    @cython.locals(elements=UsedElements)
    cpdef CollectionIndex members(self, Record key_record, int kind)
    @cython.locals(record=Record, elements=UsedElements, collection=CollectionIndex, kind=int)
    cdef CollectionIndex _visible_collection(self, Record key_record)
    @cython.locals(
        collection=CollectionIndex, first_kind=int, cleared_at=uint64_t, is_compared=bint, is_whole=bint
    )
    cdef CollectionIndex _unmodified(self, Record key_record, UsedElements elements, int kind)
    @cython.locals(cached=CacheEntry)
    cdef CollectionIndex _own_collection(
        self, Record key_record, int kind, uint64_t cleared_at, CollectionIndex copy
    )
    cpdef uint64_t timestamp_above(self, uint64_t timestamp) except? 0
    cpdef overwrite(self)
    @cython.locals(elements=UsedElements)
    cpdef uint64_t timestamp_of_write(
        self, Record record, uint64_t known, uint64_t fresh, bint deletes, bint may_repeat
    ) except? 0
    cpdef uint64_t update_earliest(self) except? 0
    @cython.locals(cached=CacheEntry)
    cdef bint _is_unchanged(self, Record key_record, UsedElements elements) except -1
    @cython.locals(record=Record, elements=UsedElements)
    cpdef bint has_elements(self, Record key_record) except -1
    @cython.locals(record=Record)
    cdef bint _find_live(self, Record key_record, UsedElements elements) except -1
    @cython.locals(elements=UsedElements)
    cpdef bint is_guarded(self, Record key_record) except -1
    @cython.locals(elements=UsedElements)
    cpdef bint is_found(self, Record key_record) except -1
    cpdef Py_ssize_t begin_step(self) except -1
    @cython.locals(record=Record, at=Py_ssize_t, stored=bytes)
    cpdef check_changes(self, Py_ssize_t mark)
    @cython.locals(record=Record, at=Py_ssize_t, keys=dict)
    cpdef dict keys_written(self, Py_ssize_t first, Py_ssize_t stop)
    @cython.locals(record=Record, collection=CollectionIndex)
    cpdef close(self)
    @cython.locals(record=Record, at=Py_ssize_t, current_sets=list, store=BatchStore)
    cpdef is_valid(self)
    @cython.locals(record=Record)
    cpdef list changes(self)
    @cython.locals(record=Record, at=Py_ssize_t, is_first=bint)
    cpdef on_commit(self)
    @cython.locals(record=Record)
    cpdef release(self)
    cpdef read_ahead(self, list keys)
    @cython.locals(elements=UsedElements)
    cpdef delete(self, Record key_record)
    cpdef learn_timestamps(self, Record key_record)


cdef int _kind_of(Record record) except -1
