# C declarations of `Batch`, for the kernels that work on its columns. See ../reference/batch.py for the
# meaning of each column and constant.

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t


cdef enum:
    GET_KIND = 0
    SET_KIND = 1
    MERGE_KIND = 2
    LOOK_KIND = 4
    DELETE_KIND = 5
    ADD_KIND = 9        # adds an int64 to a counter
    KEY_KIND = 12       # reads the key of the elements that follow
    MAKE_KIND = 13      # creates the collection if that key has no value
    CLAIM_KIND = 17     # a SET that applies only if the key has no value
    APPEND_KIND = 21
    SCORE_KIND = 25     # adds a decimal number, as text, to the score of a member
    CONTEXT_GET_KIND = 32
    CONTEXT_PUT_KIND = 33
    CONTEXT_BIT = 32
    WRITE_BITS = 3
    UPDATE_BIT = 16

    ONE_OPERATION = 256     # in `commands`: the unit of a command's operation count

    # Statuses.
    OK_STATUS = 0
    NOTHING_STATUS = 1
    AGAIN_STATUS = 2
    LIMIT_STATUS = 3
    CLOCK_STATUS = 4
    FAILED_STATUS = 5

    # Values of the column `routing`: where an operation is coordinated.
    AT_HERE = 0
    AT_OTHER = 1
    AT_END = 2
    AT_FALLBACK = 3
    AT_HERE_BLIND = 4
    AT_ASKING = 5


cdef inline bint has_text(int kind) noexcept nogil:
    """Whether the payload of an operation may have any length."""
    return kind in (SET_KIND, CLAIM_KIND, APPEND_KIND, SCORE_KIND, CONTEXT_PUT_KIND)


cdef inline bint takes_ttl(int kind) noexcept nogil:
    """Whether an operation may create a key, and so carries a TTL."""
    return kind in (SET_KIND, MAKE_KIND, ADD_KIND, CLAIM_KIND, APPEND_KIND, CONTEXT_PUT_KIND)


cdef inline int payload_of(int kind) noexcept nogil:
    """The payload length of a kind of operation whose payload has a fixed size."""
    return 8 if kind == ADD_KIND else 1 if kind == MAKE_KIND else 0


cdef class Batch:
    cdef readonly Py_ssize_t count, used, writes, longest
    cdef readonly Py_ssize_t operations_max, bytes_max
    cdef Py_ssize_t capacity                # operations allocated in the columns that `record` fills
    cdef readonly object data           # a bytearray while it is being filled, or a packet's bytes
    cdef readonly bytearray kinds, digests, name_starts, name_lengths, payload_starts, payload_lengths, ttl_ms, commands
    cdef readonly bytearray previous, latest, routing, spaces, flushed_at, newest_only, flags
    cdef readonly bytearray status, value_starts, value_lengths, set_offsets, before, after, due
    cdef readonly bytearray sets, values
    cdef public list spans
    cdef public dict errors

    cpdef link(self)
    cpdef list buckets(self)
    cpdef bint has_place(self, unsigned char routing) except -1
    cpdef bint has_contexts(self) except -1
    cpdef bint has_due(self, int64_t first_ms, int64_t last_ms) except -1
    cpdef set_bucket(
        self, Py_ssize_t first, Py_ssize_t stop, uint32_t space, uint64_t flushed_at, bint newest_only=*,
        int64_t ttl_ms=*
    )
    cdef const uint8_t* text(self) except NULL
    cdef int allocate(self, Py_ssize_t capacity) except -1
    cdef uint8_t* reserve(self, Py_ssize_t length) except NULL
    cdef void record(self, int kind, Py_ssize_t name, Py_ssize_t payload, int64_t ttl_ms, int command) noexcept
    cdef void repeat(self, int kind, int command, Py_ssize_t payload=*) noexcept
    cdef int find_order(self) except -1
    cdef int check_filled(self) except -1
    cdef int check(self) except -1
    cdef bytes slice_of(self, bytearray starts, bytearray lengths, Py_ssize_t index)
    cdef int put_value(self, Py_ssize_t index, int status, const uint8_t* payload, Py_ssize_t length) except -1


cdef Batch make_batch(Py_ssize_t count, object data)
