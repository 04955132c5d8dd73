cimport cython

cdef bytes _LAST_HALF
cdef list _SUFFIXES
cdef Py_ssize_t _HALF_BYTES

@cython.locals(half=bytes, low_byte=cython.uchar, chars=cython.p_char)
cpdef tuple range_of(bytes digest)
