# Inline encoders of the replies to fast-path commands, from the columns of a batch, for resp.pyx.
#
# A *run* is the consecutive operations of one client. `measure_run` validates a run and computes the length
# of its replies, and `write_run` then writes them. The `*_reply` functions return the reply's length, and
# only measure if `out` is NULL.

from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint64_t
from libc.string cimport memcpy

from resp_fast_path cimport (
    AS_ADDED, AS_CLAIMED, AS_COUNT, AS_DELETED, AS_DONE, AS_EXPIRETIME, AS_FLAGS, AS_LENGTH, AS_NUMBER,
    AS_PEXPIRETIME, AS_PTTL, AS_RANGE, AS_SCORE, AS_SUM, AS_TTL, AS_TYPE, AS_VALUE, AS_VALUES, FAST_ROWS, ROWS,
    kind_of_operation, leading_of, operations_of, AS_CONTEXT, AS_SIBLINGS,
)
from resp_text cimport Text
from sadik.kernels.native.batch cimport (
    ADD_KIND, APPEND_KIND, CONTEXT_BIT, CONTEXT_GET_KIND, GET_KIND, KEY_KIND, LOOK_KIND, NOTHING_STATUS,
    OK_STATUS, SCORE_KIND, SET_KIND, WRITE_BITS,
)
from version_set cimport load16, load32, load64

cdef enum:
    NO_REPLY = -1       # an operation did not complete, so the kernel cannot reply
    OUT_OF_BOUNDS = -2
    SIBLING_BYTES = 31  # the fields of a sibling in the answer of a CONTEXT_GET


cdef struct Counts:
    int64_t commands[64]    # counts, indexed by the command's row
    int64_t hits            # keys that were read, and were there
    int64_t misses


cdef struct Answers:    # the columns of a batch, and the settings for one client's replies
    const uint8_t* kinds
    const uint8_t* status
    const int32_t* commands
    const int64_t* starts
    const int64_t* lengths
    const int64_t* name_starts
    const int64_t* name_lengths
    Text values
    Text data
    Py_ssize_t available
    Py_ssize_t data_length
    int64_t now_ms
    bint resp3


cdef inline int digits(uint64_t number) noexcept nogil:
    cdef int count = 1
    while number >= 10:
        number //= 10
        count += 1
    return count


cdef inline unsigned char* put_number(unsigned char* out, uint64_t number, int count) noexcept nogil:
    """Write `count` decimal digits and CRLF; returns their end."""
    cdef unsigned char* digit = out + count
    while digit > out:
        digit -= 1
        digit[0] = <unsigned char>(48 + number % 10)
        number //= 10
    out[count] = 13
    out[count + 1] = 10
    return out + count + 2


cdef inline unsigned char* put_bulk(unsigned char* out, Text value, Py_ssize_t length) noexcept nogil:
    out[0] = c'$'
    out = put_number(out + 1, length, digits(length))
    if length:
        memcpy(out, value, length)
    out[length] = 13
    out[length + 1] = 10
    return out + length + 2


cdef inline Py_ssize_t bulk_reply(Text value, Py_ssize_t length, unsigned char* out) noexcept nogil:
    if out != NULL:
        put_bulk(out, value, length)
    return 1 + digits(length) + 2 + length + 2


cdef inline Py_ssize_t number_reply(unsigned char mark, int64_t number, unsigned char* out) noexcept nogil:
    """Encode a marker, a decimal number and CRLF."""
    cdef bint negative = number < 0
    cdef uint64_t size = 0 - <uint64_t>number if negative else <uint64_t>number
    cdef int count = digits(size)
    if out != NULL:
        out[0] = mark
        out[1] = c'-'
        put_number(out + 1 + negative, size, count)
    return 1 + negative + count + 2


cdef inline Py_ssize_t text_reply(const char* text, Py_ssize_t length, unsigned char* out) noexcept nogil:
    if out != NULL:
        memcpy(out, text, length)
    return length


cdef inline Py_ssize_t value_reply(const Answers* batch, Py_ssize_t i, unsigned char* out) noexcept nogil:
    if batch.status[i] == OK_STATUS and (batch.lengths[i] or not batch.kinds[i] & CONTEXT_BIT):
        return bulk_reply(batch.values + batch.starts[i], batch.lengths[i], out)
    if batch.resp3:
        return text_reply(b"_\r\n", 3, out)
    return text_reply(b"$-1\r\n", 5, out)


