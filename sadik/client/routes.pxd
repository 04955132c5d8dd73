cimport cython


@cython.final
cdef class Routes:
    cdef readonly object cluster, version, partitions, nodes, node_count
    cdef readonly bint is_strong, has_resolver
    cdef public object preferred, site, tag, ttl_ms
    cdef public bint is_local
    cdef object _assignment, _hasher, _partition, _placement, _shift, _width
    cdef bint _has_hash

    cpdef preferred_for(self, bucket, key, digest)
    cdef _row(self, partition)
    cdef _partition_of(self, bucket, key, digest)
