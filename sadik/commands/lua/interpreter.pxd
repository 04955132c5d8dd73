cimport cython

from sadik.commands.replies cimport encode


@cython.final
cdef class Interpreter:
    cdef object _lua, _host, _failure, _memory_error, _too_long, _compile, _forget, _run, _is_late
    cdef Py_ssize_t _bytes_max

    @cython.locals(size=Py_ssize_t)
    cpdef run(self, name, keys, arguments, host, protocol)
    @cython.locals(used=Py_ssize_t)
    cdef _make_room(self, Py_ssize_t size)
