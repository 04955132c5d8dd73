cimport cython

from sadik.commands.core.arguments cimport option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.whole_collections cimport pick, scan, take
from sadik.commands.handlers.datatypes.scores cimport parse_bound
from sadik.commands.core.values cimport Encoded
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport typed
from sadik.node.data.records cimport Record


cdef class ElementRange:
    cpdef (Py_ssize_t, Py_ssize_t) ranks(self, kernel.CollectionIndex collection) except *


cdef class ByScore(ElementRange):
    cdef double _least, _most
    cdef bint _is_open, _is_open_above

    cpdef (Py_ssize_t, Py_ssize_t) ranks(self, kernel.CollectionIndex collection) except *


cdef class ByName(ElementRange):
    cdef bytes _low, _high
    cdef bint _is_empty, _is_open, _is_open_above, _reverse

    cpdef (Py_ssize_t, Py_ssize_t) ranks(self, kernel.CollectionIndex collection) except *


cdef class ByRank(ElementRange):
    cdef Py_ssize_t _start, _end
    cdef bint _reverse

    cpdef (Py_ssize_t, Py_ssize_t) ranks(self, kernel.CollectionIndex collection) except *


@cython.final
cdef class RangeQuery:
    cdef ElementRange span
    cdef bint reverse, scores
    cdef Py_ssize_t offset, most

    @cython.locals(first=Py_ssize_t, stop=Py_ssize_t, length=Py_ssize_t, skipped=Py_ssize_t)
    cdef (Py_ssize_t, Py_ssize_t) ranks(self, kernel.CollectionIndex collection) except *


cdef _parse_name(bytes text)
@cython.locals(at=Py_ssize_t, is_backward=bint, scores=bint, word=bytes)
cpdef RangeQuery parse_range(list arguments, by, reverse, bint stores)
@cython.locals(collection=kernel.CollectionIndex, query=RangeQuery, first=Py_ssize_t, stop=Py_ssize_t)
cpdef zrange(by, reverse, Call call)
cpdef zcard(Call call)
@cython.locals(collection=kernel.CollectionIndex, span=ElementRange, first=Py_ssize_t, stop=Py_ssize_t)
cpdef zcount(by, Call call)
@cython.locals(collection=kernel.CollectionIndex, options=list)
cpdef zrank(bint reverse, Call call)
cpdef zremrange(by, Call call)
@cython.locals(
    collection=kernel.CollectionIndex, key_record=Record, first=Py_ssize_t, stop=Py_ssize_t, count=Py_ssize_t
)
cpdef _remove_range(ElementRange span, removed, stage, Call call)
@cython.locals(collection=kernel.CollectionIndex, part=Py_ssize_t, first=Py_ssize_t, taken=list)
cpdef tuple pop_members(Call call, Record key_record, long long count, bint reverse)
@cython.locals(taken=list)
cpdef zpop(bint reverse, Call call)
cpdef zrandmember(Call call)
cpdef zscan(Call call)
