# The native RESP parser, client buffers and reply encoders. They are documented in
# sadik/kernels/reference/resp.py, and their fields in sadik/kernels/native/resp.pxd.
#
# This file is over 600 lines, because the classes share their fields: a ClientBuffer is a Parser, and Runs
# answers client buffers. The loops that use no Python objects are in resp_text.pxd and resp_run.pxd.
#
# Unread input lies in one contiguous *window*. That is the bytes object last fed, which is parsed without a
# copy, or the parser's own buffer `store` if input arrived while earlier bytes were unread. A command that is
# complete in the window is parsed in place (`take_whole`). A partial or irregular command goes to `resume`,
# which moves finished elements out of the window and saves its position, so no byte is scanned twice. A long
# bulk string is collected directly in the bytes object that will be returned. That object grows as data
# arrives, and not because of a declared length.

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_New
from cpython.mem cimport PyMem_Free, PyMem_Malloc, PyMem_Realloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_XDECREF
from libc.errno cimport EINTR, errno
from libc.stdint cimport INT32_MAX, INT64_MAX, int32_t, int64_t, uint8_t, uint64_t
from libc.string cimport memchr, memcpy, memmove, memset

from buffers cimport acquire, require
from resp_fast_path cimport (
    AS_CLAIMED, AS_RANGE, FAST_ROWS, ROWS, SCORED, first_of, leading_of, operations_of, fast_numbers, fast_row_of,
)
from resp_run cimport (
    OUT_OF_BOUNDS, Answers, Counts, bulk_reply, command_stop, digits, measure_run, number_reply, put_bulk, put_number,
    range_of, write_run
)
from resp_text cimport Text, is_word, next_word, short_number, span, to_int64
from sadik.kernels.native.batch cimport (
    ADD_KIND, CLAIM_KIND, CONTEXT_PUT_KIND, GET_KIND, KEY_KIND, LOOK_KIND, MAKE_KIND, SCORE_KIND, SET_KIND,
    WRITE_BITS, Batch, has_text,
)
from scores cimport to_score
from version_set cimport store64

import sys

from sadik.errors import ProtocolError

cdef extern from "Python.h":
    int _PyBytes_Resize(PyObject** item, Py_ssize_t size) except -1
    PyObject* PyBytes_FromStringAndSize_new "PyBytes_FromStringAndSize"(const char* data, Py_ssize_t size) except NULL
    void give_item "PyList_SET_ITEM"(list items, Py_ssize_t index, PyObject* item)
    Py_ssize_t Py_SIZE_of "Py_SIZE"(PyObject* item)
    char* PyBytes_data "PyBytes_AS_STRING"(PyObject* item)

cdef extern from *:
    """
    #include <sys/socket.h>
    /* Where a system lacks the flag: Python ignores the signal. */
    #ifndef MSG_NOSIGNAL
    #define MSG_NOSIGNAL 0
    #endif
    #ifndef MSG_MORE
    #define MSG_MORE 0
    #endif
    #include <netinet/in.h>
    #include <netinet/tcp.h>
    /* Setting this option, which is on already, sends what MSG_MORE has held back. */
    static void send_held(int descriptor) {
        int on = 1;
        setsockopt(descriptor, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    }
    """
    ssize_t send(int descriptor, const void* data, size_t length, int flags) nogil
    const int MSG_DONTWAIT, MSG_NOSIGNAL, MSG_MORE
    void send_held(int descriptor)

cdef list NO_ARGUMENTS = []

NEED_INPUT = 0
COMMAND = 1
BATCH_FULL = 2
SKIPPED = 3
FAST_PATH = tuple(FAST_ROWS[i].name.decode() for i in range(ROWS))

cdef enum:
    C_NEED_INPUT = 0
    C_COMMAND = 1
    C_BATCH_FULL = 2
    AGAIN = 3          # an internal result: the parser's loop continues
    APPENDED = 4
    NOT_FAST = 5

    IN_PLACE_MAX = 32           # arguments of a command that is parsed where it stands
    KEY_MAX = 65535
    PUT_HEADER_BYTES = 9        # of the payload of a CONTEXT_PUT
    RECORD_NAME_BYTES = 65793  # the longest name of a record
    LINE_MAX = 65536           # bytes of a line before its end, as in Redis
    UNAUTHENTICATED_ELEMENTS_MAX = 10
    UNAUTHENTICATED_BULK_MAX = 16384
    PREFIX_MAX = 256
    BULK_COLLECTED_MIN = 16384  # shorter bulk strings wait in the window, and are parsed in place once complete
    STORE_BYTES_MIN = 256
    STORE_KEPT_MAX = 4096       # an idle connection holds no more than this
    REPLIES_ON_STACK_MAX = 16384  # a run with longer replies writes them to a bytes object


cdef list split_line(Text line, Py_ssize_t length):
    """Words of an inline command; None when quotes are unbalanced."""
    cdef list words = []
    cdef Py_ssize_t position = 0, size
    cdef unsigned char* scratch = <unsigned char*>PyMem_Malloc(length + 1)
    if scratch == NULL:
        raise MemoryError
    try:
        while True:
            size = next_word(line, length, &position, scratch)
            if size < 0:
                return words if size == -1 else None
            words.append(PyBytes_FromStringAndSize(<char*>scratch, size))
    finally:
        PyMem_Free(scratch)


# ---- fast-path commands ----

cdef int check_prefix(Batch batch, bytes prefix) except -1:
    """Raise unless the batch can take fast-path commands with this bucket prefix."""
    if not 2 <= len(prefix) <= PREFIX_MAX or prefix[0] != len(prefix) - 1:
        raise ValueError("prefix must be a length byte followed by a bucket name")
    if batch.previous is not None:
        raise ValueError("cannot add operations to a batch after link()")
    return batch.check_filled()


