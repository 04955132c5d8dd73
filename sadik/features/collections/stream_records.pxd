cimport cython

from sadik.kernels.native cimport resp, typed
from sadik.kernels.native.collection_index cimport CollectionIndex

cdef Py_ssize_t _SHORT_DIGITS, _PAGE
cdef list _BYTES
cdef object _number_of


@cython.final
cdef class GroupProgress:
    cdef public object cursor, entries_read, start, created_ms, epoch, stale_ms
    cdef public dict reached

    cpdef bytes encode(self)
    cpdef reached_in(self, tag, series)
    cpdef list open_gaps(self, series)


cpdef bytes encode_numbers(numbers)
@cython.locals(words=list, at=Py_ssize_t)
cpdef list numbers_in(bytes value)
cpdef number_under(CollectionIndex collection, bytes name)
cpdef bytes _sized(bytes text)
@cython.locals(stop=Py_ssize_t)
cpdef _split_sized(bytes text)
@cython.locals(stem=bytes)
cpdef ranks_under(CollectionIndex collection, bytes prefix)
cpdef ranks_of_ids(CollectionIndex collection, low=*, high=*, bytes prefix=*)
cpdef count_of(ranks)
cpdef elements_at(CollectionIndex collection, first, stop)
@cython.locals(first=Py_ssize_t, stop=Py_ssize_t)
cpdef list elements_under(CollectionIndex collection, bytes prefix)
cpdef id_in(bytes entry)
cpdef tag_in(bytes entry)
cpdef predecessor_in(bytes entry)
cpdef bytes linked_name(number, bytes tag, predecessor)
cpdef series_in(CollectionIndex collection)
cpdef entries_added(CollectionIndex collection, series=*)
cpdef bytes group_prefix(bytes group)
cpdef is_of_group(bytes element)
cpdef bytes owner_prefix(bytes prefix, bytes consumer)
cpdef gap_in(bytes name, written_ms)
@cython.locals(progress=GroupProgress)
cpdef backlog_of(CollectionIndex collection, bytes name)
cpdef pending_in(bytes rest, bytes value)
@cython.locals(first=Py_ssize_t, stop=Py_ssize_t)
cpdef list consumers_in(CollectionIndex collection, bytes prefix)
@cython.locals(first=Py_ssize_t, stop=Py_ssize_t)
cpdef pending_by_owner(CollectionIndex collection, bytes prefix)
cpdef list all_gaps(CollectionIndex collection, bytes prefix, GroupProgress progress)
cpdef is_entry_name(bytes name)
cpdef _shape_in_group(bytes rest)
@cython.locals(number=cython.longlong, byte=cython.uchar)
cdef _number_in(bytes word)
