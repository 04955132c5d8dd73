# Merge and comparison of vector clocks, for the version sets of nodes (versions.pyx) and for `VectorClock`
# (vclock.pyx).
#
# A clock is an array of entries, sorted by actor. Each caller passes the size of its entries and the
# functions that compare them. These arguments are constants, so the C compiler generates a specialised loop,
# without calls, for each caller.

from libc.stdint cimport uint8_t
from libc.string cimport memcpy

# The relation of two clocks, as bits. Each bit means that this side has seen an event that the other has not.
cdef enum:
    LEFT_MORE = 1
    RIGHT_MORE = 2

# Compares two entries; the result is below, at or above 0.
ctypedef int (*Comparison)(const uint8_t* left, const uint8_t* right) noexcept nogil


cdef inline int compare_clocks(
    const uint8_t* left, Py_ssize_t left_count, const uint8_t* right, Py_ssize_t right_count,
    Py_ssize_t entry_bytes, Comparison by_actor, Comparison by_counter,
) noexcept nogil:
    """The relation of two clocks: 0 if they are equal, and both bits if they are concurrent."""
    cdef const uint8_t* left_stop = left + left_count * entry_bytes
    cdef const uint8_t* right_stop = right + right_count * entry_bytes
    cdef int order, relation = 0
    while left < left_stop and right < right_stop and relation != LEFT_MORE | RIGHT_MORE:
        order = by_actor(left, right)
        if order < 0:
            relation |= LEFT_MORE
            left += entry_bytes
        elif order > 0:
            relation |= RIGHT_MORE
            right += entry_bytes
        else:
            order = by_counter(left, right)
            if order:
                relation |= LEFT_MORE if order > 0 else RIGHT_MORE
            left += entry_bytes
            right += entry_bytes
    if left < left_stop:
        relation |= LEFT_MORE
    if right < right_stop:
        relation |= RIGHT_MORE
    return relation


cdef inline Py_ssize_t merge_clocks(
    const uint8_t* left, Py_ssize_t left_count, const uint8_t* right, Py_ssize_t right_count,
    Py_ssize_t entry_bytes, Comparison by_actor, Comparison by_counter, uint8_t* out, int* relation,
) noexcept nogil:
    """Write the greater entry of each actor to `out`, and the relation of the clocks; returns the number of entries.

    `out=NULL` only counts.
    """
    cdef const uint8_t* left_stop = left + left_count * entry_bytes
    cdef const uint8_t* right_stop = right + right_count * entry_bytes
    cdef const uint8_t* taken
    cdef Py_ssize_t count = 0
    cdef int order, bits = 0
    while left < left_stop or right < right_stop:
        order = -1 if right == right_stop else 1 if left == left_stop else by_actor(left, right)
        if order < 0:
            bits |= LEFT_MORE
            taken = left
            left += entry_bytes
        elif order > 0:
            bits |= RIGHT_MORE
            taken = right
            right += entry_bytes
        else:
            order = by_counter(left, right)
            if order:
                bits |= LEFT_MORE if order > 0 else RIGHT_MORE
            taken = left if order >= 0 else right
            left += entry_bytes
            right += entry_bytes
        if out != NULL:
            memcpy(out + count * entry_bytes, taken, entry_bytes)
        count += 1
    relation[0] = bits
    return count