cdef int add_arguments(
    Batch batch, Text prefix, Py_ssize_t prefix_length, Py_ssize_t limit, list arguments, bint reads_only
) except -1:
    """Call `add_fast` for a command that is a list of arguments."""
    cdef Py_ssize_t i, count = len(arguments)
    cdef Text* item
    cdef Py_ssize_t* length
    # The command has more keys and values than a batch can hold.
    if batch is None or count > max(2 * batch.operations_max + 1, <Py_ssize_t>IN_PLACE_MAX):
        return NOT_FAST
    item = <Text*>PyMem_Malloc(count * (sizeof(Text) + sizeof(Py_ssize_t)))
    if item == NULL:
        raise MemoryError
    length = <Py_ssize_t*>(item + count)
    try:
        for i in range(count):
            item[i] = <Text>PyBytes_AS_STRING(<bytes?>arguments[i])
            length[i] = PyBytes_GET_SIZE(arguments[i])
        return add_fast(batch, prefix, prefix_length, limit, count, item, length, reads_only)
    finally:
        PyMem_Free(item)


cdef int add_fast(
    Batch batch, Text prefix, Py_ssize_t prefix_length, Py_ssize_t limit, Py_ssize_t count, Text* item,
    Py_ssize_t* length,
    bint reads_only
) except -1:
    """Add the operations of a fast-path command; returns APPENDED, C_BATCH_FULL or NOT_FAST.

    A command is never split. It is added if the batch has fewer than `limit` operations, and may take the
    batch beyond that.
    """
    cdef int64_t numbers[2]
    cdef Py_ssize_t at, start, keys_end, step, value, key, name, payload, context, size = 0, operations = 0
    cdef unsigned char* out
    cdef int row, kind, element, first, each
    cdef bint is_number
    cdef double score = 0
    if batch is None:
        return NOT_FAST
    row = fast_row_of(count, item, length)
    if (
        row < 0
        or (reads_only and FAST_ROWS[row].kind & WRITE_BITS)
        or not fast_numbers(row, count, item, length, numbers)
    ):
        return NOT_FAST
    kind, value, step, element = FAST_ROWS[row].kind, FAST_ROWS[row].value, FAST_ROWS[row].step, FAST_ROWS[row].element
    each, start = operations_of(row), first_of(row) + (value == SCORED)
    keys_end = start + 1 if FAST_ROWS[row].arguments else count
    is_number = kind == ADD_KIND or (kind == SET_KIND and value == SCORED)
    key = 0
    context = PUT_HEADER_BYTES + length[2] if kind == CONTEXT_PUT_KIND else 0
    if element:
        if not 1 <= length[1] <= KEY_MAX:
            return NOT_FAST
        # Each element's name begins with that of its key.
        key = prefix_length + 2 + length[1]
        operations = leading_of(row)
        size = key + operations - 1
    at = start
    while at < keys_end:
        if length[at] > KEY_MAX or key + 1 + length[at] > RECORD_NAME_BYTES or (length[at] == 0 and not element):
            return NOT_FAST
        if value == SCORED and not to_score(item[at - 1], length[at - 1], &score):
            return NOT_FAST
        payload = 8 if is_number else length[at + value] if value else 0
        size += (key + 1 if element else prefix_length + 2) + length[at] + context + payload
        operations += each
        at += step
    if FAST_ROWS[row].reply == AS_RANGE:
        size += 16
    if size > batch.bytes_max or operations > batch.operations_max:
        return NOT_FAST
    if (
        batch.count >= limit
        or operations > batch.operations_max - batch.count
        or size > batch.bytes_max - batch.used
    ):
        return C_BATCH_FULL
    first = <int>operations << 8
    if element:
        put_key(<unsigned char*>batch.reserve(key), prefix, prefix_length, item[1], length[1])
        batch.record(KEY_KIND, key, 0, -1, first | row)
        if leading_of(row) == 2:
            batch.reserve(1)[0] = <uint8_t>element
            batch.repeat(MAKE_KIND, row, 1)
        first = 0
    at = start
    while at < keys_end:
        name = (key + 1 if element else prefix_length + 2) + length[at]
        payload = 8 if is_number else length[at + value] if value else 0
        out = <unsigned char*>batch.reserve(name + context + payload + (16 if FAST_ROWS[row].reply == AS_RANGE else 0))
        if element:
            out = put_key(out, prefix, prefix_length, item[1], length[1])
            out[0] = <unsigned char>element
            memcpy(out + 1, item[at], length[at])
            out += 1 + length[at]
        else:
            out = put_key(out, prefix, prefix_length, item[at], length[at])
        if context:
            store64(out, length[2])
            out[8] = value == 0
            memcpy(out + PUT_HEADER_BYTES, item[2], length[2])
            out += context
        if kind == ADD_KIND:
            memcpy(out, numbers, 8)
        elif is_number:
            to_score(item[at - 1], length[at - 1], &score)
            memcpy(out, &score, 8)
        elif payload:
            memcpy(out, item[at + value], payload)
        if each == 1:
            batch.record(
                kind, name, context + payload, numbers[0] if kind == SET_KIND or kind == CLAIM_KIND else -1, first | row
            )
        elif kind == ADD_KIND:
            batch.record(kind, name, payload, -1, first | row)
            batch.reserve(0)
            batch.repeat(GET_KIND, row)
        else:
            batch.record(LOOK_KIND, name, 0, -1, first | row)
            batch.reserve(0)
            batch.repeat(kind, row, payload)
        if FAST_ROWS[row].reply == AS_RANGE:
            # The range is stored after the name, because only the reply needs it.
            memcpy(out, numbers, 16)
            batch.used += 16
        first = 0
        at += step
    return APPENDED


