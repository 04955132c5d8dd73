# Native encoders and decoders of replication messages: forwarded operations, version sets, reads and their
# replies. The functions and the wire format are documented in sadik/kernels/reference/packets.py.
#
# A packet is validated completely before any of it is used: its lengths must add up, and each name must be
# well-formed.

from cpython.bytearray cimport (
    PyByteArray_AS_STRING, PyByteArray_FromStringAndSize, PyByteArray_GET_SIZE, PyByteArray_Resize,
)
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

cimport cython

from buffers cimport PyBuffer_Release, acquire, require
from sadik.kernels.native.batch cimport (
    APPEND_KIND, DELETE_KIND, FAILED_STATUS, GET_KIND, KEY_KIND, LOOK_KIND, MERGE_KIND, NOTHING_STATUS,
    OK_STATUS, SCORE_KIND, CONTEXT_GET_KIND, SET_KIND, WRITE_BITS, Batch, has_text, make_batch, payload_of,
    takes_ttl,
)
from tuples cimport fields_of
from version_set cimport load32, load64, store32, store64

from sadik.errors import ProtocolError

cdef enum:
    SETS_HEADER = 8
    OPERATIONS_HEADER = 16
    READS_HEADER = 8
    ANSWERS_HEADER = 16
    # This is a literal, because Cython cannot add the debug build's overflow check to an expression here.
    COUNT_LIMIT = 0x1000000

cdef extern from *:
    """
    /* The longest time to live that clients may give: with it no sum of times overflows. */
    #define TTL_MS_LIMIT ((int64_t)1 << 48)
    """
    const int64_t TTL_MS_LIMIT

COUNT_MAX = COUNT_LIMIT


# ---- encoding ----

@cython.final
@cython.no_gc
@cython.freelist(2)
cdef class Selected:
    """A selection of a batch's operations, with checked indexes."""
    cdef Batch batch
    cdef Py_buffer view
    cdef bint held
    cdef const int32_t* index
    cdef Py_ssize_t count

    def __cinit__(self, Batch batch not None, index):
        cdef Py_ssize_t i
        batch.check()
        self.batch = batch
        acquire(index, &self.view, 0, "index")
        self.held = True
        self.index = <const int32_t*>self.view.buf
        self.count = self.view.len // 4
        if not 1 <= self.count <= COUNT_LIMIT:
            raise ValueError(f"invalid operation count for a packet: expected 1 to {COUNT_LIMIT}")
        for i in range(self.count):
            if not 0 <= self.index[i] < batch.count:
                raise ValueError(f"operation index {self.index[i]} is out of range")

    def __dealloc__(self):
        if self.held:
            PyBuffer_Release(&self.view)

    cdef Py_ssize_t measure(self, bytearray starts, bytearray lengths) except -1:
        """The total length of the selected operations' slices."""
        cdef const int64_t* start = <const int64_t*>PyByteArray_AS_STRING(starts)
        cdef const int64_t* length = <const int64_t*>PyByteArray_AS_STRING(lengths)
        cdef Py_ssize_t j, i, total = 0, limit = len(self.batch.data)
        for j in range(self.count):
            i = self.index[j]
            if start[i] < 0 or length[i] < 0 or length[i] > limit or start[i] > limit - length[i] or length[i] >> 31:
                raise ValueError("name or payload is out of bounds of the batch's data")
            total += length[i]
        return total

    cdef uint8_t* put_slices(self, uint8_t* out_lengths, uint8_t* out, bytearray starts, bytearray lengths):
        """Write the lengths and the slices; returns the end of the slices."""
        cdef const uint8_t* text = self.batch.text()
        cdef const int64_t* start = <const int64_t*>PyByteArray_AS_STRING(starts)
        cdef const int64_t* length = <const int64_t*>PyByteArray_AS_STRING(lengths)
        cdef Py_ssize_t j, i
        for j in range(self.count):
            i = self.index[j]
            store32(out_lengths + 4 * j, <uint32_t>length[i])
            memcpy(out, text + start[i], length[i])
            out += length[i]
        return out

    cdef uint8_t* put_digests(self, uint8_t* out):
        cdef const uint8_t* digests = <const uint8_t*>PyByteArray_AS_STRING(self.batch.digests)
        cdef Py_ssize_t j
        for j in range(self.count):
            memcpy(out + 16 * j, digests + 16 * <Py_ssize_t>self.index[j], 16)
        return out + 16 * self.count


