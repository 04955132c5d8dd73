cimport cython


@cython.final
cdef class SentFingerprints:
    cdef readonly object node, routes_tag
    cdef readonly dict by_digest


@cython.final
cdef class RemoteCopies:
    cdef public Py_ssize_t read_rounds
    cdef public set confirmed_records, confirmed_collections, divergent
    cdef public dict sets, collections, unstored, leader_metadata, failed, refused
    cdef public object deadline_error