cdef inline Py_ssize_t siblings_reply(Text answer, Py_ssize_t length, unsigned char* out) noexcept nogil:
    """The reply of SADIK.GET: the context, and each sibling's value, timestamp and expiry."""
    cdef Py_ssize_t at, size, total, _
    cdef Text fields
    if length < 4 or length < 4 + <Py_ssize_t>load16(answer):
        return OUT_OF_BOUNDS
    at = 4 + load16(answer)
    total = number_reply(c'*', 2, out)
    total += bulk_reply(answer + 4, at - 4, NULL if out == NULL else out + total)
    total += number_reply(c'*', load16(answer + 2), NULL if out == NULL else out + total)
    for _ in range(<Py_ssize_t>load16(answer + 2)):
        if length - at < SIBLING_BYTES:
            return OUT_OF_BOUNDS
        fields = answer + at
        size = load32(fields + 27)
        at += SIBLING_BYTES + <Py_ssize_t>load16(fields + 25) + size
        if at > length:
            return OUT_OF_BOUNDS
        total += number_reply(c'*', 3, NULL if out == NULL else out + total)
        total += bulk_reply(answer + at - size, size, NULL if out == NULL else out + total)
        total += number_reply(c':', load64(fields + 8) >> 16, NULL if out == NULL else out + total)
        total += number_reply(c':', <int64_t>load64(fields + 16), NULL if out == NULL else out + total)
    return total


cdef inline Py_ssize_t line_reply(
    unsigned char mark, const Answers* batch, Py_ssize_t i, unsigned char* out
) noexcept nogil:
    """Encode a marker, the number that operation i returned as text, and CRLF."""
    cdef Py_ssize_t size = batch.lengths[i] if batch.status[i] == OK_STATUS else 0
    if out != NULL:
        out[0] = mark
        memcpy(out + 1, batch.values + batch.starts[i], size)
        memcpy(out + 1 + size, b"\r\n", 2)
    return size + 3


cdef inline Py_ssize_t range_of(const Answers* batch, Py_ssize_t i, int64_t* span) noexcept nogil:
    """Read the (start, end) of a GETRANGE, which are stored right after the operation's name."""
    if batch.name_starts[i] < 0 or batch.name_lengths[i] < 0 or (
        batch.name_starts[i] > batch.data_length - batch.name_lengths[i] - 16
    ):
        return OUT_OF_BOUNDS
    memcpy(span, batch.data + batch.name_starts[i] + batch.name_lengths[i], 16)
    return 0


cdef inline Py_ssize_t range_reply(const Answers* batch, Py_ssize_t i, unsigned char* out) noexcept nogil:
    """The part of a value that GETRANGE asks for: both ends included, negative ones count from the end."""
    cdef int64_t span[2]
    cdef int64_t length = batch.lengths[i] if batch.status[i] == OK_STATUS else 0
    cdef int64_t first, last
    if range_of(batch, i, span) < 0:
        return OUT_OF_BOUNDS
    first, last = span[0], span[1]
    if first < 0 and last < 0 and first > last:
        return bulk_reply(batch.values, 0, out)
    if first < 0:
        first = max(first + length, 0)
    if last < 0:
        last = max(last + length, 0)
    if last >= length:
        last = length - 1
    if first > last:
        return bulk_reply(batch.values, 0, out)
    return bulk_reply(batch.values + batch.starts[i] + first, last - first + 1, out)


cdef inline int64_t time_left(int reply, int64_t expires_at_ms, int64_t now_ms) noexcept nogil:
    """The reply of TTL, PTTL, EXPIRETIME or PEXPIRETIME for an existing key. Seconds are rounded to the nearest."""
    cdef int64_t time_ms = expires_at_ms
    if time_ms < 0:
        return -1
    if reply == AS_TTL or reply == AS_PTTL:
        time_ms = max(time_ms - now_ms, 0)
    if reply == AS_PTTL or reply == AS_PEXPIRETIME or time_ms > INT64_MAX - 500:
        return time_ms
    return (time_ms + 500) // 1000


cdef inline Py_ssize_t check_answers(const Answers* batch, int row, Py_ssize_t first, Py_ssize_t stop) noexcept nogil:
    """Check a command's operations. Returns 0, OUT_OF_BOUNDS, or NO_REPLY.

    NO_REPLY means that an operation did not complete, or is not of the kind that the command uses.
    """
    cdef Py_ssize_t i
    cdef int wanted
    # A partial command on elements starts after its KEY and MAKE.
    cdef Py_ssize_t skipped = 0 if batch.kinds[first] == KEY_KIND else leading_of(row)
    if stop - first < operations_of(row) + leading_of(row) - skipped:
        return NO_REPLY
    for i in range(first, stop):
        wanted = kind_of_operation(row, i - first + skipped)
        if batch.kinds[i] != wanted or batch.status[i] > (
            OK_STATUS if wanted in (SET_KIND, ADD_KIND, APPEND_KIND, SCORE_KIND) or wanted & CONTEXT_BIT
            else NOTHING_STATUS
        ):
            return NO_REPLY
        if batch.status[i] == OK_STATUS and (
            wanted in (GET_KIND, LOOK_KIND, APPEND_KIND, SCORE_KIND) or wanted & CONTEXT_BIT
        ) and (
            batch.starts[i] < 0 or not 0 <= batch.lengths[i] <= batch.available
            or batch.starts[i] > batch.available - batch.lengths[i] or (wanted == LOOK_KIND and batch.lengths[i] != 16)
        ):
            return OUT_OF_BOUNDS
    return 0