cpdef bytes encode_sets(Batch batch, index, int reason, bytes owner=b""):
    require(batch, "batch")
    cdef Selected chosen = Selected(batch, index)
    cdef const int64_t* offsets = <const int64_t*>PyByteArray_AS_STRING(batch.set_offsets)
    cdef const uint8_t* sets = <const uint8_t*>PyByteArray_AS_STRING(batch.sets)
    cdef Py_ssize_t names = chosen.measure(batch.name_starts, batch.name_lengths)
    cdef Py_ssize_t j, total = 0, available = PyByteArray_GET_SIZE(batch.sets)
    cdef int64_t start, length
    cdef uint8_t* out
    cdef uint8_t* lengths
    cdef bytes packet
    if not 0 <= reason <= 255 or len(owner) > 255:
        raise ValueError("reason code or owner length is out of range (0 to 255)")
    for j in range(chosen.count):
        start = offsets[chosen.index[j]]
        length = offsets[chosen.index[j] + 1] - start
        if start < 0 or length <= 0 or length >> 31 or start > available - length:
            raise ValueError("cannot encode an operation that has no version set")
        total += length
    packet = PyBytes_FromStringAndSize(NULL, SETS_HEADER + len(owner) + 24 * chosen.count + names + total)
    out = <uint8_t*>PyBytes_AS_STRING(packet)
    store32(out, <uint32_t>chosen.count)
    store32(out + 4, 0)
    out[4] = <uint8_t>reason
    out[5] = <uint8_t>len(owner)
    memcpy(out + SETS_HEADER, PyBytes_AS_STRING(owner), len(owner))
    out = chosen.put_digests(out + SETS_HEADER + len(owner))
    lengths = out
    out = chosen.put_slices(lengths, out + 8 * chosen.count, batch.name_starts, batch.name_lengths)
    lengths += 4 * chosen.count
    for j in range(chosen.count):
        start = offsets[chosen.index[j]]
        length = offsets[chosen.index[j] + 1] - start
        store32(lengths + 4 * j, <uint32_t>length)
        memcpy(out, sets + start, length)
        out += length
    return packet


def pass_sets(Batch batch not None, index, int reason):
    cdef Selected chosen = Selected(batch, index)
    cdef Py_ssize_t names = chosen.measure(batch.name_starts, batch.name_lengths)
    cdef Py_ssize_t sets = chosen.measure(batch.payload_starts, batch.payload_lengths)
    cdef bytes packet = PyBytes_FromStringAndSize(NULL, SETS_HEADER + 24 * chosen.count + names + sets)
    cdef uint8_t* out = <uint8_t*>PyBytes_AS_STRING(packet)
    cdef uint8_t* lengths
    if not 0 <= reason <= 255:
        raise ValueError("reason code is out of range (0 to 255)")
    memset(out, 0, SETS_HEADER)
    store32(out, <uint32_t>chosen.count)
    out[4] = <uint8_t>reason
    lengths = chosen.put_digests(out + SETS_HEADER)
    out = chosen.put_slices(lengths, lengths + 8 * chosen.count, batch.name_starts, batch.name_lengths)
    chosen.put_slices(lengths + 4 * chosen.count, out, batch.payload_starts, batch.payload_lengths)
    return packet


def join_sets(scans not None, int reason):
    cdef uint8_t header[SETS_HEADER]
    cdef Py_ssize_t count = 0, part
    for scan in scans:
        part = scan[0]
        if part < 0 or len(scan[1]) != 16 * part or len(scan[2]) != 4 * part or len(scan[3]) != 4 * part:
            raise ValueError("digests and lengths do not match the number of version sets")
        count += part
    if count > COUNT_LIMIT or not 0 <= reason <= 255:
        raise ValueError("cannot encode packet: too many version sets, or invalid reason code")
    if count == 0:
        return b""
    memset(header, 0, SETS_HEADER)
    store32(header, <uint32_t>count)
    header[4] = <uint8_t>reason
    return b"".join([header[:SETS_HEADER], *[scan[column] for column in range(1, 6) for scan in scans]])


