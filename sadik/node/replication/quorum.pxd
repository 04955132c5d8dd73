cimport cython

from sadik.node.records cimport Record
from sadik.node.copies cimport Copies
from sadik.node.transaction cimport Transaction


@cython.final
cdef class Asking:
    cdef public Transaction transaction
    cdef public list records
    cdef public Py_ssize_t open
    cdef public bint is_same
    cdef object _done

    @cython.locals(copies=Copies)
    cpdef take_whole(self, tuple whole, found)
    cpdef count(self)


@cython.locals(record=Record)
cdef _note_asked(Copies copies, list records)
