cimport cython


@cython.final
cdef class _Aggregate:
    cdef int kind
    cdef object left
    cdef list items

    cdef close(self)


cdef class Parser:
    cdef public object on_push
    cdef readonly bytearray _buffer
    cdef object _reply_bytes_max, _taken
    cdef Py_ssize_t _at, _searched
    cdef tuple _bulk
    cdef list _open

    @cython.locals(top=_Aggregate)
    cdef _add_item(self, item, list replies)
    @cython.locals(line=bytes, kind=cython.uchar)
    cdef _item(self)
    @cython.locals(opened=_Aggregate)
    cdef _aggregate(self, int kind, count)
    cdef _string(self, int kind, length)
    @cython.locals(at=Py_ssize_t, end=Py_ssize_t)
    cdef bytes _line(self)
    cdef _charge(self, count)


cdef _scalar(unsigned char kind, bytes text)
cdef _count(bytes text)
cdef _integer(bytes text)
