# Native HyperLogLogs in Redis' encoding, documented in sadik/kernels/reference/hyperloglog.py.
#
# All functions work on an array of one byte per register, to and from which the dense and sparse encodings
# are converted.

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.math cimport INFINITY, sqrt
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from buffers cimport PyBuffer_Release, acquire
from version_set cimport load64

from sadik.errors import CorruptRecord

cdef enum:
    # These are literals, because Cython cannot add the debug build's overflow check to an expression here.
    INDEX_BITS = 14
    REGISTERS = 16384                       # 2 ** INDEX_BITS
    RANK_MAX = 51                           # 65 - INDEX_BITS
    HEADER = 16                             # "HYLL", form 1, unused 3, cached count 8
    DENSE = 0
    SPARSE = 1
    DENSE_BYTES = 12304                     # the header, and six bits for each register
    SPARSE_BYTES_MAX = 3000
    SPARSE_RANK_MAX = 32
    SEED = 0xadc83b19

cdef extern from *:
    """
    #define murmur_factor 0xc6a4a7935bd1e995ULL
    /* 1 / (2 ln 2) */
    #define alpha 0.7213475204444817
    #define COUNT_MAX INT64_MAX
    """
    const uint64_t murmur_factor
    const double alpha
    const int64_t COUNT_MAX
    int __builtin_ctzll(unsigned long long word) nogil


@cython.overflowcheck(False)
cdef uint64_t murmur(const uint8_t* text, Py_ssize_t length) noexcept nogil:
    """MurmurHash64A."""
    cdef uint64_t state = SEED ^ (<uint64_t>length * murmur_factor), word
    cdef Py_ssize_t i
    while length >= 8:
        word = load64(text) * murmur_factor
        state = (state ^ (word ^ word >> 47) * murmur_factor) * murmur_factor
        text += 8
        length -= 8
    if length:
        word = 0
        for i in range(length):
            word |= <uint64_t>text[i] << (8 * i)
        state = (state ^ word) * murmur_factor
    state = (state ^ state >> 47) * murmur_factor
    return state ^ state >> 47


cdef bint is_form(const uint8_t* data, Py_ssize_t length) noexcept nogil:
    return (
        length >= HEADER and memcmp(data, b"HYLL", 4) == 0
        and (data[4] == SPARSE or (data[4] == DENSE and length == DENSE_BYTES))
    )


cdef inline uint8_t greater(uint8_t left, uint8_t right) noexcept nogil:
    return left if left > right else right


cdef bint take(uint8_t* registers, const uint8_t* data, Py_ssize_t length) noexcept nogil:
    """Merge an encoded HyperLogLog into `registers`. Returns False if it is malformed."""
    cdef Py_ssize_t i, at = 0, run
    cdef uint8_t rank
    if not is_form(data, length):
        return False
    if data[4] == DENSE:
        data += HEADER
        for i in range(0, REGISTERS, 4):
            registers[i] = greater(registers[i], data[0] & 63)
            registers[i + 1] = greater(registers[i + 1], data[0] >> 6 | (data[1] & 15) << 2)
            registers[i + 2] = greater(registers[i + 2], data[1] >> 4 | (data[2] & 3) << 4)
            registers[i + 3] = greater(registers[i + 3], data[2] >> 2)
            data += 3
        return True
    i = HEADER
    while i < length:
        rank = 0
        run = (data[i] & 63) + 1
        if data[i] & 0x80:
            rank = (data[i] >> 2 & 31) + 1
            run = (data[i] & 3) + 1
        elif data[i] & 0x40:
            if i + 1 == length:
                return False
            run = ((data[i] & 63) << 8 | data[i + 1]) + 1
            i += 1
        i += 1
        if at + run > REGISTERS:
            return False
        if rank == 0:
            at += run
            continue
        while run:
            registers[at] = greater(registers[at], rank)
            at += 1
            run -= 1
    return at == REGISTERS


cdef inline Py_ssize_t after_zeros(const uint8_t* registers, Py_ssize_t at) noexcept nogil:
    """The first nonzero register from `at` on, or REGISTERS. Most are zero, so it skips whole words."""
    cdef uint64_t some = 0
    cdef int i
    if at + 8 <= REGISTERS and load64(registers + at):
        return at + __builtin_ctzll(load64(registers + at)) // 8
    while at + 64 <= REGISTERS:
        for i in range(8):
            some |= load64(registers + at + 8 * i)
        if some:
            break
        at += 64
    while at + 8 <= REGISTERS and load64(registers + at) == 0:
        at += 8
    while at < REGISTERS and registers[at] == 0:
        at += 1
    return at


