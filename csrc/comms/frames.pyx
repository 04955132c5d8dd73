# Native internode framing: coalesces messages into frames, and parses them from byte streams. It is
# documented in sadik/kernels/reference/frames.py.
#
# A complete frame is parsed in place. An incomplete one is collected in two parts. `lead` takes the frame's header and
# the head of its first message. A growing bytes object takes the rest, and becomes the payload if the frame has one
# message. The checksum is updated as the bytes arrive.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.buffer cimport Py_buffer, PyBuffer_Release
from cpython.object cimport PyObject
from cpython.ref cimport Py_XDECREF
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

cimport cython

from buffers cimport acquire, require

from sadik.errors import ProtocolError

cdef extern from "crc32c.h" nogil:
    uint32_t crc32c_extend(uint32_t state, const uint8_t* data, size_t length)
    void crc32c_prepare()

cdef extern from "<sys/socket.h>" nogil:
    enum: MSG_DONTWAIT
    ssize_t send(int descriptor, const void* data, size_t length, int flags)

cdef extern from "Python.h":
    int _PyBytes_Resize(PyObject** item, Py_ssize_t size) except -1
    PyObject* PyBytes_FromStringAndSize_new "PyBytes_FromStringAndSize"(const char* data, Py_ssize_t size) except NULL
    Py_ssize_t Py_SIZE_of "Py_SIZE"(PyObject* item)
    char* PyBytes_data "PyBytes_AS_STRING"(PyObject* item)

cdef enum:
    HEADER = 12           # bytes of a frame's header
    COVERED = 8           # bytes of the header before the checksum
    HEAD = 13             # bytes of a message's head
    LEAD = 25             # HEADER + HEAD
    OUR_VERSION = 3
    JOINED_MAX = 65536
    CONTROL_MAX = 15      # kinds up to this one are control messages of the link
    GROWTH_MIN = 4096
    REPLY = 128           # the bit of a reply in a kind

cdef str NOT_WHOLE = "truncated message in frame"
cdef uint64_t LENGTH_MAX = 0xFFFFFFFF - HEAD

crc32c_prepare()

HEADER_BYTES = HEADER
MESSAGE_HEAD_BYTES = HEAD
JOINED_BYTES_MAX = JOINED_MAX
CONTROL_KINDS_MAX = CONTROL_MAX
VERSION = OUR_VERSION
PAYLOAD_BYTES_LIMIT = LENGTH_MAX


@cython.final
@cython.no_gc
@cython.freelist(8)
cdef class Frame:
    def __init__(self, kind, request, payload):
        self.kind, self.request, self.payload = kind, request, payload

    def __iter__(self):
        return iter((self.kind, self.request, self.payload))

    def __eq__(self, other):
        return isinstance(other, (Frame, tuple)) and tuple(self) == tuple(other)

    def __repr__(self):
        return f"Frame(kind={self.kind}, request={self.request}, payload={self.payload!r})"


cdef class Traffic:
    pass


cdef Py_ssize_t length_of(parts) except -1:
    cdef Py_buffer view
    cdef Py_ssize_t total = 0
    for part in parts:
        if PyBytes_CheckExact(part):
            total += PyBytes_GET_SIZE(part)
        else:
            acquire(part, &view, 0, "part")
            total += view.len
            PyBuffer_Release(&view)
    return total


cdef int copy_parts(parts, uint8_t* out, Py_ssize_t total) except -1:
    cdef Py_buffer view
    cdef Py_ssize_t size
    for part in parts:
        if PyBytes_CheckExact(part):
            size = PyBytes_GET_SIZE(part)
            if size <= total:
                memcpy(out, PyBytes_AS_STRING(part), size)
        else:
            acquire(part, &view, 0, "part")
            size = view.len
            if size <= total:
                memcpy(out, view.buf, size)
            PyBuffer_Release(&view)
        if size > total:
            break
        out += size
        total -= size
    else:
        if not total:
            return 0
    raise ValueError("a message part changed its length while it was being copied")


