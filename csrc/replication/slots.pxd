# The hash function of in-memory hash tables that are keyed by digests. It maps half of a digest to a slot.
# Its factor is randomised per process, to resist hash flooding.

from libc.stdint cimport uint64_t

cdef extern from *:
    """
    /* Multiply and shift, in C because it wraps. The factor comes from where stack and heap lie in this process: a client cannot
       know it, so it cannot send keys that meet in one slot (2**11 hashes for each would do). What is found does not depend on it. */
    #define slot_factor(table, links) \\
        ((((uint64_t)(uintptr_t)(table) << 20) ^ (uint64_t)(uintptr_t)(links)) * 0x9E3779B97F4A7C15u | 1)
    #define slot_of(low, factor, shift) ((Py_ssize_t)((low) * (factor) >> (shift)))
    """
    uint64_t slot_factor(void* table, void* links) noexcept nogil
    Py_ssize_t slot_of(uint64_t low, uint64_t factor, int shift) noexcept nogil
