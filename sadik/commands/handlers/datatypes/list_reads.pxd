cimport cython

from sadik.commands.core.arguments cimport option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.sorted_set_ranges cimport ByRank
from sadik.commands.core.values cimport Encoded
from sadik.kernels.native cimport typed
from sadik.kernels.native.collection_index cimport CollectionIndex


cpdef length(Call call)
@cython.locals(collection=CollectionIndex, span=ByRank, first=Py_ssize_t, stop=Py_ssize_t)
cpdef elements(Call call)
@cython.locals(collection=CollectionIndex, index=cython.longlong, rank=Py_ssize_t)
cpdef element(Call call)
cpdef indexes(Call call)
