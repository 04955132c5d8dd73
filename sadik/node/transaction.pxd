cimport cython

from sadik.node.copies cimport Copies
from sadik.node.elements.index cimport Kept, MemberIndex
from sadik.node.records cimport Record


cdef object _address_name, _name_digest, _digest
cdef tuple _KIND_BYTES


@cython.final
@cython.no_gc
@cython.freelist(128)
cdef class Elements:
    cdef public dict records, unshown
    cdef public object members, exists
    cdef public bint is_shared, is_ended, is_compared
    cdef public Record witness
    cdef public Py_ssize_t read_in
    cdef public object lent, returned


@cython.final
cdef class Transaction:
    cdef public object vnodes, bucket, now_ms, horizon, on_key, on_progress, loaded
    cdef public Copies copies
    cdef public bint asks, is_blind, is_fragile, has_loans, is_guessed, is_one_group
    cdef public list unasked, used, log
    cdef public dict uncompared
    cdef public Py_ssize_t size, blanks, draws, hits, misses
    cdef object _actor, _loans, _prepare, _get, _floor, _ticket, _name, _rule, _stamp, _stamp_limit
    cdef readonly MemberIndex index
    cdef Py_ssize_t _set_bytes_max, _siblings_max, _step
    cdef bint _any_loans, _keeps_newest, _limits_siblings, _is_stored, _is_committed
    cdef dict _keys, _shown, _lending
    cdef list _records, _seen, _seen_loans

    @cython.locals(record=Record)
    cpdef Record key(self, bytes key)
    @cython.locals(record=Record, elements=Elements)
    cpdef Record element(self, Record owner, Py_ssize_t kind, bytes name)
    @cython.locals(record=Record)
    cpdef Record new_element(self, Record owner, Py_ssize_t kind, bytes name)
    @cython.locals(record=Record, elements=Elements)
    cdef Record _element(self, Record owner, bytes element, bint is_new=*)
    cdef Elements _elements_of(self, Record owner)
    @cython.locals(record=Record, readable=bint)
    cdef Record _load(self, bytes key, bytes name, bytes place, Record owner, bytes element, bint is_new)
    cdef bint _is_lent(self, Record owner) except -1
    cdef _note(self, Record record)
    cdef _check_failed(self, place)
    @cython.locals(elements=Elements)
    cpdef before_change(self, Record record, bint ends_key)
    @cython.locals(elements=Elements)
    cpdef members(self, Record owner, kind)
    @cython.locals(record=Record, elements=Elements)
    cdef _show(self, Record owner)
    cdef _stored_members(self, Record owner, Elements elements, kind)
    @cython.locals(kept=Kept)
    cdef _own_members(self, Record owner, kind, floor, copy)
    @cython.locals(record=Record, elements=Elements)
    cpdef has_elements(self, Record owner)
    @cython.locals(record=Record)
    cdef bint _search(self, Record owner, Elements elements) except -1
    @cython.locals(elements=Elements)
    cpdef lent(self, Record owner)
    @cython.locals(record=Record, elements=Elements)
    cdef _hide(self, Record owner, positions)
    @cython.locals(elements=Elements)
    cpdef bint is_found(self, Record owner) except -1
    cpdef Py_ssize_t begin_step(self) except -1
    @cython.locals(record=Record, at=Py_ssize_t, stored=bytes)
    cpdef check_changes(self, Py_ssize_t mark)
    @cython.locals(record=Record, at=Py_ssize_t, found=dict)
    cpdef dict keys_written(self, Py_ssize_t first, Py_ssize_t stop)
    @cython.locals(record=Record)
    cpdef close(self)
    @cython.locals(record=Record, at=Py_ssize_t, kept=Kept)
    cpdef is_valid(self)
    @cython.locals(record=Record)
    cpdef list changes(self)
    @cython.locals(record=Record)
    cpdef release(self)


cdef int _kind_of(Record record) except -1