@cython.final
cdef class Writer:
    """A buffer of frames. The open frame begins at `start`, and has no length and no checksum yet."""

    def __cinit__(self, uint64_t payload_bytes_max):
        if payload_bytes_max > LENGTH_MAX:
            raise ValueError(f"frame limit out of range: expected 0 to {LENGTH_MAX}")
        self.payload_bytes_max = payload_bytes_max
        self.limit = payload_bytes_max
        self.joined_max = min(HEAD + payload_bytes_max, <uint64_t>JOINED_MAX)
        self.traffic = Traffic()

    def __dealloc__(self):
        Py_XDECREF(self.data)

    cpdef bint add(self, int kind, uint64_t request, parts, Py_ssize_t held_bytes_max) except -1:
        cdef Py_ssize_t length, body
        cdef uint32_t size
        cdef uint8_t* out
        if not 1 <= kind <= 255:
            raise ValueError(f"kind must be 1 to 255, not {kind}")
        if type(parts) is not tuple and type(parts) is not list:
            parts = tuple(parts)
        length = length_of(parts)
        if <uint64_t>length > self.limit or self.held_bytes + length > held_bytes_max:
            return False
        body = self.held_bytes - self.start - HEADER
        if body > 0 and body + HEAD + length > self.joined_max:
            self.close_frame()
        if self.start == self.held_bytes:
            self.grow(LEAD + length)
            self.held_bytes += HEADER
        else:
            self.grow(HEAD + length)
        out = <uint8_t*>PyBytes_data(self.data) + self.held_bytes
        size = <uint32_t>length
        out[0] = <uint8_t>kind
        memcpy(out + 1, &request, 8)
        memcpy(out + 9, &size, 4)
        try:
            copy_parts(parts, out + HEAD, length)
        except BaseException:
            if self.held_bytes == self.start + HEADER:
                self.held_bytes = self.start
            raise
        self.held_bytes += HEAD + length
        self.messages += 1
        return True

    cpdef bytes take(self):
        cdef PyObject* data
        if not self.held_bytes:
            return b""
        if self.start < self.held_bytes:
            self.close_frame()
        self.traffic.frames_out += self.frames
        self.traffic.bytes_out += self.held_bytes
        if self.held_bytes < Py_SIZE_of(self.data):
            _PyBytes_Resize(&self.data, self.held_bytes)
        data = self.data
        self.data = NULL
        self.start = self.held_bytes = self.frames = 0
        taken = <bytes>data
        Py_XDECREF(data)
        return taken

    cdef void close_frame(self) noexcept:
        cdef uint8_t* frame = <uint8_t*>PyBytes_data(self.data) + self.start
        cdef uint32_t length = <uint32_t>(self.held_bytes - self.start - HEADER)
        cdef uint32_t crc
        memset(frame, 0, HEADER)
        memcpy(frame, &length, 4)
        frame[4] = OUR_VERSION
        crc = crc32c_extend(0xFFFFFFFF, frame, COVERED)
        crc = ~crc32c_extend(crc, frame + HEADER, length)
        memcpy(frame + COVERED, &crc, 4)
        self.start = self.held_bytes
        self.frames += 1

    cdef int grow(self, Py_ssize_t more) except -1:
        """Make room for `more` bytes. The buffer at least doubles."""
        cdef Py_ssize_t need = self.held_bytes + more
        if self.data == NULL:
            self.data = PyBytes_FromStringAndSize_new(NULL, need)
        elif need > Py_SIZE_of(self.data):
            try:
                _PyBytes_Resize(&self.data, max(need, 2 * Py_SIZE_of(self.data)))
            except MemoryError:
                # The failed resize has freed the old bytes.
                self.start = self.held_bytes = self.frames = 0
                raise
        return 0


def encode(int kind, uint64_t request, parts not None):
    cdef Writer writer = Writer(LENGTH_MAX)
    if not writer.add(kind, request, parts, LENGTH_MAX):
        raise ValueError(f"payload too large: the limit is {LENGTH_MAX} bytes")
    return writer.take()


cpdef Py_ssize_t try_send(int descriptor, bytes data) except -1:
    cdef Py_ssize_t length = len(data)
    # The GIL stays held, because the call does not block.
    cdef Py_ssize_t sent = send(descriptor, PyBytes_AS_STRING(data), length, MSG_DONTWAIT)
    return max(sent, 0)


