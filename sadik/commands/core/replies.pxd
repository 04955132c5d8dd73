cimport cython

from sadik.commands.core.values cimport Encoded, Special
from sadik.kernels.native cimport collection_index, resp


cdef tuple _SMALL
cdef object _INT64_MIN, _INT64_MAX


@cython.locals(number=cython.longlong)
cpdef encode(reply, protocol)
cdef bytes _array(list items, protocol)
cdef _special(Special reply, protocol)
cdef _marked(bytes marker, encoded, protocol)
cpdef bint is_reply(bytes data) except -1
@cython.locals(at=Py_ssize_t)
cdef bint _is_array(bytes data) except -1
