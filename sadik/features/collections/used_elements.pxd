cimport cython
from libc.stdint cimport uint64_t

from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.data.records cimport Record


cdef list _NO_RECORDS
cdef dict _NO_CHANGES


@cython.final
cdef class UsedElements:
    cdef public list records
    cdef public dict unapplied
    cdef public CollectionIndex visible, seen
    cdef public object reported_exists, seen_guard
    cdef public bint is_shared, is_ended, is_confirmed_or_listed
    cdef public Record live_element
    cdef public Py_ssize_t read_in_step
    cdef uint64_t seen_fingerprint

    cdef add(self, Record record)
    cpdef note_change(self, Record record)


cpdef int kind_of(Record record) except -1
