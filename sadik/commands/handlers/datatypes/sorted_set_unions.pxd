cimport cython
from libc cimport math

from sadik.commands.core.arguments cimport option_word, parse_integer
from sadik.commands.core.call cimport Call
from sadik.commands.handlers.datatypes.whole_collections cimport Computation
from sadik.commands.core.replies cimport encode
from sadik.commands.handlers.datatypes.scores cimport parse_score
from sadik.commands.core.values cimport Encoded
from sadik.kernels.native cimport collection_index as kernel
from sadik.kernels.native cimport resp, typed
from sadik.node.data.records cimport Record


@cython.final
cdef class _WeightedSet:
    cdef public kernel.CollectionIndex members
    cdef double weight

    cpdef score(self, name)
    cpdef tuple page(self, cursor)
    cdef double _weighted(self, double score) except? -1


@cython.final
cdef class _UnionArguments:
    cdef public list sources
    cdef public object aggregate
    cdef public bint scores
    cdef public long long limit


@cython.locals(total=double)
cpdef double _sum(double first, double second) noexcept
cpdef _union(_UnionArguments request)
cpdef _add_all(_UnionArguments request, list page, dict result)
cpdef _intersection(_UnionArguments request)
@cython.locals(other=_WeightedSet, others=list)
cpdef _add_common(_UnionArguments request, list page, dict result)
cpdef _difference(_UnionArguments request)
@cython.locals(other=_WeightedSet, others=list)
cpdef _add_own(_UnionArguments request, list page, dict result)
@cython.locals(owner=Record)
cpdef _input_set(Call call, bytes key)
cdef bytes _encoded(list ordered, protocol, bint with_scores)
@cython.locals(request=_UnionArguments)
cpdef _combine_and_reply(combine, options, Call call)
cpdef _combine_and_store(combine, options, Call call)
cpdef zintercard(Call call)
@cython.locals(arguments=list, keys=list, rest=list, collections=list, weights=list)
cpdef _UnionArguments _parse_arguments(Call call, Py_ssize_t count_at, options)