cdef Py_ssize_t put_runs(uint8_t* out, const uint8_t* registers) noexcept nogil:
    """Write the sparse encoding; returns 0 if the registers do not fit into it within SPARSE_BYTES_MAX."""
    cdef Py_ssize_t at = 0, run, length = 0
    cdef uint8_t rank
    while at < REGISTERS:
        if length > SPARSE_BYTES_MAX - HEADER - 2:
            return 0
        rank = registers[at]
        run = 1
        if rank == 0:
            run = after_zeros(registers, at) - at
            if run > 64:
                out[length] = <uint8_t>(0x40 | (run - 1) >> 8)
                out[length + 1] = <uint8_t>(run - 1)
                length += 1
            else:
                out[length] = <uint8_t>(run - 1)
        elif rank > SPARSE_RANK_MAX:
            return 0
        else:
            while run < 4 and at + run < REGISTERS and registers[at + run] == rank:
                run += 1
            out[length] = <uint8_t>(0x80 | (rank - 1) << 2 | (run - 1))
        length += 1
        at += run
    return length


cdef bytes stored(const uint8_t* registers):
    cdef uint8_t runs[SPARSE_BYTES_MAX]
    cdef Py_ssize_t i, length = put_runs(runs, registers)
    cdef bytes encoded = PyBytes_FromStringAndSize(NULL, HEADER + length if length else DENSE_BYTES)
    cdef uint8_t* out = <uint8_t*>PyBytes_AS_STRING(encoded)
    memset(out, 0, HEADER)
    memcpy(out, b"HYLL", 4)
    out[4] = SPARSE if length else DENSE
    # The cached count is out of date.
    out[HEADER - 1] = 0x80
    out += HEADER
    if length:
        memcpy(out, runs, length)
        return encoded
    for i in range(0, REGISTERS, 4):
        out[0] = <uint8_t>(registers[i] | registers[i + 1] << 6)
        out[1] = <uint8_t>(registers[i + 1] >> 2 | registers[i + 2] << 4)
        out[2] = <uint8_t>(registers[i + 2] >> 4 | registers[i + 3] << 2)
        out += 3
    return encoded


cdef int take_all(uint8_t* registers, payloads) except -1:
    cdef Py_buffer view
    cdef bint is_read
    memset(registers, 0, REGISTERS)
    for payload in payloads:
        acquire(payload, &view, 0, "payload")
        is_read = take(registers, <const uint8_t*>view.buf, view.len)
        PyBuffer_Release(&view)
        if not is_read:
            raise CorruptRecord("invalid HyperLogLog encoding")
    return 0


def is_hyperloglog(payload):
    cdef Py_buffer view
    cdef bint is_valid
    acquire(payload, &view, 0, "payload")
    is_valid = is_form(<const uint8_t*>view.buf, view.len)
    PyBuffer_Release(&view)
    return is_valid


def union(payloads, items=()):
    cdef uint8_t registers[REGISTERS]
    cdef uint64_t number
    cdef uint8_t rank
    cdef bytes text
    cdef bint grew = False
    take_all(registers, payloads)
    for item in items:
        text = item
        number = murmur(<const uint8_t*>PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        # The sentinel bit limits the count of trailing zeros if all other bits are 0.
        rank = <uint8_t>(__builtin_ctzll(number >> INDEX_BITS | <uint64_t>1 << (RANK_MAX - 1)) + 1)
        if registers[number % REGISTERS] < rank:
            registers[number % REGISTERS] = rank
            grew = True
    return stored(registers), grew


cdef double sigma(double share) noexcept nogil:
    """The estimator's correction term for the registers that are 0, given their fraction."""
    cdef double weight = 1, total = share, before = -1
    if share == 1:
        return INFINITY
    while total != before:
        share *= share
        before = total
        total += share * weight
        weight += weight
    return total


cdef double tau(double share) noexcept nogil:
    """The estimator's correction term for saturated registers, given the fraction of the others."""
    cdef double weight = 1, total = 1 - share, before = -1
    if share == 0 or share == 1:
        return 0
    while total != before:
        share = sqrt(share)
        before = total
        weight *= 0.5
        total -= (1 - share) * (1 - share) * weight
    return total / 3


def count(payloads):
    cdef uint8_t registers[REGISTERS]
    cdef int64_t of_rank[64]
    cdef double total, estimate
    cdef Py_ssize_t i
    take_all(registers, payloads)
    memset(of_rank, 0, sizeof(of_rank))
    of_rank[0] = REGISTERS
    i = after_zeros(registers, 0)
    while i < REGISTERS:
        of_rank[registers[i]] += 1
        of_rank[0] -= 1
        i += 1
        if i < REGISTERS and registers[i] == 0:
            i = after_zeros(registers, i)
    total = REGISTERS * tau((REGISTERS - of_rank[RANK_MAX]) / <double>REGISTERS)
    for i in range(RANK_MAX - 1, 0, -1):
        total = (total + of_rank[i]) * 0.5
    total += REGISTERS * sigma(of_rank[0] / <double>REGISTERS)
    estimate = alpha * REGISTERS * REGISTERS
    if estimate >= total * <double>COUNT_MAX:
        # No real set of elements gives such registers.
        return COUNT_MAX
    estimate /= total
    i = <Py_ssize_t>estimate
    return i + (estimate - i >= 0.5)