cdef inline unsigned char* put_key(
    unsigned char* out, Text prefix, Py_ssize_t prefix_length, Text key, Py_ssize_t length
) noexcept nogil:
    """Write the name of an address; returns its end."""
    memcpy(out, prefix, prefix_length)
    out += prefix_length
    out[0] = <unsigned char>(length >> 8)
    out[1] = <unsigned char>(length & 255)
    memcpy(out + 2, key, length)
    return out + 2 + length


cdef class Parser:
    def __cinit__(self, Py_ssize_t bulk_bytes_max, Py_ssize_t request_bytes_max, Py_ssize_t arguments_max=1048576):
        if not 1 <= bulk_bytes_max <= INT64_MAX // 4:
            raise ValueError(f"bulk_bytes_max is out of range: {bulk_bytes_max}")
        if not 1 <= request_bytes_max <= INT64_MAX // 4:
            raise ValueError(f"request_bytes_max is out of range: {request_bytes_max}")
        if not 1 <= arguments_max <= INT32_MAX:
            raise ValueError(f"arguments_max is out of range: {arguments_max}")
        self.bulk_bytes_max = bulk_bytes_max
        self.request_bytes_max = request_bytes_max
        self.arguments_max = arguments_max
        self.arguments = NO_ARGUMENTS
        self.partial = []
        self.authenticated = True
        self.bulk_length = -1

    def __dealloc__(self):
        PyMem_Free(self.store)
        Py_XDECREF(self.growing)

    cpdef Py_ssize_t buffered(self) noexcept:
        return self.end - self.position + self.request_bytes

    # ---- input ----

    def feed(self, data):
        self.take_in(data)

    cdef int take_in(self, data) except -1:
        cdef Py_buffer view
        if self.failure is not None:
            return 0
        if PyBytes_CheckExact(data):
            if self.position == self.end:
                self.hold(<bytes>data)
            else:
                self.join(<Text>PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
            return 0
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            if self.position == self.end:
                self.hold(PyBytes_FromStringAndSize(<char*>view.buf, view.len))
            else:
                self.join(<Text>view.buf, view.len)
        finally:
            PyBuffer_Release(&view)
        return 0

    cdef inline void hold(self, bytes data):
        self.held = data
        self.window = <Text>PyBytes_AS_STRING(data)
        self.position = 0
        self.end = PyBytes_GET_SIZE(data)

    cdef int join(self, Text data, Py_ssize_t length) except -1:
        """Append input to the unread bytes in `store`, first copying those there if they are in `held`."""
        cdef Py_ssize_t unread = self.end - self.position
        if self.held is not None:
            self.reserve(unread + length)
            memcpy(self.store, self.window + self.position, unread)
            self.held = None
            self.window = self.store
            self.position = 0
        elif self.store_bytes - self.end < length:
            # Compact only if at least as many bytes were consumed as are unread, and otherwise grow the
            # store. This keeps the total cost linear.
            self.reserve(unread + length if unread <= self.position else self.store_bytes + length)
            self.window = self.store
            memmove(self.store, self.store + self.position, unread)
            self.position = 0
        self.end = self.position + unread
        if length:
            memcpy(self.store + self.end, data, length)
            self.end += length
        return 0

    cdef int reserve(self, Py_ssize_t need) except -1:
        """Make the store hold at least `need` bytes, at least doubling it when it must grow."""
        cdef Py_ssize_t size
        cdef void* grown
        if need <= self.store_bytes:
            return 0
        size = max(need, 2 * self.store_bytes, <Py_ssize_t>STORE_BYTES_MIN)
        grown = PyMem_Realloc(self.store, size)
        if grown == NULL:
            raise MemoryError
        self.store = <unsigned char*>grown
        self.store_bytes = size
        return 0

    cdef int settle(self, bint waiting) except -1:
        """Release the input that is parsed. A parser that waits for input also frees the memory of a large command."""
        cdef Py_ssize_t unread = self.end - self.position
        cdef unsigned char* smaller
        if unread == 0:
            self.held = None
            self.position = self.end = 0
            if self.store_bytes > STORE_KEPT_MAX:
                self.drop_store()
        elif not waiting:
            return 0
        elif self.held is not None:
            if unread <= PyBytes_GET_SIZE(self.held) // 4:
                self.join(NULL, 0)
        elif self.store_bytes > STORE_KEPT_MAX and unread <= self.store_bytes // 4:
            smaller = <unsigned char*>PyMem_Malloc(2 * unread + STORE_BYTES_MIN)
            if smaller == NULL:
                raise MemoryError
            memcpy(smaller, self.window + self.position, unread)
            self.drop_store()
            self.store = smaller
            self.store_bytes = 2 * unread + STORE_BYTES_MIN
            self.window = smaller
            self.position = 0
            self.end = unread
        return 0

    cdef void drop_store(self) noexcept:
        PyMem_Free(self.store)
        self.store = NULL
        self.store_bytes = 0

    cdef int fail(self, str text) except -1:
        """Drop all input and raise a protocol error. Each later call raises the same error."""
        self.failure = text
        self.held = None
        self.position = self.end = 0
        self.drop_store()
        self.drop_command()
        raise ProtocolError(text)

    cdef int drop_command(self) except -1:
        cdef PyObject* growing = self.growing
        self.growing = NULL
        Py_XDECREF(growing)
        self.partial = []
        self.missing = 0
        self.bulk_length = -1
        self.request_bytes = 0
        self.ready = False
        self.excess = None
        return 0

    cdef int exceed(self, Py_ssize_t missing, str text) except -1:
        """Refuse a command that exceeds a limit: drop its received elements, and the `missing` ones as they arrive."""
        self.drop_command()
        self.missing = missing
        self.excess = text
        return 0

    cdef bint skip(self) noexcept:
        """Drop the received bytes of the current element; False if more of them will come."""
        cdef Py_ssize_t part = min(self.end - self.position, self.filled)
        self.position += part
        self.filled -= part
        if self.filled:
            return False
        self.bulk_length = -1
        self.missing -= 1
        return True

    # ---- commands ----

    cpdef int pull(self, Batch batch, bytes prefix, Py_ssize_t operations_max) except -1:
        if prefix is None:
            raise TypeError("prefix must be bytes")
        return self.advance(batch, prefix, operations_max)

    cpdef str drop_fast(self):
        cdef Text end = self.window + self.end
        cdef Text text, name = NULL
        cdef Py_ssize_t count, length, name_length = 0, i
        cdef int row
        if self.ready or self.missing or self.position == self.end or self.window[self.position] != c'*':
            return ""
        text = short_number(self.window + self.position + 1, end, &count)
        if text == NULL or not 0 < count <= self.arguments_max:
            return ""
        for i in range(count):
            text = short_number(text + 1, end, &length) if text < end and text[0] == c'$' else NULL
            if text == NULL or length > self.bulk_bytes_max or span(text, end) < length + 2:
                return ""
            if i == 0:
                name, name_length = text, length
            text += length + 2
        row = fast_row_of(count, &name, &name_length)
        if row < 0 or span(self.window + self.position, text) > self.request_bytes_max:
            return ""
        self.position, self.scanned = span(self.window, text), 0
        self.settle(False)
        return FAST_PATH[row]

    cdef int advance(self, Batch batch, bytes prefix, Py_ssize_t operations_max) except -1:
        cdef int result = AGAIN
        cdef Text start = <Text>PyBytes_AS_STRING(prefix)
        cdef Py_ssize_t prefix_length = PyBytes_GET_SIZE(prefix)
        if batch is not None:
            check_prefix(batch, prefix)
            if operations_max < 0:
                raise ValueError(f"operations_max must not be negative: {operations_max}")
        if self.failure is not None:
            raise ProtocolError(self.failure)
        self.arguments = NO_ARGUMENTS
        self.refusal = None
        if batch is not None:
            operations_max += batch.count
        while result >= AGAIN:
            if self.ready:
                result = self.take_collected(batch, start, prefix_length, operations_max)
            elif self.missing:
                result = self.resume()
            elif self.position == self.end:
                result = C_NEED_INPUT
            elif self.window[self.position] == c'*':
                result = self.take_whole(batch, start, prefix_length, operations_max)
            else:
                result = self.take_line()
        self.settle(result == C_NEED_INPUT)
        return result

    cdef int take_whole(self, Batch batch, Text prefix, Py_ssize_t prefix_length, Py_ssize_t operations_max) except -1:
        """Parse the command at `position` in place. An incomplete or irregular command is left to `resume`."""
        cdef Text start = self.window + self.position
        cdef Text end = self.window + self.end
        cdef Text text, after
        cdef Text item[IN_PLACE_MAX]
        cdef Py_ssize_t length[IN_PLACE_MAX]
        cdef Py_ssize_t count, bulk, done = 0
        cdef Py_ssize_t limit = self.bulk_bytes_max
        cdef int result
        cdef list arguments
        text = short_number(start + 1, end, &count)
        if text == NULL:
            text = self.long_number(&count, "mbulk", "multibulk")
            if text == NULL:
                return C_NEED_INPUT
        self.scanned = 0
        if count > INT32_MAX:
            self.fail("Protocol error: invalid multibulk length")
        if count > UNAUTHENTICATED_ELEMENTS_MAX and not self.authenticated:
            self.fail("Protocol error: unauthenticated multibulk length")
        if count > self.arguments_max:
            self.position = span(self.window, text)
            self.exceed(count, f"a command has {count} arguments; at most {self.arguments_max} are allowed")
            return AGAIN
        if count <= 0:
            self.position = span(self.window, text)
            return AGAIN
        if not self.authenticated and limit > UNAUTHENTICATED_BULK_MAX:
            limit = UNAUTHENTICATED_BULK_MAX
        if count <= IN_PLACE_MAX:
            # An irregular element ends this loop, and `resume` handles it.
            while done < count and text < end and text[0] == c'$':
                after = short_number(text + 1, end, &bulk)
                if after == NULL or bulk > limit or span(after, end) < bulk + 2:
                    break
                if span(start, after) + bulk + 2 > self.request_bytes_max:
                    break
                item[done] = after
                length[done] = bulk
                done += 1
                text = after + bulk + 2
            if done == count:
                result = add_fast(batch, prefix, prefix_length, operations_max, count, item, length, self.reads_only)
                if result == C_BATCH_FULL:
                    return result
                self.position = span(self.window, text)
                if result == APPENDED:
                    return result
        arguments = PyList_New(done)
        for i in range(done):
            give_item(arguments, i, PyBytes_FromStringAndSize_new(<char*>item[i], length[i]))
        if done == count:
            return self.hand_out(arguments)
        self.partial = arguments
        self.missing = count - done
        self.bulk_length = -1
        self.request_bytes = span(start, text)
        self.position = span(self.window, text)
        return AGAIN

    cdef int resume(self) except -1:
        """Continue parsing an incomplete command, moving its finished elements into `partial`."""
        cdef Py_ssize_t length, unread
        cdef Text text
        while self.missing:
            if self.bulk_length < 0:
                if not self.bulk_header(&length):
                    return C_NEED_INPUT
                self.bulk_length = length
                if self.excess is not None:
                    self.filled = length + 2
            if self.excess is not None:
                if not self.skip():
                    return C_NEED_INPUT
                continue
            unread = self.end - self.position
            if self.growing == NULL:
                if unread < self.bulk_length + 2 and self.bulk_length < BULK_COLLECTED_MIN:
                    return C_NEED_INPUT
                if unread >= self.bulk_length + 2:
                    text = self.window + self.position
                    self.partial.append(PyBytes_FromStringAndSize(<char*>text, self.bulk_length))
                    self.consume(self.bulk_length + 2)
                    self.bulk_length = -1
                    self.missing -= 1
                    continue
            try:
                self.collect()
            except MemoryError:
                length, unread = self.bulk_length, self.bulk_length - self.filled + 2
                self.exceed(self.missing, f"the node has no memory for an argument of {length} bytes")
                self.bulk_length, self.filled = length, unread
                continue
            if self.filled < self.bulk_length or self.end - self.position < 2:
                return C_NEED_INPUT
            self.partial.append(<bytes>self.growing)
            Py_XDECREF(self.growing)
            self.growing = NULL
            self.consume(2)
            self.bulk_length = -1
            self.missing -= 1
        self.ready = True
        return AGAIN

    cdef inline void consume(self, Py_ssize_t length) noexcept:
        self.position += length
        self.request_bytes += length

    cdef int collect(self) except -1:
        """Copy the received bytes of a long element to its bytes object, which grows up to the announced length."""
        cdef Py_ssize_t part = self.bulk_length - self.filled if self.growing != NULL else self.bulk_length
        cdef Py_ssize_t size, need
        if part > self.end - self.position:
            part = self.end - self.position
        if self.growing == NULL:
            self.filled = 0
        need = self.filled + part
        if self.growing == NULL or Py_SIZE_of(self.growing) < need:
            size = 2 * need
            if size < STORE_KEPT_MAX:
                size = STORE_KEPT_MAX
            if size > self.bulk_length:
                size = self.bulk_length
            if self.growing == NULL:
                self.growing = PyBytes_FromStringAndSize_new(NULL, size)
            else:
                _PyBytes_Resize(&self.growing, size)
        memcpy(PyBytes_data(self.growing) + self.filled, self.window + self.position, part)
        self.filled = need
        self.consume(part)
        return 0

    cdef int take_collected(
        self, Batch batch, Text prefix, Py_ssize_t prefix_length, Py_ssize_t operations_max
    ) except -1:
        """Add the complete command in `partial` to the batch, or hand it out as arguments."""
        cdef int result
        cdef list arguments
        if self.excess is not None:
            self.refusal = self.excess
            self.drop_command()
            return C_COMMAND
        result = add_arguments(batch, prefix, prefix_length, operations_max, self.partial, self.reads_only)
        if result == C_BATCH_FULL:
            return result
        arguments = self.partial
        self.drop_command()
        return result if result == APPENDED else self.hand_out(arguments)

    cdef int hand_out(self, list arguments) except -1:
        cdef Text name = <Text>PyBytes_AS_STRING(arguments[0])
        cdef Py_ssize_t length = PyBytes_GET_SIZE(arguments[0])
        # A web page can make a browser send HTTP to this port. Such a request contains these lines, and its
        # body must never run as commands.
        if is_word(name, length, b"post", 4) or is_word(name, length, b"host:", 5):
            self.fail("")
        self.arguments = arguments
        return C_COMMAND

    # ---- lines ----

    cdef Py_ssize_t find(self, unsigned char mark) noexcept:
        """The offset of `mark` in the line at `position`; -1 if not received, -2 if the line is too long."""
        cdef Py_ssize_t unread = self.end - self.position
        cdef Py_ssize_t reach = unread if unread <= LINE_MAX else LINE_MAX + 1
        cdef Text line = self.window + self.position
        cdef Text found = NULL
        if reach > self.scanned:
            found = <Text>memchr(line + self.scanned, mark, reach - self.scanned)
        if found != NULL:
            self.scanned = span(line, found)
            return span(line, found)
        self.scanned = reach
        return -1 if unread <= LINE_MAX else -2

    cdef Text long_number(self, Py_ssize_t* value, str line_name, str number_name) except? NULL:
        """Parse an irregular number line at `position`; returns its end, or NULL if the line is incomplete."""
        cdef Py_ssize_t offset = self.find(13)
        cdef Text line = self.window + self.position
        cdef int64_t number
        if offset == -2:
            self.fail(f"Protocol error: too big {line_name} count string")
        if offset < 0 or self.end - self.position < offset + 2:
            return NULL
        if number_name == "bulk" and line[0] != c'$':
            shown = chr(line[0]) if line[0] != 13 and line[0] != 10 else " "
            self.fail(f"Protocol error: expected '$', got '{shown}'")
        if not to_int64(line + 1, offset - 1, &number):
            self.fail(f"Protocol error: invalid {number_name} length")
        value[0] = number
        return line + offset + 2

    cdef int bulk_header(self, Py_ssize_t* length) except -1:
        """Consume the length line of an element, or return 0 if it is incomplete.

        Limits are checked before anything is allocated for the element.
        """
        cdef Text line = self.window + self.position
        cdef Text after = NULL
        if self.position < self.end and line[0] == c'$':
            after = short_number(line + 1, self.window + self.end, length)
        if after == NULL:
            after = self.long_number(length, "bulk", "bulk")
            if after == NULL:
                return 0
        self.scanned = 0
        if length[0] < 0 or length[0] > self.bulk_bytes_max:
            self.fail("Protocol error: invalid bulk length")
        if length[0] > UNAUTHENTICATED_BULK_MAX and not self.authenticated:
            self.fail("Protocol error: unauthenticated bulk length")
        if self.excess is not None:
            self.position = span(self.window, after)
            return 1
        self.consume(span(line, after))
        if length[0] + 2 > self.request_bytes_max - self.request_bytes:
            self.exceed(self.missing, f"a command is longer than {self.request_bytes_max} bytes")
        return 1

    cdef int take_line(self) except -1:
        """Parse an inline command: a line of words, split as a shell would."""
        cdef Py_ssize_t offset = self.find(10)
        cdef Py_ssize_t length = offset
        cdef Text line = self.window + self.position
        cdef list words
        if offset == -2:
            self.fail("Protocol error: too big inline request")
        if offset < 0:
            return C_NEED_INPUT
        self.scanned = 0
        if offset + 1 > self.request_bytes_max:
            self.fail("Protocol error: too big request")
        if length > 0 and line[length - 1] == 13:
            length -= 1
        words = split_line(line, length)
        if words is None:
            self.fail("Protocol error: unbalanced quotes in request")
        self.position += offset + 1
        if words:
            self.partial = words
            self.request_bytes = offset + 1
            self.ready = True
        return AGAIN


# ---- replies ----

def add_command(Batch batch not None, bytes prefix not None, list arguments not None):
    check_prefix(batch, prefix)
    return add_arguments(
        batch, <Text>PyBytes_AS_STRING(prefix), PyBytes_GET_SIZE(prefix), INT32_MAX, arguments, False
    ) == APPENDED


cdef int open_commands(Batch batch, Answers* out) except -1:
    """Point `out` at the input columns of a batch, which need not be linked yet."""
    batch.check_filled()
    out.kinds = <const uint8_t*>PyByteArray_AS_STRING(batch.kinds)
    out.commands = <const int32_t*>PyByteArray_AS_STRING(batch.commands)
    out.name_starts = <const int64_t*>PyByteArray_AS_STRING(batch.name_starts)
    out.name_lengths = <const int64_t*>PyByteArray_AS_STRING(batch.name_lengths)
    out.data = batch.text()
    out.data_length = len(batch.data)
    return 0


cdef int open_answers(Batch batch, bint resp3, int64_t now_ms, Answers* out) except -1:
    batch.check()
    open_commands(batch, out)
    out.status = <const uint8_t*>PyByteArray_AS_STRING(batch.status)
    out.starts = <const int64_t*>PyByteArray_AS_STRING(batch.value_starts)
    out.lengths = <const int64_t*>PyByteArray_AS_STRING(batch.value_lengths)
    out.values = <Text>PyByteArray_AS_STRING(batch.values)
    out.available = PyByteArray_GET_SIZE(batch.values)
    out.now_ms = now_ms
    out.resp3 = resp3
    return 0


cdef Py_ssize_t measure(Batch batch, const Answers* answers, Py_ssize_t first, Py_ssize_t stop) except -2:
    """The length of a run's replies, or -1 if an operation did not complete."""
    cdef Py_ssize_t total
    if not 0 <= first <= stop <= batch.count:
        raise ValueError(f"invalid operation range {first} to {stop}")
    total = measure_run(answers, first, stop)
    if total == OUT_OF_BOUNDS:
        raise ValueError("value is out of bounds of the values buffer")
    return total


def encode_run(Batch batch not None, Py_ssize_t first, Py_ssize_t stop, bint resp3, int64_t now_ms=0):
    cdef Answers answers
    cdef Counts counts
    cdef Py_ssize_t length
    cdef bytes replies
    open_answers(batch, resp3, now_ms, &answers)
    length = measure(batch, &answers, first, stop)
    if length < 0:
        raise ValueError("an operation has no result yet")
    replies = PyBytes_FromStringAndSize(NULL, length)
    write_run(&answers, first, stop, <unsigned char*>PyBytes_AS_STRING(replies), &counts)
    return replies


def commands_of(Batch batch not None, Py_ssize_t first, Py_ssize_t stop):
    cdef Answers answers
    cdef Py_ssize_t command_end, i, start, key_end
    cdef int64_t ttl_ms
    cdef int64_t span[2]
    cdef int row, kind
    cdef double score = 0
    cdef bytes name, payload
    cdef list words, commands = []
    open_commands(batch, &answers)
    if not 0 <= first <= stop <= batch.count:
        raise ValueError(f"invalid operation range {first} to {stop}")
    while first < stop:
        row = answers.commands[first] & 255
        if row >= ROWS:
            raise ValueError("an operation does not belong to a command")
        command_end = command_stop(&answers, first, stop)
        words = [FAST_PATH[row].upper().encode()]
        start, key_end, kind = first, 0, FAST_ROWS[row].kind
        if FAST_ROWS[row].element:
            # A partial command begins with an element, so take the key from the element's name.
            name = batch.name(first)
            key_end = 3 + <Py_ssize_t>name[0]
            words.append(name[key_end : key_end + int.from_bytes(name[key_end - 2 : key_end], "big")])
            key_end += len(words[1]) + 1
            start += leading_of(row) if answers.kinds[first] == KEY_KIND else 0
        for i in range(start, command_end, operations_of(row)):
            name = batch.name(i)
            if kind == SCORE_KIND:
                words.append(batch.payload(i))
            elif FAST_ROWS[row].value == SCORED:
                payload = batch.payload(i + 1)
                if len(payload) != 8:
                    raise ValueError("an operation does not belong to a command")
                memcpy(&score, PyBytes_AS_STRING(payload), 8)
                words.append(repr(score).encode())
            words.append(name[key_end if key_end else 3 + <Py_ssize_t>name[0]:])
            if kind == CONTEXT_PUT_KIND:
                payload = batch.payload(i)
                cut = PUT_HEADER_BYTES + int.from_bytes(payload[:4], "little")
                words += [payload[PUT_HEADER_BYTES:cut], payload[cut:]][: FAST_ROWS[row].arguments - 2]
            elif has_text(kind) and FAST_ROWS[row].value > 0:
                words.append(batch.payload(i + operations_of(row) - 1))
            elif kind == ADD_KIND:
                # INCR, DECR and DECRBY all become INCRBY.
                words[0] = b"HINCRBY" if key_end else b"INCRBY"
                words.append(b"%d" % int.from_bytes(batch.payload(i), sys.byteorder, signed=True))
        if FAST_ROWS[row].reply == AS_CLAIMED:
            words.append(b"NX")
        if (kind == SET_KIND and FAST_ROWS[row].arguments) or FAST_ROWS[row].reply == AS_CLAIMED:
            ttl_ms = (<int64_t*>PyByteArray_AS_STRING(batch.ttl_ms))[first]
            words[0] = b"SET"
            if ttl_ms >= 0:
                words += [b"PX", b"%d" % ttl_ms]
        elif FAST_ROWS[row].reply == AS_RANGE:
            if range_of(&answers, first, span) < 0:
                raise ValueError("GETRANGE arguments are out of bounds of the batch's data")
            words += [b"%d" % span[0], b"%d" % span[1]]
        commands.append((first, command_end, words))
        first = command_end
    return commands


cpdef bytes bulk(value):
    cdef Py_buffer view
    cdef bytes reply
    acquire(value, &view, 0, "value")
    try:
        reply = PyBytes_FromStringAndSize(NULL, bulk_reply(NULL, view.len, NULL))
        put_bulk(<unsigned char*>PyBytes_AS_STRING(reply), <Text>view.buf, view.len)
        return reply
    finally:
        PyBuffer_Release(&view)


cpdef bytes array(items):
    cdef list parts = [item if type(item) is bytes else bytes(memoryview(item)) for item in items]
    cdef Py_ssize_t size = number_reply(c"*", len(parts), NULL)
    cdef bytes part, reply
    for part in parts:
        size += len(part)
    reply = PyBytes_FromStringAndSize(NULL, size)
    cdef unsigned char* out = <unsigned char*>PyBytes_AS_STRING(reply)
    out += number_reply(c"*", len(parts), out)
    for part in parts:
        memcpy(out, PyBytes_AS_STRING(part), len(part))
        out += len(part)
    return reply


cpdef bytes int_reply(int64_t number):
    cdef unsigned char text[24]
    return PyBytes_FromStringAndSize(<char*>text, number_reply(c":", number, text))


cpdef bytes bulk_array(list items):
    cdef Py_ssize_t size = number_reply(c"*", len(items), NULL)
    cdef bytes item, reply
    for item in items:
        size += bulk_reply(NULL, len(item), NULL)
    reply = PyBytes_FromStringAndSize(NULL, size)
    cdef unsigned char* out = <unsigned char*>PyBytes_AS_STRING(reply)
    out += number_reply(c"*", len(items), out)
    for item in items:
        out = put_bulk(out, <Text>PyBytes_AS_STRING(item), len(item))
    return reply


cpdef bytes decimal(int64_t number):
    cdef unsigned char text[24]
    # Format an integer reply, and strip its marker and CRLF.
    return PyBytes_FromStringAndSize(<char*>text + 1, number_reply(c":", number, text) - 3)


cpdef bytes stream_id(uint64_t time_ms, uint64_t sequence):
    cdef unsigned char text[48]
    cdef int first = digits(time_ms), second = digits(sequence)
    put_number(text, time_ms, first)
    text[first] = c"-"
    put_number(text + first + 1, sequence, second)
    return PyBytes_FromStringAndSize(<char*>text, first + 1 + second)


cpdef bytes stream_name(uint64_t time_ms, uint64_t sequence, unsigned int mark):
    cdef unsigned char name[20]
    cdef int at
    for at in range(8):
        name[at] = <unsigned char>(time_ms >> 56 - 8 * at)
        name[8 + at] = <unsigned char>(sequence >> 56 - 8 * at)
    for at in range(4):
        name[16 + at] = <unsigned char>(mark >> 24 - 8 * at)
    return PyBytes_FromStringAndSize(<char*>name, 20)


# ---- many connections ----

cdef class ReadyQueue:
    def __init__(self, first, complete):
        self.lanes = []
        self.first = first
        self.complete = complete
        self.turn = 1

    def __len__(self):
        return len(self.lanes)

    cpdef expect(self, list lanes):
        cdef ClientBuffer lane
        for lane in lanes:
            if not lane.listed and lane.expected_in != self.turn:
                lane.expected_in = self.turn
                self.missing += 1

    cpdef forget(self):
        self.missing = 0
        self.turn += 1

    cpdef list take(self):
        cdef list taken = self.lanes
        cdef ClientBuffer lane
        self.lanes = []
        self.forget()
        for lane in taken:
            lane.listed = False
        return taken

    cdef int enter(self, ClientBuffer lane, bint is_received) except -1:
        cdef bint expected = lane.expected_in == self.turn
        lane.listed = True
        self.lanes.append(lane)
        if expected:
            lane.expected_in = 0
            self.missing -= 1
        if len(self.lanes) == 1:
            self.is_received = is_received
            self.first()
        elif expected and self.missing == 0:
            self.complete()
        return 0


cdef class ClientBuffer(Parser):
    def __init__(self, *limits):
        self.prefix = b""
        self.descriptor = -1

    def attach(self, owner, ReadyQueue line not None):
        self.owner = owner
        self.line = line

    def receive(self, data):
        if self.ignores_input:
            self.dropped = True
            return
        self.take_in(data)
        self.received += len(data)
        if not self.listed and self.line is not None:
            self.line.enter(self, True)

    cpdef enlist(self):
        if not self.listed and self.line is not None:
            self.line.enter(self, False)

    cpdef wait(self):
        self.waiting = True
        self.needs_attention = not self.is_fast
        self.is_fast = False

    cpdef Py_ssize_t send(self, bytes data, bint has_more=False) except -1:
        return self.push(<Text>PyBytes_AS_STRING(data), len(data), has_more)

    cpdef uncork(self):
        if self.is_corked:
            self.is_corked = False
            if self.descriptor >= 0 and not self.transport.is_closing():
                send_held(self.descriptor)

    cdef Py_ssize_t push(self, Text data, Py_ssize_t length, bint has_more) except -1:
        """Write directly to the socket, unless earlier bytes are queued; returns the number of bytes sent."""
        cdef ssize_t sent
        cdef bytes sealed = None
        cdef Py_ssize_t size = length
        # This is checked for each reply: a closing transport may have released its descriptor to the next client.
        if self.descriptor < 0 or self.transport.is_closing():
            return 0
        if self.queued:
            self.queued = self.transport.get_write_buffer_size() > 0
            if self.queued:
                return 0
        if self.seal is not None:
            sealed = self.seal(PyBytes_FromStringAndSize(<char*>data, length))
            data, size = <Text>PyBytes_AS_STRING(sealed), PyBytes_GET_SIZE(sealed)
        # The GIL stays held: the send does not block, and releasing the GIL would double the cost.
        while True:
            sent = send(self.descriptor, data, size, MSG_DONTWAIT | MSG_NOSIGNAL | (MSG_MORE if has_more else 0))
            if sent >= 0 or errno != EINTR:
                break
        sent = max(sent, 0)
        if sent:
            self.is_corked = has_more and MSG_MORE != 0
        if sealed is None:
            return sent
        if sent < size:
            # These bytes are encrypted already, and must not be encrypted again.
            self.queued = True
            self.transport.write(sealed[sent:])
        return length


cdef class Runs:
    def __cinit__(self, *rest):
        self.lanes = []
        self.stops = []

    cpdef add(self, ClientBuffer lane, Py_ssize_t stop):
        require(lane, "lane")
        self.lanes.append(lane)
        self.stops.append(stop)

    cpdef wait(self):
        cdef ClientBuffer lane
        for lane in self.lanes:
            lane.wait()

    cpdef tuple take_counts(self):
        cdef int row
        cdef list counts = []
        for row in range(ROWS):
            if self.counts.commands[row]:
                counts.append((FAST_PATH[row], self.counts.commands[row]))
        result = counts, self.counts.hits, self.counts.misses
        memset(&self.counts, 0, sizeof(Counts))
        return result

    cpdef tuple answer(self, numbers, Batch batch, int64_t now_ms=0):
        require(batch, "batch")
        cdef unsigned char on_stack[REPLIES_ON_STACK_MAX]
        cdef unsigned char* out
        cdef Py_ssize_t number, first, stop, length, taken, commands = 0, sent = 0
        cdef Answers answers
        cdef ClientBuffer lane
        cdef bytes replies
        cdef list rest = [], need_attention = [], unanswered = []
        open_answers(batch, False, now_ms, &answers)
        # All runs are checked first, so that an invalid one raises before any client is answered.
        for number in numbers:
            if not 0 <= number < len(self.lanes):
                raise ValueError(f"run {number} is out of range for {len(self.lanes)} runs")
            measure(batch, &answers, self.stops[number - 1] if number else 0, self.stops[number])
        for number in numbers:
            lane = self.lanes[number]
            first, stop = self.stops[number - 1] if number else 0, self.stops[number]
            answers.resp3 = lane.resp3
            length = measure(batch, &answers, first, stop)
            if length < 0:
                unanswered.append(number)
                continue
            if length <= REPLIES_ON_STACK_MAX:
                out = on_stack
            else:
                replies = PyBytes_FromStringAndSize(NULL, length)
                out = <unsigned char*>PyBytes_AS_STRING(replies)
            commands += write_run(&answers, first, stop, out, &self.counts)
            taken = lane.push(out, length, False)
            if taken < length:
                rest.append((lane.owner, PyBytes_FromStringAndSize(<char*>(out + taken), length - taken)))
            sent += taken
            if lane.waiting:
                if lane.needs_attention:
                    need_attention.append(lane.owner)
                else:
                    lane.waiting = False
                    lane.is_fast = True
        return commands, sent, rest, need_attention, unanswered


cpdef tuple take_fast(list lanes, Batch batch, Py_ssize_t operations_max, Runs runs):
    require(lanes, "lanes")
    require(batch, "batch")
    require(runs, "runs")
    cdef list others = []
    cdef ClientBuffer lane
    cdef Py_ssize_t before
    cdef int64_t received = 0
    cdef int result
    for lane in lanes:
        received += lane.received - lane.counted
        lane.counted = lane.received
        if not lane.is_fast:
            others.append((lane.owner, SKIPPED))
            continue
        before = batch.count
        try:
            result = lane.advance(batch, lane.prefix, operations_max)
            if result != C_NEED_INPUT:
                others.append((lane.owner, result))
        except ProtocolError as error:
            others.append((lane.owner, error))
        if batch.count > before:
            runs.lanes.append(lane)
            runs.stops.append(batch.count)
    return others, received
