cimport cython

from sadik.commands.values cimport Encoded


cdef tuple _SMALL


cpdef encode(reply, protocol)
cpdef bint is_reply(bytes data) except -1
@cython.locals(at=Py_ssize_t)
cdef bint _is_array(bytes data) except -1
