cimport cython

from sadik.kernels.native cimport digest
from sadik.node.buckets.bucket cimport Bucket

@cython.locals(first=int, partition=int, key_digest=bytes)
cdef bint _share_partition(Bucket bucket, keys, int bits) except -1
