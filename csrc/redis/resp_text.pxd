# Inline parsers for the numbers and words of requests, with Redis' exact rules, for resp.pyx.

from libc.stdint cimport INT64_MAX, int64_t, uint64_t

ctypedef const unsigned char* Text

cdef extern from *:
    """
    /* In C, because the overflow checks of the debug build take pointers for integers. */
    #define span(first, stop) ((Py_ssize_t)((stop) - (first)))
    """
    Py_ssize_t span(Text first, Text stop) noexcept nogil


cdef inline bint is_space(unsigned char c) noexcept nogil:
    return c == 32 or 9 <= c <= 13


cdef inline unsigned char lower(unsigned char c) noexcept nogil:
    return c | 32 if 65 <= c <= 90 else c


cdef inline bint is_word(Text text, Py_ssize_t length, const char* word, Py_ssize_t word_length) noexcept nogil:
    """Whether a text equals the lower-case `word`, ignoring the case of ASCII letters."""
    cdef Py_ssize_t i
    if length != word_length:
        return False
    for i in range(length):
        if lower(text[i]) != <unsigned char>word[i]:
            return False
    return True


cdef inline bint to_int64(Text text, Py_ssize_t length, int64_t* value) noexcept nogil:
    """Parse an int64 as strictly as Redis: no plus, no leading zeros, no minus zero, no spaces."""
    cdef uint64_t number = 0, limit = <uint64_t>INT64_MAX
    cdef Py_ssize_t i = 0
    cdef bint negative = length > 0 and text[0] == c'-'
    cdef int digit
    if negative:
        i = 1
        limit += 1
    if length == i or length > 20:
        return False
    if text[i] == c'0':
        value[0] = 0
        return length == 1
    while i < length:
        digit = <int>text[i] - 48
        if not 0 <= digit <= 9 or number > (limit - <uint64_t>digit) // 10:
            return False
        number = number * 10 + <uint64_t>digit
        i += 1
    # The magnitude is at least 1 here, and 2**63 does not fit into an int64.
    value[0] = -<int64_t>(number - 1) - 1 if negative else <int64_t>number
    return True


cdef inline Text short_number(Text text, Text end, Py_ssize_t* value) noexcept nogil:
    """Parse a regular number line of 1 to 9 digits after its marker; returns its end, or NULL for any other line."""
    cdef Text stop
    cdef int digit, number
    if span(text, end) < 3:
        return NULL
    # The CR must be at or before `stop`: after at most nine digits, and followed by one more byte.
    stop = end - 2 if span(text, end) < 11 else text + 9
    number = <int>text[0] - 48
    if not 0 <= number <= 9:
        return NULL
    text += 1
    if text[0] != 13:
        if number == 0:
            return NULL
        while True:
            digit = <int>text[0] - 48
            if not 0 <= digit <= 9 or text == stop:
                break
            number = number * 10 + digit
            text += 1
        if text[0] != 13:
            return NULL
    value[0] = number
    return text + 2


cdef inline int hex_digit(unsigned char c) noexcept nogil:
    if 48 <= c <= 57:
        return c - 48
    c = lower(c)
    return c - 87 if 97 <= c <= 102 else -1


cdef inline Py_ssize_t next_word(
    Text line, Py_ssize_t length, Py_ssize_t* position, unsigned char* word
) noexcept nogil:
    """Write the next word of an inline command to `word`.

    Returns its length, -1 at the end of the line, or -2 for unbalanced quotes.
    """
    cdef Py_ssize_t i = position[0], size = 0
    cdef unsigned char c, quote = 0
    while i < length and is_space(line[i]):
        i += 1
    if i == length:
        return -1
    while i < length:
        c = line[i]
        i += 1
        if quote == 0:
            if c == 32 or c == 9 or c == 10 or c == 13:
                break
            if c == c'"' or c == c"'":
                quote = c
                continue
        elif c == quote:
            if i < length and not is_space(line[i]):
                return -2
            quote = 0
            break
        elif c == 92 and i < length:
            if quote == c"'":
                if line[i] == c"'":
                    c = line[i]
                    i += 1
            elif line[i] == c'x' and length - i > 2 and hex_digit(line[i + 1]) >= 0 and hex_digit(line[i + 2]) >= 0:
                c = <unsigned char>(hex_digit(line[i + 1]) * 16 + hex_digit(line[i + 2]))
                i += 3
            else:
                c = line[i]
                i += 1
                if c == c'n':
                    c = 10
                elif c == c'r':
                    c = 13
                elif c == c't':
                    c = 9
                elif c == c'b':
                    c = 8
                elif c == c'a':
                    c = 7
        word[size] = c
        size += 1
    if quote:
        return -2
    position[0] = i
    return size
