cimport cython

from sadik.commands.core.call cimport Call
from sadik.kernels.native cimport typed
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.data.records cimport Record
from sadik.features.collections cimport stream_records as records
from sadik.features.collections.stream_records cimport GroupProgress


@cython.final
cdef class ConsumerGroup:
    cdef readonly Call call
    cdef readonly Record owner
    cdef readonly bytes name, prefix
    cdef object _series, _progress, _gaps

    cpdef Record record(self, bytes name)
    @cython.locals(progress=GroupProgress)
    cpdef GroupProgress _read_progress(self)
    cpdef recount(self, GroupProgress progress)
    cpdef save(self)
    cpdef has_all_of(self, gap)
    cpdef store_gap(self, gap)
    cpdef note_missing(self, gap)
    cpdef bytes consumer_name(self, bytes consumer)
    cpdef touch(self, bytes consumer, is_active)
    cpdef pending_ranks(self, low=*, high=*, bytes consumer=*)
    cpdef list pending_with(self, number)
    cpdef put_pending(self, pending)
    cpdef assign(self, pending)
    cpdef remove_pending(self, pending)
    cpdef release(self, pending)
    cpdef release_all(self, number)
    cpdef acknowledge(self, number)


@cython.locals(collection=CollectionIndex)
cpdef ConsumerGroup find_group(Call call, Record key_record, bytes name)
@cython.locals(group=ConsumerGroup)
cpdef ConsumerGroup require_group(Call call, Record key_record, bytes name, where=*)
cpdef list groups_in(Call call, CollectionIndex collection)