cdef class Reader:
    cdef readonly object payload_bytes_max
    cdef public Traffic traffic
    cdef uint64_t limit, greeting_limit
    cdef Py_ssize_t greetings      # how many more frames are limited to `greeting_limit`
    cdef uint8_t lead[LEAD]
    cdef Py_ssize_t lead_filled
    cdef PyObject* rest            # the bytes of an incomplete frame after `lead`; its size is its capacity
    cdef Py_ssize_t filled, length
    cdef uint32_t state
    cdef object error              # the error that ended the stream

    def __init__(self, uint64_t payload_bytes_max, Py_ssize_t greetings=0, uint64_t greeting_bytes_max=0):
        if payload_bytes_max > LENGTH_MAX or greeting_bytes_max > LENGTH_MAX or greetings < 0:
            raise ValueError(f"frame limit out of range: expected 0 to {LENGTH_MAX}")
        self.payload_bytes_max = payload_bytes_max
        self.limit = payload_bytes_max
        self.greetings = greetings
        self.greeting_limit = min(greeting_bytes_max, payload_bytes_max)
        self.traffic = Traffic()

    def __dealloc__(self):
        Py_XDECREF(self.rest)

    @property
    def held_bytes(self):
        return self.lead_filled + (0 if self.rest == NULL else Py_SIZE_of(self.rest))

    cpdef list feed(self, data):
        cdef Py_buffer view
        cdef list messages = []
        if self.error is not None:
            raise ProtocolError(self.error)
        try:
            if PyBytes_CheckExact(data):
                self.run(<const uint8_t*>PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data), messages)
            else:
                acquire(data, &view, 0, "data")
                try:
                    self.run(<const uint8_t*>view.buf, view.len, messages)
                finally:
                    PyBuffer_Release(&view)
        except (ProtocolError, MemoryError) as error:
            # Input was lost, so the start of the next frame is unknown.
            self.error = str(error) or "out of memory"
            Py_XDECREF(self.rest)
            self.rest = NULL
            raise
        return messages

    cdef int run(self, const uint8_t* data, Py_ssize_t size, list messages) except -1:
        cdef Py_ssize_t take
        self.traffic.bytes_in += size
        while size or (self.lead_filled == LEAD and self.filled == self.length):
            if self.lead_filled == 0 and size >= LEAD:
                take = self.check(data)
                if size - HEADER >= take:
                    self.verify(data, crc32c_extend(crc32c_extend(0xFFFFFFFF, data, COVERED), data + HEADER, take))
                    cut(data + HEADER, take, messages)
                    data += HEADER + take
                    size -= HEADER + take
                    continue
            if self.lead_filled < LEAD:
                take = min(LEAD - self.lead_filled, size)
                memcpy(self.lead + self.lead_filled, data, take)
                self.lead_filled += take
                data += take
                size -= take
                if self.lead_filled == LEAD:
                    self.length = self.check(self.lead) - HEAD
                    self.filled = 0
                    self.state = crc32c_extend(0xFFFFFFFF, self.lead, COVERED)
                    self.state = crc32c_extend(self.state, self.lead + HEADER, HEAD)
                    self.rest = PyBytes_FromStringAndSize_new(NULL, 0)
                continue
            take = min(self.length - self.filled, size)
            if take:
                self.grow(self.filled + take)
                memcpy(PyBytes_data(self.rest) + self.filled, data, take)
                self.state = crc32c_extend(self.state, data, take)
                self.filled += take
                data += take
                size -= take
            if self.filled == self.length:
                self.close(messages)
        return 0

    cdef int grow(self, Py_ssize_t need) except -1:
        """Make room for `need` bytes. The buffer doubles, up to the length of the frame."""
        cdef Py_ssize_t capacity = Py_SIZE_of(self.rest)
        if need > capacity:
            capacity = min(max(need, 2 * capacity, GROWTH_MIN), self.length)
            # A failed resize frees the bytes, and sets the pointer to NULL.
            _PyBytes_Resize(&self.rest, capacity)
        return 0

    cdef int close(self, list messages) except -1:
        """Check the frame that has just become complete, and append its messages."""
        cdef uint32_t length
        cdef const uint8_t* data
        rest = <bytes>self.rest
        Py_XDECREF(self.rest)
        self.rest = NULL
        self.lead_filled = 0
        self.verify(self.lead, self.state)
        memcpy(&length, self.lead + LEAD - 4, 4)
        if length == <uint64_t>PyBytes_GET_SIZE(rest):
            messages.append(message(self.lead + HEADER, rest))
            return 0
        data = <const uint8_t*>PyBytes_AS_STRING(rest)
        if length > <uint64_t>PyBytes_GET_SIZE(rest):
            raise ProtocolError(NOT_WHOLE)
        messages.append(message(self.lead + HEADER, PyBytes_FromStringAndSize(<const char*>data, length)))
        cut(data + length, PyBytes_GET_SIZE(rest) - length, messages)
        return 0

    cdef int verify(self, const uint8_t* header, uint32_t state) except -1:
        cdef uint32_t crc, length
        memcpy(&crc, header + COVERED, 4)
        if crc != ~state:
            memcpy(&length, header, 4)
            raise ProtocolError(f"checksum mismatch in a frame of {length} bytes")
        self.traffic.frames_in += 1
        if self.greetings:
            self.greetings -= 1
        return 0

    cdef Py_ssize_t check(self, const uint8_t* header) except -1:
        """Check a frame's header, and return the length of its messages."""
        cdef uint32_t length
        cdef uint64_t limit = HEAD + (self.greeting_limit if self.greetings else self.limit)
        memcpy(&length, header, 4)
        if header[0] == 0x16 and header[1] == 3 and header[5] == 1:
            raise ProtocolError(
                "the peer speaks TLS, and this node does not: set --tls-cert on all nodes or none"
            )
        if header[4] == 0 or header[6] != 0 or header[7] != 0:
            raise ProtocolError("received data that is not a frame of the internode protocol")
        if header[4] != OUR_VERSION:
            raise ProtocolError(
                f"the peer speaks version {header[4]} of the internode protocol, but this node speaks "
                f"version {OUR_VERSION}: stop all nodes, then start all of them with the same version of "
                "Sadik; no data is lost"
            )
        if header[5] != 0 or length < HEAD:
            raise ProtocolError("received data that is not a frame of the internode protocol")
        if length > limit:
            raise ProtocolError(f"a frame of {length} bytes exceeds the limit of {limit} bytes")
        return <Py_ssize_t>length