cpdef bytes encode_operations(Batch batch, index, uint32_t timeout_ms, uint64_t layout):
    require(batch, "batch")
    cdef Selected chosen = Selected(batch, index)
    cdef Py_ssize_t j, count = chosen.count
    cdef Py_ssize_t size = chosen.measure(batch.name_starts, batch.name_lengths)
    cdef uint8_t* out
    cdef uint8_t* lengths
    cdef bytes packet
    size += chosen.measure(batch.payload_starts, batch.payload_lengths)
    packet = PyBytes_FromStringAndSize(NULL, OPERATIONS_HEADER + 33 * count + size)
    out = <uint8_t*>PyBytes_AS_STRING(packet)
    store32(out, <uint32_t>count)
    store32(out + 4, timeout_ms)
    store64(out + 8, layout)
    out += OPERATIONS_HEADER
    for j in range(count):
        out[j] = <uint8_t>PyByteArray_AS_STRING(batch.kinds)[chosen.index[j]]
    out = chosen.put_digests(out + count)
    for j in range(count):
        memcpy(out + 8 * j, PyByteArray_AS_STRING(batch.ttl_ms) + 8 * <Py_ssize_t>chosen.index[j], 8)
    lengths = out + 8 * count
    out = chosen.put_slices(lengths, lengths + 8 * count, batch.name_starts, batch.name_lengths)
    chosen.put_slices(lengths + 4 * count, out, batch.payload_starts, batch.payload_lengths)
    return packet


cpdef bytes encode_reads(Batch batch, index):
    require(batch, "batch")
    cdef Selected chosen = Selected(batch, index)
    cdef const int32_t* previous = <const int32_t*>PyByteArray_AS_STRING(batch.previous)
    cdef const uint64_t* before = <const uint64_t*>PyByteArray_AS_STRING(batch.before)
    cdef uint64_t* stored
    cdef bytes prints
    cdef Py_ssize_t j, i
    cdef uint8_t* out
    cdef bytes packet = PyBytes_FromStringAndSize(NULL, READS_HEADER + 24 * chosen.count)
    out = <uint8_t*>PyBytes_AS_STRING(packet)
    store32(out, <uint32_t>chosen.count)
    store32(out + 4, 0)
    out = chosen.put_digests(out + READS_HEADER)
    if batch.writes:
        # The fingerprint must be that from before the batch, so an operation that follows a write takes the
        # one that the first write to its address found.
        prints = PyBytes_FromStringAndSize(NULL, 8 * batch.count)
        stored = <uint64_t*>PyBytes_AS_STRING(prints)
        for i in range(batch.count):
            stored[i] = stored[previous[i]] if 0 <= previous[i] < i else before[i]
        before = stored
    for j in range(chosen.count):
        memcpy(out + 8 * j, before + chosen.index[j], 8)
    return packet


cpdef bytes encode_answers(Batch batch, Py_ssize_t first, Py_ssize_t stop, bytes failures=b""):
    require(batch, "batch")
    batch.check()
    cdef const int64_t* starts = <const int64_t*>PyByteArray_AS_STRING(batch.value_starts)
    cdef const int64_t* lengths = <const int64_t*>PyByteArray_AS_STRING(batch.value_lengths)
    cdef const uint8_t* values = <const uint8_t*>PyByteArray_AS_STRING(batch.values)
    cdef const uint8_t* status = <const uint8_t*>PyByteArray_AS_STRING(batch.status)
    cdef Py_ssize_t i, total = 0, count = stop - first, available = PyByteArray_GET_SIZE(batch.values)
    cdef uint8_t* out
    cdef bytes packet
    if not 0 <= first <= stop <= batch.count:
        raise ValueError(f"invalid range {first} to {stop} for a batch of {batch.count} operations")
    for i in range(first, stop):
        if lengths[i] < 0 or lengths[i] >> 31 or starts[i] < 0 or starts[i] > available - lengths[i]:
            raise ValueError("value is out of bounds of the values buffer")
        if status[i] == OK_STATUS:
            total += lengths[i]
    packet = PyBytes_FromStringAndSize(NULL, ANSWERS_HEADER + 5 * count + len(failures) + total)
    out = <uint8_t*>PyBytes_AS_STRING(packet)
    store32(out, <uint32_t>count)
    store32(out + 4, <uint32_t>len(failures))
    store64(out + 8, <uint64_t>total)
    out += ANSWERS_HEADER
    memcpy(out, status + first, count)
    out += count
    for i in range(first, stop):
        store32(out, <uint32_t>lengths[i] if status[i] == OK_STATUS else 0)
        out += 4
    memcpy(out, PyBytes_AS_STRING(failures), len(failures))
    out += len(failures)
    for i in range(first, stop):
        if status[i] == OK_STATUS:
            memcpy(out, values + starts[i], lengths[i])
            out += lengths[i]
    return packet


