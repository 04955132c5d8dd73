cimport cython
from libc.stdint cimport uint64_t

from sadik.commands.core.arguments cimport check_value_bytes, option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.list_positions cimport mark_of
from sadik.commands.handlers.datatypes.ordered cimport OrderedCollection
from sadik.commands.handlers.streams.stream_series cimport link
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport resp, typed
from sadik.node.data.records cimport DotSource


cdef uint64_t _PART_MAX
cdef int _STREAM


@cython.final
cdef class Trim:
    cdef bytes by, references
    cdef object threshold, limit
    cdef bint creates
    cdef Py_ssize_t stop


@cython.locals(first=bytes, dash=bytes, second=bytes)
cpdef parse_id(bytes text, sequence=*)
cdef _part_of(bytes text)
cpdef bytes _name_above(number)
cpdef id_text(number)
@cython.locals(number=uint64_t, at=Py_ssize_t, text=cython.p_uchar)
cdef uint64_t _number_at(bytes name, Py_ssize_t first) except? 0
cdef bytes _text_in(bytes name)
cdef Py_ssize_t _first_rank(OrderedCollection stream) except -1
cdef bytes _last_name(kernel.CollectionIndex collection)
cdef bytes _own_id(Call call, bytes name)
@cython.locals(time_ms=uint64_t, sequence=uint64_t)
cdef bytes _new_name(bytes wanted, bytes last, uint64_t now_ms, unsigned int mark)
@cython.locals(trim=Trim, at=Py_ssize_t, word=bytes, has_more=bint, is_rough=bint, has_limit=bint)
cdef Trim _parse_trim(list words, bint adds)
cdef _not_negative(bytes word, bytes text)
cpdef _remove(OrderedCollection stream, entries)
@cython.locals(stream=OrderedCollection)
cdef tuple _trim(Call call, Trim trim, stage)
cpdef _trim_by(list words, stage, Call call)
@cython.locals(stream=OrderedCollection, trim=Trim, dot_source=DotSource, given=bytes, fields=list, is_zero=bint, name=bytes, value=bytes)
cpdef add(Call call)
cpdef trim_entries(Call call)
cpdef delete(Call call)
@cython.locals(stream=OrderedCollection)
cpdef delete_ids(Call call, list numbers)
@cython.locals(stream=OrderedCollection)
cpdef length(Call call)
cpdef parse_bound(bytes text, bint is_end)
@cython.locals(selected=list)
cpdef _range(kernel.CollectionIndex collection, low, high, count, bint reverse=*)
cpdef entries(bint reverse, Call call)
cpdef last_id_of(kernel.CollectionIndex collection)
cpdef entry_reply(bytes name, bytes value)
@cython.locals(positions=dict, at=Py_ssize_t)
cdef tuple _read_options(arguments)
@cython.locals(options=dict, stop=Py_ssize_t, at=Py_ssize_t, word=bytes)
cpdef parse_read(arguments, bint has_group=*)
cpdef check_may_block(Call call, wanted)
cpdef by_key(Call call, found)
