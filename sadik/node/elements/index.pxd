cimport cython


@cython.final
cdef class Kept:
    cdef public object members, key, kind, life, _record, _view
    cdef public Py_ssize_t size
    cdef public dict known


cdef class MemberIndex:
    cdef public object update, _engine, _entropy, _life, _on_unreadable, _index
    cdef public list _listeners
    cdef public dict _kept
    cdef public Py_ssize_t bytes_used, _bytes_max

    @cython.locals(kept=Kept)
    cpdef Kept get(self, bytes digest)
    @cython.locals(kept=Kept)
    cpdef Kept find(self, bytes name, bytes digest, kind, floor)
    @cython.locals(limit=Py_ssize_t)
    cpdef check_room(self, members, Py_ssize_t more)
    cdef bint _raise(self, found, floor) except -1
    @cython.locals(size=Py_ssize_t)
    cdef _keep(self, bytes digest, Kept kept)
