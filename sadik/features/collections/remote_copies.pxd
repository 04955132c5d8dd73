cimport cython


@cython.final
cdef class SentFingerprints:
    cdef readonly object node, layout
    cdef readonly dict by_digest


@cython.final
cdef class RemoteCopies:
    cdef public Py_ssize_t asks
    cdef public set asked, compared
    cdef public dict sets, collections, leader_metadata, failed, refused
    cdef public object late