cpdef bytes encode_differences(compared, Py_ssize_t first, Py_ssize_t stop):
    cdef bytearray status, sets, set_offsets
    status, sets, set_offsets = fields_of(compared)
    cdef const int64_t* offsets = <const int64_t*>PyByteArray_AS_STRING(set_offsets)
    cdef Py_ssize_t i, count = stop - first
    cdef uint8_t worst = 0
    cdef uint8_t* out
    cdef bytes packet
    if not 0 <= first <= stop <= PyByteArray_GET_SIZE(status) or 8 * (stop + 1) > PyByteArray_GET_SIZE(set_offsets):
        raise ValueError(f"invalid record range {first} to {stop}")
    for i in range(first, stop):
        worst |= <uint8_t>PyByteArray_AS_STRING(status)[i]
        if offsets[i] < 0 or offsets[i + 1] < offsets[i] or offsets[i + 1] > PyByteArray_GET_SIZE(sets):
            raise ValueError("version set is out of bounds of its buffer")
    if not worst:
        return b""
    packet = PyBytes_FromStringAndSize(NULL, 5 * count + offsets[stop] - offsets[first])
    out = <uint8_t*>PyBytes_AS_STRING(packet)
    memcpy(out, PyByteArray_AS_STRING(status) + first, count)
    out += count
    for i in range(first, stop):
        store32(out, <uint32_t>(offsets[i + 1] - offsets[i]))
        out += 4
    memcpy(out, PyByteArray_AS_STRING(sets) + offsets[first], offsets[stop] - offsets[first])
    return packet


# ---- decoding ----

cdef struct Cursor:
    const uint8_t* at
    const uint8_t* stop


cdef const uint8_t* advance(Cursor* cursor, Py_ssize_t length) except NULL:
    cdef const uint8_t* at = cursor.at
    if length < 0 or length > cursor.stop - cursor.at:
        raise ProtocolError("a packet is shorter than its declared length")
    cursor.at += length
    return at


cdef Py_ssize_t open_packets(list packets, Py_ssize_t header, Py_ssize_t least) except -1:
    """Count the operations of all packets.

    Each needs at least `least` bytes, so a false count is rejected before anything is allocated.
    """
    cdef Py_ssize_t count = 0, part
    cdef bytes packet
    if not packets:
        raise ValueError("no packets")
    for packet in packets:
        if len(packet) < header:
            raise ProtocolError("truncated packet header")
        part = load32(<const uint8_t*>PyBytes_AS_STRING(packet))
        if part == 0 or part > (len(packet) - header) // least:
            raise ProtocolError("a packet's operation count does not match its length")
        count += part
    if count > COUNT_LIMIT:
        raise ProtocolError(f"too many operations in packets: the limit is {COUNT_LIMIT}")
    return count


cdef int locate_slices(
    Cursor* cursor, const uint8_t* lengths, Py_ssize_t count, Py_ssize_t base, Py_ssize_t position,
    const uint8_t* start,
    Batch batch, bint names
) except -1:
    """Record the starts and lengths of a packet's next `count` names or payloads in the batch.

    The packet begins at `start` in memory, and at offset `position` of the batch's data. `base` is the index
    of its first operation.
    """
    cdef bytearray starts = batch.name_starts if names else batch.payload_starts
    cdef bytearray sizes = batch.name_lengths if names else batch.payload_lengths
    cdef int64_t* out_starts = <int64_t*>PyByteArray_AS_STRING(starts) + base
    cdef int64_t* out_lengths = <int64_t*>PyByteArray_AS_STRING(sizes) + base
    cdef const uint8_t* at
    cdef Py_ssize_t i, length, head, total = 0
    for i in range(count):
        total += load32(lengths + 4 * i)
    at = advance(cursor, total)
    batch.used += total
    for i in range(count):
        length = load32(lengths + 4 * i)
        out_starts[i] = position + (at - start)
        out_lengths[i] = length
        if names:
            head = 1 + <Py_ssize_t>at[0] if length else 0
            if head < 2 or length < head + 2 or ((<Py_ssize_t>at[head]) << 8 | at[head + 1]) > length - head - 2:
                raise ProtocolError("invalid record name in packet")
        else:
            batch.longest = max(batch.longest, length)
        at += length
    return 0


