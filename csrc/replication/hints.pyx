# Native loops for key-only hints: compute their storage digests (`places`), find the keys of a batch that
# have no hint yet, and encode those. They are documented in sadik/kernels/reference/hints.py.

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_FromStringAndSize, PyByteArray_Resize
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc.stdint cimport int32_t, int64_t, uint8_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from buffers cimport PyBuffer_Release, acquire
from slots cimport slot_factor, slot_of

from collections import namedtuple

KEY = 1
SET = 2
HEADER_BYTES = 28

Sifted = namedtuple(
    "Sifted",
    "added places name_starts name_lengths name_bytes values value_offsets unreadable others",
    module=__name__,
)

cdef enum:
    IS_STORED = 0
    IS_ABSENT = 1
    HEADER = 28
    TIMESTAMP_AT = 4
    DIGEST_AT = 12


def places(Py_ssize_t count, digests, owner_hash):
    cdef Py_buffer keys, owner
    cdef Py_ssize_t i
    cdef const uint8_t* key
    cdef const uint8_t* mixed
    cdef uint8_t* out
    cdef uint64_t mask, low
    if count < 0:
        raise ValueError("count must not be negative")
    acquire(digests, &keys, 16 * count, "digests")
    try:
        acquire(owner_hash, &owner, 9, "owner_hash")
        try:
            result = PyByteArray_FromStringAndSize(NULL, 16 * count)
            out = <uint8_t*>PyByteArray_AS_STRING(result)
            key = <const uint8_t*>keys.buf
            mixed = <const uint8_t*>owner.buf
            memcpy(&mask, mixed + 1, 8)
            for i in range(count):
                out[0] = mixed[0]
                memcpy(out + 1, key, 7)
                memcpy(&low, key + 7, 8)
                low ^= mask
                memcpy(out + 8, &low, 8)
                out += 16
                key += 16
            return result
        finally:
            PyBuffer_Release(&owner)
    finally:
        PyBuffer_Release(&keys)


cdef int check_offsets(const int64_t* offsets, Py_ssize_t count, Py_ssize_t length) except -1:
    cdef Py_ssize_t i
    if offsets[0] < 0:
        raise ValueError("stored_offsets must not be negative")
    for i in range(count):
        if offsets[i + 1] < offsets[i]:
            raise ValueError("stored_offsets are not in ascending order")
    if offsets[count] > length:
        raise ValueError("stored_offsets are out of bounds")
    return 0


cdef inline bint is_hint(
    const uint8_t* value, int64_t length, const uint8_t* wanted, int64_t wanted_length, const uint8_t* key
) noexcept nogil:
    """Whether a stored hint equals `wanted` and names this key. The time is ignored."""
    return (
        length == wanted_length
        and memcmp(value, wanted, TIMESTAMP_AT) == 0
        and memcmp(value + DIGEST_AT, key, 16) == 0
        and memcmp(value + HEADER, wanted + HEADER, <size_t>(length - HEADER)) == 0
    )


cdef inline bint enter(
    int32_t* table, int slot_bits, uint64_t factor, const uint8_t* hint_digests, Py_ssize_t index
) noexcept nogil:
    """Insert hint `index` into a hash set of digests. Returns False if its digest is there already."""
    cdef uint64_t low
    cdef Py_ssize_t at, mask = (<Py_ssize_t>1 << slot_bits) - 1
    memcpy(&low, hint_digests + 16 * index + 8, 8)
    at = slot_of(low, factor, 64 - slot_bits)
    while table[at] >= 0:
        if memcmp(hint_digests + 16 * <Py_ssize_t>table[at], hint_digests + 16 * index, 16) == 0:
            return False
        at = (at + 1) & mask
    table[at] = <int32_t>index
    return True


