cimport cython

from sadik.commands.arguments cimport option_word, parse_integer
from sadik.commands.call cimport Call
from sadik.commands.scores cimport parse_score
from sadik.kernels.native cimport typed
from sadik.kernels.native.members cimport Members


@cython.final
cdef class _Order:
    cdef object by, offset, count, store
    cdef bint sorts, descending, alpha
    cdef list gets


@cython.locals(order=_Order, at=Py_ssize_t, word=bytes)
cdef _Order _parse(words, bint may_store)
cdef list _look_up(Call call, bytes pattern, elements)
cdef _number(bytes weight)
@cython.locals(members=Members, kind=int, elements=list)
cdef list _sorted(Call call, _Order order)
@cython.locals(order=_Order)
cpdef sort(Call call)
