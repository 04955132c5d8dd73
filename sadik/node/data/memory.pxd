cimport cython


@cython.final
cdef class MemoryLimit:
    cdef public object used_bytes, reserved_bytes, unallocated_bytes, bytes_max
    cdef public bint is_full, is_overfull
    cdef readonly set full_terms
