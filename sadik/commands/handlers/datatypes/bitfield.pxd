cimport cython

from sadik.commands.core.arguments cimport check_string_bytes, option_word, parse_integer
from sadik.commands.handlers.datatypes.bits cimport parse_bit_offset
from sadik.commands.core.call cimport Call


# Widths and values stay Python's integers, because a field and its neighbours may take more than 64 bits.
@cython.final
cdef class _Field:
    cdef object width, _trailing_bits
    cdef bint is_signed
    cdef Py_ssize_t offset, stop

    cpdef read(self, data)
    cpdef write(self, bytearray data, number)
    cpdef fit(self, number, bytes overflow)
    @cython.locals(at=Py_ssize_t, number=object)
    cdef _covering_bytes(self, data)
    cdef _wrap(self, number)


@cython.locals(at=Py_ssize_t, count=Py_ssize_t, word=bytes, words=list)
cdef list _parse(list arguments)
cdef _Field _parse_field(bytes kind, bytes offset)
@cython.locals(field=_Field, length=Py_ssize_t)
cpdef bitfield(bint read_only, Call call)
@cython.locals(field=_Field, word=bytes)
cdef _apply(tuple operation, bytearray data)