cpdef tuple decode_sets(list packets):
    require(packets, "packets")
    cdef Py_ssize_t count = open_packets(packets, SETS_HEADER, 24), part, base = 0, position = 0, i
    cdef Batch batch = make_batch(count, packets[0] if len(packets) == 1 else b"".join(packets))
    cdef bytes packet
    cdef const uint8_t* start
    cdef const uint8_t* at
    cdef const uint8_t* lengths
    cdef Cursor cursor
    cdef list stops = [], reasons = [], owners = []
    memset(PyByteArray_AS_STRING(batch.kinds), MERGE_KIND, count)
    memset(PyByteArray_AS_STRING(batch.ttl_ms), 255, 8 * count)
    for packet in packets:
        start = <const uint8_t*>PyBytes_AS_STRING(packet)
        part = load32(start)
        cursor.at = start + SETS_HEADER
        cursor.stop = start + len(packet)
        reasons.append(start[4])
        at = advance(&cursor, start[5])
        owners.append(PyBytes_FromStringAndSize(<const char*>at, start[5]))
        at = advance(&cursor, 16 * part)
        memcpy(PyByteArray_AS_STRING(batch.digests) + 16 * base, at, 16 * part)
        lengths = advance(&cursor, 8 * part)
        locate_slices(&cursor, lengths, part, base, position, start, batch, True)
        locate_slices(&cursor, lengths + 4 * part, part, base, position, start, batch, False)
        if cursor.at != cursor.stop:
            raise ProtocolError("a packet is longer than its declared length")
        base += part
        position += len(packet)
        stops.append(base)
    batch.writes = count
    batch.link()
    return batch, stops, reasons, owners


cpdef tuple decode_operations(list packets):
    require(packets, "packets")
    cdef Py_ssize_t count = open_packets(packets, OPERATIONS_HEADER, 33), part, base = 0, position = 0, i
    cdef Batch batch = make_batch(count, packets[0] if len(packets) == 1 else b"".join(packets))
    cdef const uint8_t* kinds
    cdef const int64_t* times = <const int64_t*>PyByteArray_AS_STRING(batch.ttl_ms)
    cdef const int64_t* payloads = <const int64_t*>PyByteArray_AS_STRING(batch.payload_lengths)
    cdef const uint8_t* start
    cdef const uint8_t* lengths
    cdef bytes packet
    cdef Cursor cursor
    cdef list stops = [], timeouts = [], layouts = []
    cdef bint is_valid
    for packet in packets:
        start = <const uint8_t*>PyBytes_AS_STRING(packet)
        part = load32(start)
        timeouts.append(load32(start + 4))
        layouts.append(load64(start + 8))
        cursor.at = start + OPERATIONS_HEADER
        cursor.stop = start + len(packet)
        kinds = advance(&cursor, part)
        memcpy(PyByteArray_AS_STRING(batch.kinds) + base, kinds, part)
        memcpy(PyByteArray_AS_STRING(batch.digests) + 16 * base, advance(&cursor, 16 * part), 16 * part)
        memcpy(PyByteArray_AS_STRING(batch.ttl_ms) + 8 * base, advance(&cursor, 8 * part), 8 * part)
        lengths = advance(&cursor, 8 * part)
        locate_slices(&cursor, lengths, part, base, position, start, batch, True)
        locate_slices(&cursor, lengths + 4 * part, part, base, position, start, batch, False)
        if cursor.at != cursor.stop:
            raise ProtocolError("a packet is longer than its declared length")
        for i in range(part):
            if takes_ttl(kinds[i]):
                is_valid = -1 <= times[base + i] <= TTL_MS_LIMIT
            else:
                is_valid = kinds[i] in (
                    GET_KIND, LOOK_KIND, DELETE_KIND, KEY_KIND, SCORE_KIND, CONTEXT_GET_KIND
                ) and times[base + i] == -1
            is_valid = is_valid and (has_text(kinds[i]) or payloads[base + i] == payload_of(kinds[i]))
            if not is_valid:
                raise ProtocolError("unknown or malformed operation in packet")
            batch.writes += kinds[i] & WRITE_BITS != 0
        base += part
        position += len(packet)
        stops.append(base)
    batch.link()
    return batch, stops, timeouts, layouts


