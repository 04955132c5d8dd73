# Finds the keys on which a batch has a read-modify-write, whose result depends on the old value. Clients act
# on that result, so routing (quorum.pyx) sends such keys to a single coordinator.
#
# `Updated` is a bitmap over a 12-bit hash of the key, so it may have false positives.

from cpython.bytearray cimport PyByteArray_AS_STRING
from libc.stdint cimport int32_t, int64_t, uint8_t, uint64_t

from sadik.kernels.native.batch cimport ADD_KIND, DELETE_KIND, MAKE_KIND, UPDATE_BIT, WRITE_BITS, Batch

cdef enum:
    OF_FIELDS = 2       # typed.HASH
    MARKS = 4096
    MARK_WORDS = 64


cdef struct Updated:
    bint some
    uint64_t marks[MARK_WORDS]


cdef inline Py_ssize_t mark_of(const uint8_t* digest) noexcept nogil:
    """A 12-bit hash that a key and its elements share. If two keys collide, both count as updated."""
    return (<Py_ssize_t>digest[6] << 8 | digest[7]) & (MARKS - 1)


cdef inline bint is_updated(const Updated* updated, const uint8_t* digest) noexcept nogil:
    cdef Py_ssize_t number
    if not updated.some:
        return False
    number = mark_of(digest)
    return updated.marks[number >> 6] >> (number & 63) & 1


cdef inline void mark(Updated* updated, const uint8_t* digest) noexcept nogil:
    cdef Py_ssize_t number = mark_of(digest)
    updated.marks[number >> 6] |= <uint64_t>1 << (number & 63)
    updated.some = True


cdef inline bint is_update(Batch batch, Py_ssize_t i) except -1:
    """Whether clients act on the result: an update, a delete, or an addition to a counter or set.

    Writes to the fields of a hash are blind, like a SET of a key.
    """
    cdef int kind = (<const uint8_t*>PyByteArray_AS_STRING(batch.kinds))[i]
    cdef int64_t start
    if kind != MAKE_KIND:
        return kind & UPDATE_BIT != 0 or kind == ADD_KIND or kind == DELETE_KIND
    start = (<const int64_t*>PyByteArray_AS_STRING(batch.payload_starts))[i]
    return 0 <= start < len(batch.data) and batch.text()[start] != OF_FIELDS


cdef inline int mark_updates(Updated* updated, Updated* asking, Batch batch) except -1:
    """Fill `updated` with the keys that pass `is_update`, and `asking` with those to read first.

    A key must be read from its replicas first if it has an update, or two kinds of writes on one address.
    """
    cdef const uint8_t* kinds = <const uint8_t*>PyByteArray_AS_STRING(batch.kinds)
    cdef const uint8_t* digests = <const uint8_t*>PyByteArray_AS_STRING(batch.digests)
    cdef const int32_t* previous = <const int32_t*>PyByteArray_AS_STRING(batch.previous)
    cdef Py_ssize_t i
    for i in range(batch.count):
        if kinds[i] & WRITE_BITS and 0 <= previous[i] < i and kinds[previous[i]] != kinds[i]:
            mark(asking, digests + 16 * i)
        if kinds[i] & UPDATE_BIT:
            mark(asking, digests + 16 * i)
        if is_update(batch, i):
            mark(updated, digests + 16 * i)
    return 0
