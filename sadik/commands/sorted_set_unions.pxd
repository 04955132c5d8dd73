cimport cython

from sadik.commands.arguments cimport option_word, parse_integer
from sadik.commands.call cimport Call
from sadik.commands.members cimport Computation
from sadik.commands.replies cimport encode
from sadik.commands.scores cimport parse_score
from sadik.commands.values cimport Encoded
from sadik.kernels.native cimport members as kernel
from sadik.kernels.native cimport resp, typed
from sadik.node.records cimport Record


@cython.final
cdef class _Source:
    cdef public kernel.Members members
    cdef double weight

    cpdef score(self, name)
    cpdef tuple page(self, cursor)
    cdef double _weighted(self, double score) except? -1


@cython.final
cdef class _Request:
    cdef public list sources
    cdef public object aggregate
    cdef public bint scores
    cdef public long long limit


@cython.locals(total=double)
cpdef double _sum(double one, double other) noexcept
cpdef _union(_Request request)
cpdef _add_all(_Request request, list page, dict found)
cpdef _intersection(_Request request)
@cython.locals(other=_Source, others=list)
cpdef _add_common(_Request request, list page, dict found)
cpdef _difference(_Request request)
@cython.locals(other=_Source, others=list)
cpdef _add_own(_Request request, list page, dict found)
@cython.locals(owner=Record)
cpdef _look(Call call, bytes key)
cdef bytes _encoded(list ordered, protocol, bint with_scores)
@cython.locals(request=_Request)
cpdef _shown(combine, options, Call call)
cpdef _stored(combine, options, Call call)
cpdef zintercard(Call call)
@cython.locals(arguments=list, keys=list, rest=list, found=list, weights=list)
cpdef _Request _request(Call call, Py_ssize_t count_at, options)
