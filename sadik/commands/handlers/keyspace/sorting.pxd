cimport cython

from sadik.commands.core.arguments cimport option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.ordered cimport part_of
from sadik.commands.handlers.datatypes.scores cimport parse_score
from sadik.commands.handlers.datatypes.whole_collections cimport fits_one_commit
from sadik.commands.core.replies cimport encode
from sadik.commands.core.values cimport size_of
from sadik.kernels.native cimport typed
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.data.records cimport Record


@cython.final
cdef class _SortOptions:
    cdef public object by, offset, count, sorts, descending, alpha, gets, store


cpdef _parse(words, may_store)
cpdef bytes stored_key(arguments)
cpdef _look_up(Call call, wanted)
@cython.locals(record=Record)
cpdef bytes _value(Call call, bytes pattern, bytes element)
cpdef _number(bytes weight)
cpdef _window(options, CollectionIndex collection)
cpdef sort(Call call)
@cython.locals(key_record=Record)
cpdef _store(bytes key, list parts, done, Call call)
