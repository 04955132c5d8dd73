cimport cython
from libc.stdint cimport int64_t, uint64_t


@cython.final
cdef class Bucket:
    cdef public object name, prefix, rule, hasher, space, flushed_at, stamp, timestamps, resized, life, conversion, staged, generation
    cdef public object conversion_space_max
    cdef public uint64_t newest, hits, misses
    cdef public bint stored, is_strong, is_removed, is_held, is_paused, is_undecided, is_write_throttled, is_sealed
    cdef object _properties
    cdef readonly object n
    cdef readonly int64_t ttl_ms
    cdef readonly bint lww, evicts
