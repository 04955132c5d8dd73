cimport cython


@cython.locals(size=Py_ssize_t)
cpdef Py_ssize_t size_of(reply) except -1
