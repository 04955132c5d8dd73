cimport cython

from sadik.commands.core.call cimport Call
from sadik.commands.core.command cimport number_of


cdef int _ZERO, _MINUS, _UPPER_A, _UPPER_Z


@cython.locals(number=Py_ssize_t)
cpdef parse_integer(bytes argument, refusal=*)
cpdef bint is_integer(bytes argument) except -1
@cython.locals(byte=cython.uchar)
cpdef bytes option_word(bytes argument)
cpdef check_value_bytes(server, length)
cpdef check_string_bytes(Call call, length)
cpdef default_expiry_ms(Call call)
