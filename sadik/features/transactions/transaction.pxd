cimport cython

from sadik.env.clock cimport wall_ms
from sadik.kernels.native cimport typed, versions
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.data.batch_store cimport BatchStore
from sadik.node.data.records cimport Record
from sadik.features.collections.remote_copies cimport RemoteCopies
from sadik.features.collections.collection_cache cimport CacheEntry
from sadik.features.collections.used_elements cimport UsedElements, kind_of
from sadik.features.transactions.reads cimport TransactionReads


cdef Py_ssize_t _SIBLINGS_MAX


cdef class Transaction(TransactionReads):
    cdef public object default_expiry_ms, on_progress
    cdef public bint is_fragile, changes_guards, is_guessed, is_one_commit_group
    cdef public list log
    cdef public Py_ssize_t draws, hits, misses
    cdef object _first_actor, _local
    cdef Py_ssize_t _set_bytes_max, _siblings_max
    cdef bint _limits_siblings, _is_bucket_stored, _is_committed
    cdef dict _guarded
    cdef list _undo_log

    @cython.locals(elements=UsedElements)
    cpdef before_change(self, Record record, bint overwrites_key)
    @cython.locals(cached=CacheEntry)
    cdef bint _is_unchanged(self, Record key_record, UsedElements elements) except -1
    cpdef bint is_guarded(self, Record key_record) except -1
    cdef _guard_of(self, Record key_record)
    cpdef Py_ssize_t begin_step(self) except -1
    @cython.locals(record=Record, at=Py_ssize_t, stored=bytes)
    cpdef check_changes(self, Py_ssize_t savepoint)
    @cython.locals(record=Record, at=Py_ssize_t, keys=dict)
    cpdef dict keys_written(self, Py_ssize_t first, Py_ssize_t stop)
    @cython.locals(record=Record, collection=CollectionIndex)
    cpdef close(self)
    @cython.locals(record=Record, at=Py_ssize_t, current_sets=list, store=BatchStore)
    cpdef is_valid(self)
    @cython.locals(record=Record)
    cpdef list changes(self)
    @cython.locals(record=Record, at=Py_ssize_t)
    cpdef on_commit(self)
    @cython.locals(record=Record)
    cpdef release(self)
