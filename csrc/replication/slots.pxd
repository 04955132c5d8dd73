# The hash function of in-memory hash tables that are keyed by digests. It maps half of a digest to a slot.
# Its factor is randomised per process, to resist hash flooding.

from libc.stdint cimport uint64_t

cdef extern from *:
    """
    /* A multiply-shift hash, in C because it overflows. The factor is derived from the addresses of this
       process's stack and heap, so a client cannot know it, and cannot choose keys that collide (a known factor
       would take only 2**11 tries per key). The results of lookups do not depend on the factor. */
    #define slot_factor(table, links) \\
        ((((uint64_t)(uintptr_t)(table) << 20) ^ (uint64_t)(uintptr_t)(links)) * 0x9E3779B97F4A7C15u | 1)
    #define slot_of(low, factor, shift) ((Py_ssize_t)((low) * (factor) >> (shift)))
    """
    uint64_t slot_factor(void* table, void* links) noexcept nogil
    Py_ssize_t slot_of(uint64_t low, uint64_t factor, int shift) noexcept nogil
