from sadik.node.buckets.facts cimport Bucket


cdef class Purges:
    cdef object _store, _proofs
    cdef public list retentions

    cpdef of_key(self, Bucket bucket, name, digest, entries)
    cdef _cutoff(self, Bucket bucket, least)
