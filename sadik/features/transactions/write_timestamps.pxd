cimport cython
from libc.stdint cimport uint64_t

from sadik.env.clock cimport wall_ms
from sadik.kernels.native cimport typed, versions
from sadik.node.buckets.bucket cimport Bucket
from sadik.node.data.batch_store cimport BatchStore
from sadik.node.data.records cimport Record, RecordContainer
from sadik.features.collections.used_elements cimport UsedElements, kind_of


cdef int _HASH, _LIST


cdef class WriteTimestamps(RecordContainer):
    cdef readonly BatchStore store
    cdef public Bucket bucket
    cdef public object now_ms
    cdef public bint needs_quorum, has_read, is_dependent
    cdef uint64_t _last_issued, _issue_limit, _step_timestamp, _backdating_min

    cdef _init_timestamps(self, BatchStore store, Bucket bucket, bint needs_quorum)
    cdef _advance_clock(self)
    cpdef uint64_t timestamp_above(self, uint64_t timestamp) except? 0
    cpdef note_unconditional_write(self)
    cpdef uint64_t timestamp_of_write(
        self, Record record, uint64_t known, uint64_t fresh, bint deletes, bint may_repeat
    ) except? 0
    cdef _begin_timestamp_step(self)
    cpdef uint64_t update_earliest(self) except? 0
    @cython.locals(elements=UsedElements)
    cdef uint64_t _timestamp_of_key(
        self, Record record, uint64_t known, uint64_t fresh, bint deletes, bint may_repeat
    ) except? 0
    @cython.locals(elements=UsedElements)
    cdef uint64_t _timestamp_of_element(
        self, Record record, uint64_t known, uint64_t fresh, bint deletes, bint may_repeat
    ) except? 0
    cdef uint64_t _backdated(self, Record record, uint64_t known, uint64_t fresh) except? 0
    cdef uint64_t _shared(self, uint64_t known, uint64_t fresh, bint may_repeat) except? 0
    cdef bint _has_outdated_timestamps(self) except -1
