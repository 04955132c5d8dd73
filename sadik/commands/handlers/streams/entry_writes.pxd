cimport cython

from sadik.commands.core.arguments cimport check_value_bytes, option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.list_positions cimport mark_of
from sadik.commands.handlers.datatypes.ordered cimport OrderedCollection
from sadik.commands.handlers.streams.entry_ids cimport first_rank, id_text, id_text_in, in_own_range
from sadik.commands.handlers.streams.entry_ids cimport last_id_of, last_name_of, next_name, parse_id
from sadik.commands.handlers.streams.stream_series cimport link
from sadik.kernels.native cimport resp, typed
from sadik.node.data.dot_source cimport DotSource


cdef int _STREAM


@cython.final
cdef class Trim:
    cdef bytes by, references
    cdef object threshold, limit
    cdef bint creates
    cdef Py_ssize_t stop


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