cdef object message(const uint8_t* head, bytes payload):
    cdef uint64_t request
    memcpy(&request, head + 1, 8)
    if head[0] == 0:
        raise ProtocolError("invalid message kind 0")
    cdef Frame frame = Frame.__new__(Frame)
    frame.kind, frame.request, frame.payload = head[0], request, payload
    return frame


cdef int cut(const uint8_t* data, Py_ssize_t size, list messages) except -1:
    """Parse `size` bytes of a frame into messages, and append them."""
    cdef uint32_t length
    while size:
        if size < HEAD:
            raise ProtocolError(NOT_WHOLE)
        memcpy(&length, data + 9, 4)
        if length > <uint64_t>(size - HEAD):
            raise ProtocolError(NOT_WHOLE)
        messages.append(message(data, PyBytes_FromStringAndSize(<const char*>data + HEAD, length)))
        data += HEAD + length
        size -= HEAD + <Py_ssize_t>length
    return 0


@cython.final
cdef class Inbox:
    def __init__(self, wake):
        self.wake = wake
        self.batches = []
        self.others = []

    def gather(self, int kind):
        if not 0 < kind < 256:
            raise ValueError(f"kind must be 1 to 255, not {kind}")
        if self.is_gathered[kind]:
            raise ValueError(f"message kind {kind} is already registered for batched delivery")
        self.is_gathered[kind] = True

    cpdef put(self, node, int lane, list messages):
        cdef bint has_request = False
        cdef Frame frame
        for frame in messages:
            require(frame, "a message")
            has_request |= frame.kind < REPLY
            if self.is_gathered[frame.kind]:
                self.add_to_batch(frame.kind, (node, frame))
            else:
                self.others.append((node, lane, frame))
        self.request_reads += has_request
        if not self.awake:
            self.awake = True
            self.wake()

    cdef int add_to_batch(self, int kind, tuple message) except -1:
        cdef tuple known
        for known in self.batches:
            if <int>known[0] == kind:
                (<list>known[1]).append(message)
                return 0
        self.batches.append((kind, [message]))
        return 0

    cpdef tuple take(self):
        cdef tuple taken = (self.batches, self.others)
        if len(self.batches) > 1:
            self.batches.sort()
        self.batches, self.others = [], []
        self.awake = False
        self.request_reads = 0
        return taken


@cython.final
cdef class Stream(Reader):
    cdef object on_messages, on_error, node
    cdef Inbox inbox
    cdef int lane
    cdef readonly int64_t delivered
    cdef readonly bint ended

    def __init__(self, payload_bytes_max, greetings, greeting_bytes_max, on_messages, on_error):
        super().__init__(payload_bytes_max, greetings, greeting_bytes_max)
        self.on_messages = on_messages
        self.on_error = on_error

    def open(self, Inbox inbox not None, node, int lane):
        self.inbox = inbox
        self.node = node
        self.lane = lane

    def end(self):
        self.ended = True

    def receive(self, data):
        cdef list messages
        if self.ended:
            return
        try:
            messages = self.feed(data)
        except ProtocolError as error:
            self.on_error(str(error))
            return
        if not messages:
            return
        if self.inbox is not None:
            for item in messages:
                if (<Frame>item).kind <= CONTROL_MAX:
                    break
            else:
                self.deliver(messages)
                return
        self.on_messages(messages)

    cpdef deliver(self, list messages):
        self.delivered += len(messages)
        self.inbox.put(self.node, self.lane, messages)
