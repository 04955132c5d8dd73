cimport cython

cdef bytes _LAST_HALF
cdef list _SUFFIXES
cdef Py_ssize_t _HALF_BYTES

@cython.locals(half=bytes, last=cython.uchar, text=cython.p_char)
cpdef tuple range_of(bytes digest)
