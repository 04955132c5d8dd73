cimport cython

from sadik.kernels.native cimport digest

cdef Py_ssize_t _SEARCHED_MAX, _ERROR


@cython.final
cdef class KeysAhead:
    cdef readonly bytes digests
    cdef list _keys, _names
    cdef Py_ssize_t _at, _taken
    cdef bytes _status, _data, _offsets

    @cython.locals(index=Py_ssize_t)
    cdef bint find(self, bytes key) except -1
    cdef bytes name(self)
    @cython.locals(digests=cython.p_char)
    cdef bytes digest(self)
    @cython.locals(data=cython.p_char, start=Py_ssize_t, stop=Py_ssize_t)
    cdef bytes stored(self)
    @cython.locals(offset=Py_ssize_t, at=Py_ssize_t)
    cdef Py_ssize_t _offset(self, Py_ssize_t number) except -1
