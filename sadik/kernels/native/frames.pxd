# The classes that compiled modules use directly. Their contract is ../reference/frames.py.

cimport cython
from cpython.object cimport PyObject
from libc.stdint cimport int64_t, uint64_t


@cython.final
cdef class Frame:
    cdef readonly unsigned char kind
    cdef readonly object request, payload


cdef class Traffic:
    cdef public int64_t frames_out, frames_in, bytes_out, bytes_in


@cython.final
cdef class Writer:
    cdef readonly object payload_bytes_max
    cdef public Traffic traffic
    cdef readonly int64_t messages
    cdef uint64_t limit
    cdef Py_ssize_t joined_max
    cdef PyObject* data            # a bytes object whose size is the capacity
    cdef Py_ssize_t start
    cdef readonly Py_ssize_t held_bytes
    cdef int64_t frames

    cpdef bint add(self, int kind, uint64_t request, parts, Py_ssize_t held_bytes_max) except -1
    cpdef bytes take(self)
    cdef void close_frame(self) noexcept
    cdef int grow(self, Py_ssize_t more) except -1


@cython.final
cdef class Inbox:
    cdef object wake
    cdef list batches              # (kind, messages) for each batched kind that has messages
    cdef list others
    cdef readonly bint awake
    cdef readonly Py_ssize_t request_reads
    cdef char is_gathered[256]

    cpdef put(self, node, int lane, list messages)
    cpdef tuple take(self)
    cdef int add_to_batch(self, int kind, tuple message) except -1


cpdef Py_ssize_t try_send(int descriptor, bytes data) except -1
