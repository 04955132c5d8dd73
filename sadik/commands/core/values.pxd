cimport cython


cdef Py_ssize_t _ITEM_BYTES
cdef tuple _SPECIALS
cdef dict _CODES
cdef object _Extension, _encode, _decode


cdef class Special:
    cdef public object value


@cython.final
cdef class Encoded(Special):
    pass


@cython.locals(size=Py_ssize_t, special=Special, text=bytes)
cpdef Py_ssize_t size_of(reply) except -1
cpdef _pack_special(Special reply)
cpdef _unpack_special(Py_ssize_t code, data)
