cimport cython


# The transaction of a record ends its cycles (`release`), so the collector need not look at it.
@cython.final
@cython.no_gc
cdef class Record:
    cdef public bytes bucket, key, name, digest, stored, first, base, element
    cdef public object floor, now_ms, mint, journal, collection, fastest, _view, _viewed_bottom
    cdef public object bottom, _expires_at_ms, _value, _total
    cdef public int seen_kind
    cdef public Record owner
    cdef public bint readable, changed, is_current, is_foreign

    cdef _look(self)
    cdef _shown(self)
    cdef bint _exists(self) except -1
    cdef _write_head(self, kind, created, expires_at_ms, floor=*)
    cpdef restore(self, tuple state)
    cpdef tuple state(self)
    cdef _created(self)
    cdef _write(self, covers, flags, payload, expires_at_ms, metadata, bint gives_way=*)
    cdef _stamp_above(self, stored, known=*)
    cdef _take(self, bytes written, bint ends_key)
    cdef _all_gone_at(self, current, covers)
    cdef _require_readable(self)
