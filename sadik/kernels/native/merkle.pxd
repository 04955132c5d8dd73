# The class that compiled modules use directly. Its contract is ../reference/merkle.py.

cimport cython
from libc.stdint cimport uint8_t, uint64_t


@cython.final
cdef class Forest:
    cdef list trees                         # of Tree, None where nothing was counted yet
    cdef object empty                       # the shared tree of all empty partitions; never written to
    cdef int partition_bit_count
    cdef int leaf_bit_count
    cdef Py_ssize_t missing                 # partitions without a tree

    cpdef update_many(self, Py_ssize_t count, digests, befores, afters)
    cdef int check_partition(self, Py_ssize_t partition) except -1
    cdef inline Py_ssize_t partition_of(self, uint64_t high) noexcept
    cdef int count_many(
        self, Py_ssize_t count, const uint8_t* digests, const uint8_t* befores, const uint8_t* afters
    ) except -1
    cdef inline void prefetch_tree(self, const uint8_t* digest) noexcept
    cdef inline void prefetch_leaf(self, const uint8_t* digest) noexcept
    cdef inline void count_one(self, const uint8_t* digest, uint64_t before, uint64_t after) noexcept
