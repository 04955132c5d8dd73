cimport cython
from libc.stdint cimport int64_t, uint64_t

from sadik.kernels.native cimport typed, versions
from sadik.node.data.dot_source cimport DotSource
from sadik.node.data.timestamps cimport expiry_change_timestamp, fresh_timestamp, ttl_timestamp


cdef uint64_t _ALL_HIDDEN, _CREATED_NOW
cdef int _NO_FLAGS, _STRING_VALUE, _TOMBSTONE, _HEAD_VALUE, _HASH
cdef object _UNIT


cdef class RecordContainer(DotSource):
    cpdef bint has_elements(self, Record record) except -1
    cpdef uint64_t timestamp_of_write(
        self, Record record, uint64_t known, uint64_t fresh, bint deletes, bint may_repeat
    ) except? 0
    cpdef uint64_t update_earliest(self) except? 0
    cpdef before_change(self, Record record, bint overwrites_key)


@cython.final
cdef class Record:
    cdef public bytes bucket, key, name, digest, encoded, initial, in_engine, _payload
    cdef public DotSource dot_source
    cdef public RecordContainer container
    cdef public object collection, _view
    cdef public Record parent
    cdef public uint64_t flushed_at, cleared_at, _visible_after
    cdef public int64_t now_ms
    cdef int64_t _expires_at_ms
    cdef Py_ssize_t _metadata_at, _payload_at, _value_stop
    cdef public int seen_kind, element_kind
    cdef public bint readable, changed, is_current, is_foreign, _has_glance
    cdef bint _has_total, _was_readable

    cdef _cached_view(self)
    @cython.locals(visible_after=uint64_t, is_visible=bint)
    cdef _glance(self)
    @cython.locals(encoded=cython.p_char, has_siblings=bint)
    cdef bytes _string_payload(self)
    cdef _shown(self)
    cdef bint _exists(self) except -1
    cpdef put(self, payload, expires_at_ms=*, metadata=*, covers=*)
    @cython.locals(fresh=uint64_t, key=Record, key_expires=bint)
    cpdef add(self, units)
    cpdef open(self, int kind, expires_at_ms=*)
    cpdef forget_expiry(self)
    cdef bint _has_field_expiry_flag(self) except -1
    cdef bint _can_all_fields_expire(self) except -1
    @cython.locals(is_string=bint)
    cpdef rewrite(self, payload, expires_if_new_ms)
    @cython.locals(encoded=cython.p_char)
    cdef bytes _metadata(self)
    cpdef keep_newest(self)
    cpdef expire(self, expires_at_ms)
    cpdef delete(self, covers=*)
    cdef _renew_head(self, expires_at_ms, bint field_expiry_flag)
    @cython.locals(timestamp=uint64_t, known=uint64_t, current=bytes)
    cdef _write_head(
        self, int kind, uint64_t created, expires_at_ms, uint64_t clear_timestamp=*, bint field_expiry_flag=*
    )
    @cython.locals(fresh=uint64_t)
    cdef uint64_t _ttl_timestamp(self, uint64_t known) except? 0
    cpdef restore(self, bytes earlier)
    @cython.locals(set_max=uint64_t, timestamp=uint64_t, deletes=bint, gone_at_ms=int64_t, current=bytes)
    cdef _write(self, payload, expires_at_ms, metadata, covers=*, int flags=*, bint is_expiry_change=*)
    @cython.locals(
        hidden_through=uint64_t, key_max=uint64_t, context_max=uint64_t, fresh=uint64_t, backdated=uint64_t,
        may_repeat=bint
    )
    cdef uint64_t _write_timestamp(self, uint64_t set_max, covers, bint deletes, bint is_expiry_change) except? 0
    cdef _change_to(self, bytes written, bint overwrites_key)
    cdef int64_t _replaced_gone_at(self, current, covers) except? -2
    cdef _require_readable(self)
