from sadik.node.buckets.bucket cimport Bucket


cdef class Purges:
    cdef object _store, _proofs
    cdef public list retentions

    cpdef key_cutoff(self, Bucket bucket, name, digest, entries)
    cdef _with_common_purges(self, Bucket bucket, cutoff)
