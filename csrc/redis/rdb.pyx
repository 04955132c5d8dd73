# Native decoders for Redis' RDB format, documented in sadik/kernels/reference/rdb.py.

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.stdio cimport snprintf
from libc.string cimport memcpy

from version_set cimport load64

cdef str BAD_LISTPACK = "a listpack is damaged"

# tables[n][byte] is the CRC of a byte followed by n zero bytes.
cdef uint64_t tables[8][256]


cdef void fill_tables() noexcept:
    cdef uint64_t crc
    cdef int byte, n, bit
    for byte in range(256):
        crc = byte
        for n in range(8):
            for bit in range(8):
                crc = crc >> 1 ^ 0x95AC9329AC4BC9B5ULL if crc & 1 else crc >> 1
            tables[n][byte] = crc


fill_tables()


def crc64(bytes data not None, uint64_t crc=0):
    cdef const uint8_t* text = data
    cdef Py_ssize_t left = len(data), i
    cdef uint64_t word
    while left >= 8:
        word = crc ^ load64(text)
        crc = 0
        for i in range(8):
            crc ^= tables[7 - i][word >> 8 * i & 0xFF]
        text += 8
        left -= 8
    for i in range(left):
        crc = tables[0][(crc ^ text[i]) & 0xFF] ^ crc >> 8
    return crc


cdef Py_ssize_t expand(const uint8_t* text, Py_ssize_t size, char* expanded) noexcept nogil:
    """Decompress LZF into `expanded` unless that is NULL. Returns the length, or -1 for bad input."""
    cdef Py_ssize_t at = 0, done = 0, first, stop, count, distance, i
    while at < size:
        first = text[at]
        stop = at + (first + 2 if first < 32 else 3 if first >= 224 else 2)
        if stop > size:
            return -1
        if first < 32:
            count = first + 1
            if expanded != NULL:
                memcpy(expanded + done, text + at + 1, count)
        else:
            count = (first >> 5) + 2 + (text[at + 1] if first >= 224 else 0)
            distance = ((first & 31) << 8 | text[stop - 1]) + 1
            if distance > done:
                return -1
            if expanded != NULL:
                # A run may repeat its own bytes.
                for i in range(done, done + count):
                    expanded[i] = expanded[i - distance]
        at = stop
        done += count
    return done


def lzf_expand(bytes packed not None, Py_ssize_t length):
    if length < 0 or expand(packed, len(packed), NULL) != length:
        raise ValueError("a compressed string is damaged")
    expanded = PyBytes_FromStringAndSize(NULL, length)
    expand(packed, len(packed), PyBytes_AS_STRING(expanded))
    return expanded


@cython.overflowcheck(False)
cdef int64_t little_endian(const uint8_t* text, Py_ssize_t size, bint is_signed) noexcept nogil:
    cdef uint64_t number = 0
    if is_signed and text[size - 1] >= 0x80:
        number = ~number
    while size:
        size -= 1
        number = number << 8 | text[size]
    return <int64_t>number


cdef bytes decimal(long long number):
    cdef char digits[24]
    return PyBytes_FromStringAndSize(digits, snprintf(digits, sizeof(digits), "%lld", number))


def listpack_items(bytes packed not None, Py_ssize_t count_max):
    cdef const uint8_t* text = packed
    cdef int64_t end = len(packed) - 1, at = 6, first, head, length, size
    cdef list items = []
    if end < 6 or little_endian(text, 4, False) != end + 1 or text[end] != 0xFF:
        raise ValueError(BAD_LISTPACK)
    while at < end:
        if len(items) >= count_max:
            return items
        first, head, length = text[at], 1, 0
        if first < 0xC0:
            length = 0 if first < 0x80 else first & 63
        elif first < 0xF0:
            head, length = 2, 0 if first < 0xE0 else (first & 15) << 8 | text[at + 1]
        elif first == 0xF0 and at + 5 < end:
            head, length = 5, little_endian(text + at + 1, 4, False)
        elif 0xF1 <= first <= 0xF4:
            head = 9 if first == 0xF4 else first - 0xF1 + 3
        else:
            raise ValueError(BAD_LISTPACK)
        size = head + length
        if at + size >= end:
            raise ValueError(BAD_LISTPACK)
        if first < 0x80:
            items.append(decimal(first))
        elif 0xC0 <= first < 0xE0:
            items.append(decimal(((first & 15) << 8 | text[at + 1]) - (first & 16) * 256))
        elif first > 0xF0:
            items.append(decimal(little_endian(text + at + 1, head - 1, True)))
        else:
            items.append(PyBytes_FromStringAndSize(<const char*>text + at + head, length))
        # The size follows in groups of seven bits. Some servers put a zero before a size of all ones.
        at += size + (text[at + size] == 0)
        while size:
            at += 1
            size >>= 7
    size = little_endian(text + 4, 2, False)
    if at != end or (size != len(items) and size != 0xFFFF):
        raise ValueError(BAD_LISTPACK)
    return items
