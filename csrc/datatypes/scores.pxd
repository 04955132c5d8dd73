# Inline conversions of sorted set scores from and to text, and from counter totals.

cimport cython
from cpython.mem cimport PyMem_Free
from libc.math cimport INFINITY, fabs, signbit
from libc.stdint cimport INT64_MAX, int64_t
from libc.stdlib cimport atoi, strtod
from libc.string cimport memcpy, memset

from resp_text cimport Text
from type_view cimport UNIT, int128

cdef extern from "Python.h":
    char* PyOS_double_to_string(double value, char format, int precision, int flags, int* kind) except NULL

cdef enum:
    SCORE_MAX = 32      # bytes of a score's text


cdef inline bint to_decimal(Text text, Py_ssize_t length, int64_t* number, int64_t* scale) noexcept nogil:
    """Read a decimal number of up to 15 digits as `number / scale`; False for any other text."""
    cdef bint negative = length > 0 and text[0] == c'-', has_point = False
    cdef Py_ssize_t i, digits = 0
    number[0], scale[0] = 0, 1
    for i in range(negative, length):
        if text[i] == c'.' and not has_point:
            has_point = True
            continue
        if not c'0' <= text[i] <= c'9' or digits == 15:
            return False
        number[0] = number[0] * 10 + text[i] - c'0'
        digits += 1
        if has_point:
            scale[0] *= 10
    if negative:
        number[0] = -number[0]
    return digits > 0


cdef inline bint to_score(Text text, Py_ssize_t length, double* score) noexcept nogil:
    """Read a decimal number of up to 15 digits as a score."""
    cdef int64_t number, scale
    if not to_decimal(text, length, &number, &scale):
        return False
    # Both operands are exact doubles, so the quotient is correctly rounded, and zero is never -0.
    score[0] = <double>number / <double>scale
    return True


@cython.overflowcheck(False)
cdef inline Py_ssize_t put_digits(unsigned char* out, int128 number) noexcept nogil:
    """Write any int128 but the smallest in decimal, at most 40 bytes, and return the length."""
    cdef unsigned char digits[40]
    cdef Py_ssize_t at = 40
    cdef int128 rest = -number if number < 0 else number
    cdef int64_t small
    while rest > INT64_MAX:
        at -= 1
        digits[at] = <unsigned char>(48 + <int>(rest % 10))
        rest //= 10
    # Division of 64 bits is many times faster.
    small = <int64_t>rest
    while small or at == 40:
        at -= 1
        digits[at] = <unsigned char>(48 + small % 10)
        small //= 10
    if number < 0:
        at -= 1
        digits[at] = c'-'
    memcpy(out, digits + at, 40 - at)
    return 40 - at


@cython.overflowcheck(False)
cdef inline double of_units(int128 units) noexcept nogil:
    """The double nearest to a counter total, whose integer part must fit into 64 bits."""
    cdef unsigned char text[48]
    cdef int128 whole = units // UNIT
    if whole * UNIT == units:
        return <double><int64_t>whole
    # A division would round twice. The text has no point, because that depends on the locale.
    memcpy(text + put_digits(text, units), b"e-17", 5)
    return strtod(<const char*>text, NULL)


cdef inline Py_ssize_t shortest_digits(double size, unsigned char* digits, int* power) except -1 nogil:
    """Write the shortest digits that identify a finite positive double, and return their number (<= 24).

    `power` gets the power of ten of the first digit.
    """
    cdef char* text
    cdef char* at
    cdef Py_ssize_t count = 0
    cdef bint is_fraction = False
    power[0] = -1
    with gil:
        at = text = PyOS_double_to_string(size, c'r', 0, 0, NULL)
        while at[0] and at[0] != c'e':
            if at[0] == c'.':
                is_fraction = True
            elif count or at[0] != c'0':
                digits[count] = at[0]
                count += 1
                power[0] += not is_fraction
            else:
                power[0] -= is_fraction
            at += 1
        if at[0]:
            power[0] += atoi(at + 1)
        PyMem_Free(text)
    while digits[count - 1] == c'0':
        count -= 1
    return count


cdef inline Py_ssize_t put_size(unsigned char* out, double size) except -1 nogil:
    """Write a finite positive double in the notation of Redis 7.2, and return the length."""
    cdef unsigned char digits[24]
    cdef int power
    cdef Py_ssize_t count = shortest_digits(size, digits, &power), last = power + 1 - count, at
    if 0 <= last < 8:
        memcpy(out, digits, count)
        memset(out + count, c'0', last)
        return count + last
    if last < 0 and (last > -7 or -4 < power < 4):
        if power < 0:
            memset(out, c'0', 1 - power)
            out[1] = c'.'
            memcpy(out + 1 - power, digits, count)
            return 1 - power + count
        memcpy(out, digits, power + 1)
        out[power + 1] = c'.'
        memcpy(out + power + 2, digits + power + 1, -last)
        return count + 1
    out[0] = digits[0]
    out[1] = c'.'
    memcpy(out + 2, digits + 1, count - 1)
    at = count + (count > 1)
    out[at] = c'e'
    out[at + 1] = c'-' if power < 0 else c'+'
    return at + 2 + put_digits(out + at + 2, -power if power < 0 else power)


cdef inline Py_ssize_t put_score(unsigned char* out, double score) except -1 nogil:
    """Write a score's text, at most SCORE_MAX bytes; returns how many."""
    cdef bint negative = signbit(score) != 0
    cdef double size = fabs(score)
    if score != score:
        memcpy(out, b"nan", 3)
        return 3
    out[0] = c'-'
    # Whole numbers up to 2 ** 62 have all their digits.
    if size <= 4611686018427387904.0 and size == <double><int64_t>size:
        return negative + put_digits(out + negative, <int64_t>size)
    if size == INFINITY:
        memcpy(out + negative, b"inf", 3)
        return negative + 3
    return negative + put_size(out + negative, size)
