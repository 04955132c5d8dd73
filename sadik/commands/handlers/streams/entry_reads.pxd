cimport cython

from sadik.commands.core.arguments cimport option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.ordered cimport OrderedCollection
from sadik.commands.handlers.streams.entry_ids cimport first_rank, id_text, id_text_in, name_above, parse_bound, parse_id
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport resp, typed


cdef int _STREAM


@cython.locals(stream=OrderedCollection)
cpdef length(Call call)
@cython.locals(selected=list)
cpdef _range(kernel.CollectionIndex collection, low, high, count, bint reverse=*)
cpdef entries(bint reverse, Call call)
cpdef entry_reply(bytes name, bytes value)
@cython.locals(positions=dict, at=Py_ssize_t)
cdef tuple _read_options(arguments)
@cython.locals(options=dict, stop=Py_ssize_t, at=Py_ssize_t, word=bytes)
cpdef parse_read(arguments, bint has_group=*)
cpdef check_may_block(Call call, wanted)
cpdef by_key(Call call, found)
