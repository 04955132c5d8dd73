cimport cython

from sadik.commands.core.call cimport Call
from sadik.kernels.native.collection_index cimport CollectionIndex
from sadik.node.data.records cimport Record


@cython.final
cdef class OrderedCollection:
    cdef Call _call
    cdef Record _owner
    cdef Py_ssize_t _kind
    cdef public CollectionIndex members
    cdef public Py_ssize_t length

    cpdef list entries(self, Py_ssize_t first, Py_ssize_t stop)
    cpdef bytes end(self, bint left)
    @cython.locals(outermost=list)
    cpdef list at_end(self, count, bint left)
    @cython.locals(entries=list)
    cpdef list pop(self, count, bint left)
    @cython.locals(positions=list, at=Py_ssize_t)
    cpdef push(self, list values, bint left)
    cpdef add(self, bytes position, bytes value)
    @cython.locals(call=Call, key_record=Record)
    cpdef open(self)
    cpdef remove(self, entries, bint keeps_key=*)


@cython.locals(count=Py_ssize_t, size=Py_ssize_t)
cpdef Py_ssize_t part_of(list values) except -1
