cimport cython

from sadik.commands.core.arguments cimport option_word, parse_integer


@cython.final
cdef class FieldPositions:
    cdef readonly Py_ssize_t start, count, step

    cdef Py_ssize_t at(self, Py_ssize_t number) except -1
    cdef FieldPositions after(self, Py_ssize_t count)


cpdef FieldPositions parse_fields(list words)
@cython.locals(positions=FieldPositions, at=Py_ssize_t, has_several=bint)
cpdef tuple parse_hexpire(list words, bytes unit, now_ms)
@cython.locals(positions=FieldPositions, at=Py_ssize_t, has_timer=bint)
cpdef tuple parse_options(list words, now_ms, bint has_values)
cdef FieldPositions _field_positions(list words, Py_ssize_t at, Py_ssize_t step, refusal)
cdef _time(list words, Py_ssize_t at, bytes unit, now_ms)
cdef _unknown_argument(bytes word)
