cimport cython

from sadik.commands.arguments cimport option_word, parse_integer
from sadik.commands.call cimport Call
from sadik.commands.replies cimport encode
from sadik.commands.scores cimport parse_score
from sadik.commands.values cimport Encoded
from sadik.kernels.native cimport members as kernel
from sadik.kernels.native cimport typed


@cython.final
cdef class _Source:
    cdef public kernel.Members members
    cdef double weight

    cpdef score(self, name)
    cdef double _weighted(self, double score) except? -1


cpdef _look(Call call, bytes key)
cpdef _request(Call call, count_at, options)
