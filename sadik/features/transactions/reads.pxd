cimport cython
from libc.stdint cimport uint64_t

from sadik.kernels.native cimport digest, typed, versions
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.features.transactions.keys_ahead cimport KeysAhead
from sadik.node.data.records cimport Record
from sadik.features.collections.remote_copies cimport RemoteCopies
from sadik.features.collections.collection_cache cimport CacheEntry, CollectionCache
from sadik.features.collections.used_elements cimport UsedElements, kind_of
from sadik.features.transactions.write_timestamps cimport WriteTimestamps


cdef Py_ssize_t _NAME_BYTES_MAX


cdef CollectionIndex _make_private(UsedElements elements, CollectionIndex shared)


cdef class TransactionReads(WriteTimestamps):
    cdef public object on_key, loaded
    cdef public RemoteCopies copies
    cdef readonly CollectionCache cache
    cdef public bint is_blind
    cdef public list unconfirmed_records, used
    cdef public dict unconfirmed_collections
    cdef public Py_ssize_t size, read_bytes_max, missing_locally
    cdef object _foreign_actor, _prepare, _get, _flushed_at, _first_ticket, _bucket_name, _rule, _hasher
    cdef Py_ssize_t _step
    cdef bint _keeps_newest
    cdef dict _keys, _elements, _applied_to_cache
    cdef list _records
    cdef KeysAhead _ahead

    cdef _init_reads(self, CollectionCache cache, RemoteCopies copies, prepare)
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
    cdef Record _open(
        self, bytes key, bytes name, bytes record_digest, Record key_record, int kind, bytes in_engine
    )
    cdef _list_unconfirmed(self, Record record)
    cdef _check_failed(self, target)
    @cython.locals(elements=UsedElements)
    cpdef CollectionIndex whole_collection(self, Record key_record, int kind)
    @cython.locals(record=Record, elements=UsedElements, collection=CollectionIndex, kind=int, is_applied=bint)
    cdef CollectionIndex _visible_collection(self, Record key_record)
    @cython.locals(
        collection=CollectionIndex, initial_kind=int, cleared_at=uint64_t, is_confirmed=bint
    )
    cdef CollectionIndex _stored_collection(self, Record key_record, UsedElements elements, int kind)
    cdef _note_unstored(self, Record key_record, UsedElements elements, int kind)
    cdef _list_collection(self, Record key_record, int kind, uint64_t cleared_at, CollectionIndex collection)
    @cython.locals(cached=CacheEntry)
    cdef CollectionIndex _local_collection(
        self, Record key_record, int kind, uint64_t cleared_at, CollectionIndex copy
    )
    @cython.locals(record=Record, elements=UsedElements)
    cpdef bint has_elements(self, Record key_record) except -1
    @cython.locals(record=Record)
    cdef bint _find_live(self, Record key_record, UsedElements elements) except -1
    @cython.locals(elements=UsedElements)
    cpdef bint is_found(self, Record key_record) except -1
    cpdef read_ahead(self, list keys)
    @cython.locals(elements=UsedElements)
    cpdef delete(self, Record key_record)
    cpdef learn_timestamps(self, Record key_record)
