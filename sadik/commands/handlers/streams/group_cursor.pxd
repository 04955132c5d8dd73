cimport cython

from sadik.commands.handlers.streams.consumer_group cimport ConsumerGroup
from sadik.commands.handlers.streams.entry_ids cimport last_id_of
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.features.collections cimport stream_records as records
from sadik.features.collections.stream_records cimport GroupProgress, count_of, id_in, ranks_of_ids


@cython.final
cdef class StreamCounts:
    cdef readonly object length, first_id, last_id, added, max_deleted

    cpdef has_deletes_from(self, number)
    cpdef added_up_to(self, number)


@cython.final
cdef class EntryPortion:
    cdef public list entries
    cdef readonly Py_ssize_t left, size

    cpdef list fill(self, entries)


@cython.locals(progress=GroupProgress)
cpdef take_undelivered(ConsumerGroup group, EntryPortion portion)
cpdef list _stored_gaps(ConsumerGroup group)
cpdef _take_late(ConsumerGroup group, gap, EntryPortion portion)
@cython.locals(collection=CollectionIndex, progress=GroupProgress, counts=StreamCounts)
cpdef _take_new(ConsumerGroup group, EntryPortion portion)
@cython.locals(progress=GroupProgress)
cpdef _forget_ended_series(ConsumerGroup group)