cdef inline Py_ssize_t put_reply(
    const Answers* batch, int row, Py_ssize_t first, Py_ssize_t stop, unsigned char* out
) noexcept nogil:
    """Encode the reply to one command, whose operations have passed `check_answers`."""
    cdef int reply = FAST_ROWS[row].reply
    cdef Py_ssize_t i, size, total
    cdef int64_t found[2]
    if reply == AS_DONE or (reply == AS_CLAIMED and batch.status[first] == OK_STATUS):
        return text_reply(b"+OK\r\n", 5, out)
    if batch.kinds[first] == KEY_KIND:
        first += leading_of(row)
    if reply == AS_SUM or reply == AS_NUMBER:
        return line_reply(c':', batch, first + (reply == AS_SUM), out)
    if reply == AS_SCORE and batch.resp3:
        return line_reply(c',', batch, first, out)
    if reply == AS_FLAGS:
        total = number_reply(c'*', stop - first, out)
        for i in range(first, stop):
            total += number_reply(c':', batch.status[i] == OK_STATUS, NULL if out == NULL else out + total)
        return total
    if reply == AS_ADDED:
        total = 0
        for i in range(first, stop, 2):
            total += batch.status[i] != OK_STATUS
        return number_reply(c':', total, out)
    if reply == AS_VALUE or reply == AS_SCORE or reply == AS_CLAIMED or reply == AS_CONTEXT:
        return value_reply(batch, first, out)
    if reply == AS_SIBLINGS:
        return siblings_reply(batch.values + batch.starts[first], batch.lengths[first], out)
    if reply == AS_RANGE:
        return range_reply(batch, first, out)
    if reply == AS_VALUES:
        total = number_reply(c'*', stop - first, out)
        for i in range(first, stop):
            size = value_reply(batch, i, NULL if out == NULL else out + total)
            if size > INT64_MAX // 2 - total:
                return OUT_OF_BOUNDS
            total += size
        return total
    if reply == AS_COUNT or reply == AS_DELETED:
        total = 0
        for i in range(first, stop):
            if reply == AS_COUNT:
                total += batch.status[i] == OK_STATUS
            elif (i - first) % 2:
                # A key counts as deleted if the DELETE found a value here, or the LOOK found one on any
                # replica.
                total += batch.status[i] == OK_STATUS or batch.status[i - 1] == OK_STATUS
        return number_reply(c':', total, out)
    if reply == AS_TYPE:
        if batch.status[first] == OK_STATUS:
            return text_reply(b"+string\r\n", 9, out)
        return text_reply(b"+none\r\n", 7, out)
    if batch.status[first] != OK_STATUS:
        return number_reply(c':', 0 if reply == AS_LENGTH else -2, out)
    memcpy(found, batch.values + batch.starts[first], 16)
    return number_reply(c':', found[1] if reply == AS_LENGTH else time_left(reply, found[0], batch.now_ms), out)


cdef inline Py_ssize_t command_stop(const Answers* batch, Py_ssize_t i, Py_ssize_t stop) noexcept nogil:
    """The end of the command that begins at operation i. Inside a command, the end of that key's operations."""
    cdef Py_ssize_t count = batch.commands[i] >> 8
    if count == 0:
        count = operations_of(batch.commands[i] & 255)
    return min(i + count, stop)


cdef inline Py_ssize_t measure_run(const Answers* batch, Py_ssize_t i, Py_ssize_t stop) noexcept nogil:
    """The length of a run's replies, or NO_REPLY or OUT_OF_BOUNDS."""
    cdef Py_ssize_t total = 0, size, command_end
    cdef int row
    while i < stop:
        row = batch.commands[i] & 255
        if row >= ROWS or batch.commands[i] < 0:
            return NO_REPLY
        command_end = command_stop(batch, i, stop)
        size = check_answers(batch, row, i, command_end)
        if size == 0:
            size = put_reply(batch, row, i, command_end, NULL)
        if size < 0:
            return size
        if size > INT64_MAX // 2 - total:
            return OUT_OF_BOUNDS
        total += size
        i = command_end
    return total


cdef inline Py_ssize_t write_run(
    const Answers* batch, Py_ssize_t i, Py_ssize_t stop, unsigned char* out, Counts* counts
) noexcept nogil:
    """Write the replies to a measured run, and update the statistics; returns the number of commands."""
    cdef Py_ssize_t command_end, j, commands = 0
    cdef int row
    cdef bint is_hit
    while i < stop:
        row = batch.commands[i] & 255
        command_end = command_stop(batch, i, stop)
        out += put_reply(batch, row, i, command_end, out)
        counts.commands[row] += 1
        if not FAST_ROWS[row].kind & WRITE_BITS:
            # A read of elements is one lookup of their key.
            for j in range(i, i + 1 if FAST_ROWS[row].element else command_end):
                is_hit = batch.status[j] == OK_STATUS and (
                    batch.kinds[j] != CONTEXT_GET_KIND or load16(batch.values + batch.starts[j] + 2) != 0
                )
                counts.hits += is_hit
                counts.misses += not is_hit
        commands += 1
        i = command_end
    return commands