def sift(
    Py_ssize_t count,
    digests,
    places,
    stored_status,
    stored,
    stored_offsets,
    key_value,
    name_starts,
    name_lengths,
):
    cdef Py_buffer views[8]
    cdef int acquired = 0
    cdef Py_ssize_t i, new = 0, absent, value_bytes
    cdef const uint8_t* keys
    cdef const uint8_t* at
    cdef const uint8_t* status
    cdef const uint8_t* data
    cdef const int64_t* offsets
    cdef const uint8_t* value
    cdef const int64_t* starts
    cdef const int64_t* lengths
    cdef int32_t* table = NULL
    cdef int slot_bits = 1
    cdef uint64_t factor
    cdef int64_t name_bytes = 0
    cdef uint8_t* out_place
    cdef uint8_t* out_value
    cdef int64_t* out_start
    cdef int64_t* out_length
    cdef int64_t* out_offset
    cdef Py_ssize_t unreadable = 0
    cdef list others = []
    if not 0 <= count <= 1 << 28:
        raise ValueError("count must be 0 to 2**28")
    try:
        acquire(digests, &views[0], 16 * count, "digests")
        acquired = 1
        acquire(places, &views[1], 16 * count, "places")
        acquired = 2
        acquire(stored_status, &views[2], count, "stored_status")
        acquired = 3
        acquire(stored, &views[3], 0, "stored")
        acquired = 4
        acquire(stored_offsets, &views[4], 8 * (count + 1), "stored_offsets")
        acquired = 5
        acquire(key_value, &views[5], HEADER + 1, "key_value")
        acquired = 6
        acquire(name_starts, &views[6], 8 * count, "name_starts")
        acquired = 7
        acquire(name_lengths, &views[7], 8 * count, "name_lengths")
        acquired = 8
        keys = <const uint8_t*>views[0].buf
        at = <const uint8_t*>views[1].buf
        status = <const uint8_t*>views[2].buf
        data = <const uint8_t*>views[3].buf
        offsets = <const int64_t*>views[4].buf
        value = <const uint8_t*>views[5].buf
        value_bytes = views[5].len
        starts = <const int64_t*>views[6].buf
        lengths = <const int64_t*>views[7].buf
        check_offsets(offsets, count, views[3].len)
        absent = 0
        for i in range(count):
            if status[i] != IS_STORED:
                absent += 1
            elif not is_hint(
                data + offsets[i], offsets[i + 1] - offsets[i], value, value_bytes, keys + 16 * i
            ):
                others.append(((<const char*>keys)[16 * i:16 * i + 16], starts[i], lengths[i]))
        out_places = PyByteArray_FromStringAndSize(NULL, 16 * absent)
        out_starts = PyByteArray_FromStringAndSize(NULL, 8 * absent)
        out_lengths = PyByteArray_FromStringAndSize(NULL, 8 * absent)
        out_values = PyByteArray_FromStringAndSize(NULL, value_bytes * absent)
        out_offsets = PyByteArray_FromStringAndSize(NULL, 8 * (absent + 1))
        out_offset = <int64_t*>PyByteArray_AS_STRING(out_offsets)
        out_offset[0] = 0
        if absent:
            while <Py_ssize_t>1 << slot_bits < 2 * absent:
                slot_bits += 1
            table = <int32_t*>PyMem_Malloc((<size_t>1 << slot_bits) * sizeof(int32_t))
            if table == NULL:
                raise MemoryError()
            memset(table, 0xff, (<size_t>1 << slot_bits) * sizeof(int32_t))
            # Clients choose the keys, so they must not be able to predict collisions.
            factor = slot_factor(table, <void*>PyByteArray_AS_STRING(out_places))
            out_place = <uint8_t*>PyByteArray_AS_STRING(out_places)
            out_start = <int64_t*>PyByteArray_AS_STRING(out_starts)
            out_length = <int64_t*>PyByteArray_AS_STRING(out_lengths)
            out_value = <uint8_t*>PyByteArray_AS_STRING(out_values)
            for i in range(count):
                if status[i] == IS_STORED or not enter(table, slot_bits, factor, at, i):
                    continue
                if status[i] != IS_ABSENT:
                    unreadable += 1
                memcpy(out_place + 16 * new, at + 16 * i, 16)
                out_start[new] = starts[i]
                out_length[new] = lengths[i]
                name_bytes += lengths[i]
                memcpy(out_value + value_bytes * new, value, value_bytes)
                memcpy(out_value + value_bytes * new + DIGEST_AT, keys + 16 * i, 16)
                new += 1
                out_offset[new] = value_bytes * new
            if new < absent:
                PyByteArray_Resize(out_places, 16 * new)
                PyByteArray_Resize(out_starts, 8 * new)
                PyByteArray_Resize(out_lengths, 8 * new)
                PyByteArray_Resize(out_values, value_bytes * new)
                PyByteArray_Resize(out_offsets, 8 * (new + 1))
        return Sifted(
            new, out_places, out_starts, out_lengths, name_bytes, out_values, out_offsets, unreadable, others
        )
    finally:
        PyMem_Free(table)
        for i in range(acquired):
            PyBuffer_Release(&views[i])
