cimport cython

from sadik.commands.core.session cimport Session


@cython.final
cdef class ScriptStore:
    cdef public Session session
    cdef object _limits, _ask_others, _now_ns, _memory, _sources, _interpreter
    cdef dict _names
    cdef Py_ssize_t _bytes

    cpdef load(self, bytes source)
    cpdef source(self, bytes name)
