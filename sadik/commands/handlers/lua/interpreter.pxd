cimport cython

from sadik.commands.core.replies cimport encode
from sadik.kernels.native cimport collection_index, resp


cdef Py_ssize_t _RESERVE_BYTES, _SLACK_BYTES, _STACK_WORDS_MAX, _DIRECT_MAX, _LONG_BYTES
cdef object _AS_IS, _OK, _RESP, _ENDED, _ITEMS, _UNUSUAL, _WHOLE_MIN, _WHOLE_MAX


@cython.final
cdef class Interpreter:
    cdef object _lua, _host, _host_call, _failure, _memory_error, _memory_used, _too_long
    cdef object _protocol, _compile, _forget, _run, _is_late, _limit, _words, _now_ns, _begun_ns
    cdef Py_ssize_t _bytes_max, _memory_max

    @cython.locals(size=Py_ssize_t, words=list)
    cpdef run(self, name, list keys, list arguments, host, protocol)
    cdef _for_lua(self, reply)
    @cython.locals(size=Py_ssize_t, items=list)
    cdef tuple _items(self, list reply)
    @cython.locals(used=Py_ssize_t, wanted=Py_ssize_t)
    cdef _reserve_memory(self, Py_ssize_t size)


@cython.locals(texts=list, at=Py_ssize_t)
cdef list _texts(tuple words)