cpdef tuple decode_reads(list packets):
    require(packets, "packets")
    cdef Py_ssize_t count = open_packets(packets, READS_HEADER, 24), part, base = 0
    cdef bytearray digests = PyByteArray_FromStringAndSize(NULL, 16 * count)
    cdef bytearray prints = PyByteArray_FromStringAndSize(NULL, 8 * count)
    cdef const uint8_t* start
    cdef bytes packet
    cdef list stops = []
    for packet in packets:
        start = <const uint8_t*>PyBytes_AS_STRING(packet)
        part = load32(start)
        if len(packet) != READS_HEADER + 24 * part:
            raise ProtocolError("a packet is longer than its declared length")
        memcpy(PyByteArray_AS_STRING(digests) + 16 * base, start + READS_HEADER, 16 * part)
        memcpy(PyByteArray_AS_STRING(prints) + 8 * base, start + READS_HEADER + 16 * part, 8 * part)
        base += part
        stops.append(base)
    return count, digests, prints, stops


cpdef take_answers(Batch batch, index, bytes packet, wanted=None):
    require(batch, "batch")
    require(packet, "packet")
    cdef Selected chosen = Selected(batch, index)
    cdef Py_buffer marks
    cdef const uint8_t* want = NULL
    cdef const uint8_t* batch_kinds = <const uint8_t*>PyByteArray_AS_STRING(batch.kinds)
    cdef const uint8_t* start = <const uint8_t*>PyBytes_AS_STRING(packet)
    cdef const uint8_t* status
    cdef const uint8_t* lengths
    cdef const uint8_t* failures
    cdef const uint8_t* values
    cdef Py_ssize_t j, i, length, failure_bytes, value_bytes, total = 0, count = chosen.count
    if len(packet) < ANSWERS_HEADER:
        raise ProtocolError("truncated response header")
    failure_bytes, value_bytes = load32(start + 4), load64(start + 8)
    if (
        load32(start) != count
        or value_bytes < 0
        or len(packet) - ANSWERS_HEADER - 5 * count - failure_bytes != value_bytes
    ):
        raise ProtocolError("a response does not match the operations of its request")
    status = start + ANSWERS_HEADER
    lengths = status + count
    failures = lengths + 4 * count
    values = failures + failure_bytes
    for j in range(count):
        length = load32(lengths + 4 * j)
        total += length
        if status[j] > FAILED_STATUS or (length and status[j] != OK_STATUS):
            raise ProtocolError("invalid response: unknown status or unexpected value")
        if status[j] == NOTHING_STATUS and batch_kinds[chosen.index[j]] in (SET_KIND, APPEND_KIND, SCORE_KIND):
            raise ProtocolError("invalid response: unexpected not-found status for a write")
        if status[j] == OK_STATUS and batch_kinds[chosen.index[j]] == LOOK_KIND and length != 16:
            raise ProtocolError("invalid response to a LOOK operation: expected 16 bytes")
        if status[j] == FAILED_STATUS and not failure_bytes:
            raise ProtocolError("invalid response: failure status without an error message")
    if total != value_bytes:
        raise ProtocolError("the value lengths in a response do not match its size")
    if wanted is not None:
        acquire(wanted, &marks, count, "wanted")
        want = <const uint8_t*>marks.buf
    try:
        i = PyByteArray_GET_SIZE(batch.values)
        PyByteArray_Resize(batch.values, i + total)
        memcpy(PyByteArray_AS_STRING(batch.values) + i, values, total)
        total = i
        for j in range(count):
            i = chosen.index[j]
            length = load32(lengths + 4 * j)
            if want == NULL or want[j]:
                PyByteArray_AS_STRING(batch.status)[i] = <char>status[j]
                (<int64_t*>PyByteArray_AS_STRING(batch.value_starts))[i] = total if length else 0
                (<int64_t*>PyByteArray_AS_STRING(batch.value_lengths))[i] = length
            total += length
    finally:
        if want != NULL:
            PyBuffer_Release(&marks)
    return PyBytes_FromStringAndSize(<const char*>failures, failure_bytes)


def decode_differences(bytes packet not None, Py_ssize_t count):
    cdef const uint8_t* status = <const uint8_t*>PyBytes_AS_STRING(packet)
    cdef Py_ssize_t i, length, at = 5 * count
    cdef list differences = []
    if count < 0 or len(packet) < 5 * count:
        raise ProtocolError("a read response is too short")
    for i in range(count):
        length = load32(status + count + 4 * i)
        if status[i] > 2 or length > len(packet) - at:
            raise ProtocolError("invalid read response: length mismatch or unknown status")
        if status[i]:
            differences.append((i, status[i], PyBytes_FromStringAndSize(<const char*>status + at, length)))
        at += length
    if at != len(packet):
        raise ProtocolError("invalid read response: length mismatch or unknown status")
    return differences
