cimport cython
from libc.stdint cimport int64_t


cdef object _INCOMPLETE, _OPENED, _DROPPED
cdef bytes _LINE_END
cdef int _ERROR, _VERBATIM, _PUSH
cdef Py_ssize_t _ITEM_BYTES, _DEPTH_MAX, _LINE_BYTES_MAX
cdef Py_ssize_t _DIGITS_MAX
cdef list _LENGTH_LINES


@cython.final
cdef class _Aggregate:
    cdef int kind
    cdef int64_t left
    cdef list items

    cdef close(self)


@cython.final
cdef class Parser:
    cdef public object on_push
    cdef bytes _data
    cdef list _pieces, _open
    cdef Py_ssize_t _at
    cdef int64_t _reply_bytes_max, _bytes_needed, _reply_bytes, _number

    cpdef list feed(self, data)
    @cython.locals(top=_Aggregate)
    cdef _add_item(self, item, list replies)
    @cython.locals(data=bytes, at=Py_ssize_t, end=Py_ssize_t, kind=cython.uchar, number=int64_t)
    cdef _item(self)
    @cython.locals(data=bytes, number=int64_t, is_negative=bint, first=Py_ssize_t, end=Py_ssize_t)
    cdef Py_ssize_t _end_of_number(self, Py_ssize_t start) except -1
    cdef bint _is_line_end(self, Py_ssize_t at) except -1
    @cython.locals(opened=_Aggregate)
    cdef _aggregate(self, int kind, int64_t count)
    @cython.locals(data=bytes, text=bytes, stop=int64_t)
    cdef _string(self, int kind, Py_ssize_t start, int64_t length)
    @cython.locals(size=Py_ssize_t)
    cdef _consume(self, Py_ssize_t stop)
    cdef _check_size(self, int64_t more)


@cython.locals(parts=list)
cpdef bytes encode(arguments)
cdef bytes _length_line(Py_ssize_t length)
@cython.locals(kind=cython.uchar)
cdef _scalar(bytes line)
cdef _integer(bytes text)
