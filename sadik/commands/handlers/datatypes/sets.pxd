cimport cython

from sadik.commands.core.arguments cimport default_expiry_ms, option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.hashes cimport check_kind
from sadik.commands.handlers.datatypes.whole_collections cimport Computation, pick, scan, take
from sadik.commands.core.values cimport Encoded
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport typed
from sadik.node.data.records cimport Record


@cython.locals(member=Record, added=Py_ssize_t)
cpdef sadd(Call call)
cpdef srem(Call call)
cpdef sismember(Call call)
cpdef smismember(Call call)
cpdef smembers(Call call)
cpdef scard(Call call)
cpdef sscan(Call call)
cpdef srandmember(Call call)
@cython.locals(collection=kernel.CollectionIndex, taken=list)
cpdef spop(Call call)
@cython.locals(source=Record, destination=Record, member=Record)
cpdef smove(Call call)
@cython.locals(other=kernel.CollectionIndex)
cdef list _filter(list names, others, bint is_in)
cdef list _sets_of(Call call, list records)
cpdef _combine_and_reply(combine, Call call)
cpdef _combine_and_store(combine, Call call)
cpdef sintercard(Call call)
