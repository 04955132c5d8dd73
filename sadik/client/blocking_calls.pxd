cimport cython


cdef object monotonic, getpid, os_read, os_write, _get_running_loop, _set_running_loop, _READ_BYTES
cdef double _BORROW_S


@cython.final
cdef class _Socket:
    cdef readonly object connection
    cdef readonly bint is_borrowed
    cdef readonly double until
    cdef object _protocol, _descriptor, _poll

    cdef bytes write(self, bytes data)
    cdef bint wait(self, double timeout_s) except -1
    cdef bint read(self) except -1


@cython.final
cdef class _Call:
    cdef _Socket socket
    cdef bint writes


@cython.final
cdef class BlockingCalls:
    cdef object _loop, _lock, _process
    cdef dict _sockets
    cdef _Call _starting

    @cython.locals(call=_Call)
    cpdef run(self, work)
    @cython.locals(socket=_Socket)
    cdef _run(self, _Call call, work)
    cdef _start(self, _Call call, work)
    @cython.locals(call=_Call, socket=_Socket)
    cpdef bint borrow(self, connection, double until, bint writes) except -1
    cdef _give_back(self, _Call call)
