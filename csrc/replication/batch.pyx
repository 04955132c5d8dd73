# The native `Batch`: allocates and grows the columns, chains the operations on each address, and finds their
# buckets. It is documented in sadik/kernels/reference/batch.py. Kernels that work on a batch cimport the
# class.
#
# Columns are bytearrays, so that engines and tests can use them as buffers. Python code could resize one, so
# every kernel calls `check` first, and takes its pointers only afterwards.

from cpython.bytearray cimport (
    PyByteArray_AS_STRING,
    PyByteArray_FromStringAndSize,
    PyByteArray_GET_SIZE,
    PyByteArray_Resize,
)
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.stdint cimport INT32_MAX, INT64_MAX, int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from buffers cimport PyBuffer_Release, acquire
from slots cimport slot_factor, slot_of

GET, SET, MERGE, LOOK, DELETE = GET_KIND, SET_KIND, MERGE_KIND, LOOK_KIND, DELETE_KIND
ADD, KEY, MAKE = ADD_KIND, KEY_KIND, MAKE_KIND
CLAIM, APPEND, SCORE = CLAIM_KIND, APPEND_KIND, SCORE_KIND
CONTEXT_GET, CONTEXT_PUT = CONTEXT_GET_KIND, CONTEXT_PUT_KIND
WRITES, UPDATES, CONTEXTS = WRITE_BITS, UPDATE_BIT, CONTEXT_BIT
OK, NOTHING, AGAIN, LIMIT, CLOCK, FAILED = range(6)
HERE, OTHER, END, FALLBACK, HERE_BLIND, ASKING = range(6)

cdef enum:
    CAPACITY_MIN = 4
    BYTES_MIN = 256             # Python's own allocator serves up to 512 bytes
    SLOTS_ON_STACK = 4096       # 16 KiB
    BYTES_HINT_MAX = 0x100000   # caps `bytes_hint`, so one huge value does not inflate later batches
    SPARE_BYTES_MAX = 64        # the longest column of CAPACITY_MIN operations
    SPARES_MAX = 31             # of each length

# A new batch starts with the capacity that the last ones needed, because growing copies the columns.
cdef Py_ssize_t capacity_hint = CAPACITY_MIN
cdef Py_ssize_t bytes_hint = BYTES_MIN

# Free lists of the short columns of released batches, by length. Without them, a single request would
# allocate about 50 blocks on each replica.
cdef struct Spares:
    Py_ssize_t count
    PyObject* columns[SPARES_MAX]

cdef Spares spares[SPARE_BYTES_MAX + 1]


cdef bytearray column(Py_ssize_t size):
    """Return an uninitialised column, from a free list if possible."""
    if <size_t>size > SPARE_BYTES_MAX or not spares[size].count:
        return PyByteArray_FromStringAndSize(NULL, size)
    spares[size].count -= 1
    cdef bytearray spare = <bytearray>spares[size].columns[spares[size].count]
    Py_DECREF(spare)
    return spare


cdef void keep_spare(PyObject* released) noexcept:
    """Keep a short column for a later batch, if only its own batch refers to it."""
    if released == <PyObject*>None or released.ob_refcnt != 1:
        return
    cdef Py_ssize_t size = PyByteArray_GET_SIZE(<object>released)
    if size <= SPARE_BYTES_MAX and spares[size].count < SPARES_MAX:
        Py_INCREF(<object>released)
        spares[size].columns[spares[size].count] = released
        spares[size].count += 1


cdef inline bytearray zeros(Py_ssize_t size):
    cdef bytearray result = column(size)
    memset(PyByteArray_AS_STRING(result), 0, size)
    return result


cdef class Batch:
    def __cinit__(self, Py_ssize_t operations_max=INT32_MAX, Py_ssize_t bytes_max=INT32_MAX):
        if not 1 <= operations_max <= INT32_MAX:
            raise ValueError(f"operations_max must be 1 to {INT32_MAX}, not {operations_max}")
        if bytes_max < 1:
            raise ValueError(f"bytes_max must be at least 1, not {bytes_max}")
        self.operations_max = operations_max
        self.bytes_max = bytes_max
        self.spans = []
        self.errors = {}

    def __init__(self, *limits):
        # This is not in __cinit__, because `make_batch` brings its own data and capacity.
        self.allocate(min(capacity_hint, self.operations_max))
        self.data = column(min(bytes_hint, self.bytes_max))

    def __dealloc__(self):
        cdef PyObject* released
        cdef PyObject* columns[23]
        columns[:] = [
            <PyObject*>self.kinds, <PyObject*>self.digests, <PyObject*>self.name_starts, <PyObject*>self.name_lengths,
            <PyObject*>self.payload_starts, <PyObject*>self.payload_lengths, <PyObject*>self.ttl_ms,
            <PyObject*>self.commands,
            <PyObject*>self.previous, <PyObject*>self.latest, <PyObject*>self.routing, <PyObject*>self.spaces,
            <PyObject*>self.flushed_at, <PyObject*>self.newest_only, <PyObject*>self.flags, <PyObject*>self.status,
            <PyObject*>self.value_starts, <PyObject*>self.value_lengths, <PyObject*>self.set_offsets,
            <PyObject*>self.before, <PyObject*>self.after, <PyObject*>self.due, <PyObject*>self.values,
        ]
        for released in columns:
            keep_spare(released)

    cdef const uint8_t* text(self) except NULL:
        if PyBytes_CheckExact(self.data):
            return <const uint8_t*>PyBytes_AS_STRING(self.data)
        return <const uint8_t*>PyByteArray_AS_STRING(self.data)

    cdef int allocate(self, Py_ssize_t capacity) except -1:
        """Allocate the input columns for `capacity` operations."""
        self.capacity = capacity
        self.kinds = column(capacity)
        self.digests = column(16 * capacity)
        self.name_starts = column(8 * capacity)
        self.name_lengths = column(8 * capacity)
        self.payload_starts = column(8 * capacity)
        self.payload_lengths = column(8 * capacity)
        self.ttl_ms = column(8 * capacity)
        self.commands = column(4 * capacity)
        return 0

    cdef uint8_t* reserve(self, Py_ssize_t length) except NULL:
        """Make room for one more operation of `length` bytes. The caller has checked the limits."""
        cdef Py_ssize_t size, capacity
        if self.count == self.capacity:
            capacity = min(2 * self.capacity, self.operations_max)
            PyByteArray_Resize(self.kinds, capacity)
            PyByteArray_Resize(self.digests, 16 * capacity)
            PyByteArray_Resize(self.commands, 4 * capacity)
            for item in (self.name_starts, self.name_lengths, self.payload_starts, self.payload_lengths, self.ttl_ms):
                PyByteArray_Resize(item, 8 * capacity)
            # Update the capacity last, because resizing a column raises while a view of it exists.
            self.capacity = capacity
        size = PyByteArray_GET_SIZE(self.data)
        if length > size - self.used:
            PyByteArray_Resize(self.data, min(max(2 * size, self.used + length), self.bytes_max))
        return <uint8_t*>PyByteArray_AS_STRING(self.data) + self.used

    cdef void record(self, int kind, Py_ssize_t name, Py_ssize_t payload, int64_t ttl_ms, int command) noexcept:
        """Add an operation whose name and payload are already written after the used bytes."""
        cdef Py_ssize_t i = self.count
        PyByteArray_AS_STRING(self.kinds)[i] = <char>kind
        (<int64_t*>PyByteArray_AS_STRING(self.name_starts))[i] = self.used
        (<int64_t*>PyByteArray_AS_STRING(self.name_lengths))[i] = name
        (<int64_t*>PyByteArray_AS_STRING(self.payload_starts))[i] = self.used + name if kind & WRITE_BITS else 0
        (<int64_t*>PyByteArray_AS_STRING(self.payload_lengths))[i] = payload
        (<int64_t*>PyByteArray_AS_STRING(self.ttl_ms))[i] = ttl_ms
        (<int32_t*>PyByteArray_AS_STRING(self.commands))[i] = command
        self.used += name + payload
        self.writes += kind & WRITE_BITS != 0
        self.longest = max(self.longest, payload)
        self.count += 1

    cdef void repeat(self, int kind, int command, Py_ssize_t payload=0) noexcept:
        """Add an operation with the name of the last one. Its payload is already written after the used bytes."""
        cdef int64_t* starts = <int64_t*>PyByteArray_AS_STRING(self.name_starts)
        cdef int64_t* lengths = <int64_t*>PyByteArray_AS_STRING(self.name_lengths)
        cdef Py_ssize_t i = self.count
        self.record(kind, 0, payload, -1, command)
        starts[i], lengths[i] = starts[i - 1], lengths[i - 1]

    def append(self, int kind, name, payload=b"", int64_t ttl_ms=-1):
        cdef Py_buffer name_view, payload_view
        cdef uint8_t* out
        if (
            kind not in (GET_KIND, LOOK_KIND, DELETE_KIND, KEY_KIND, ADD_KIND, MAKE_KIND, CONTEXT_GET_KIND)
            and not has_text(kind)
        ):
            raise ValueError(f"operation kind {kind} is not valid for client requests")
        if ttl_ms != -1 and (ttl_ms < 1 or kind not in (SET_KIND, CLAIM_KIND, CONTEXT_PUT_KIND)):
            raise ValueError(
                f"invalid ttl_ms {ttl_ms}: expected -1, or a positive TTL for SET, CLAIM or CONTEXT_PUT"
            )
        if self.previous is not None:
            raise ValueError("cannot add operations to a batch after link()")
        self.check_filled()
        acquire(name, &name_view, 0, "name")
        try:
            acquire(payload, &payload_view, 0, "payload")
            try:
                if not has_text(kind) and payload_view.len != payload_of(kind):
                    raise ValueError(f"invalid payload length for operation kind {kind}")
                if (
                    self.count == self.operations_max
                    or name_view.len > self.bytes_max - self.used
                    or payload_view.len > self.bytes_max - self.used - name_view.len
                ):
                    return False
                out = self.reserve(name_view.len + payload_view.len)
                memcpy(out, name_view.buf, name_view.len)
                memcpy(out + name_view.len, payload_view.buf, payload_view.len)
                self.record(kind, name_view.len, payload_view.len, ttl_ms, ONE_OPERATION | kind)
                return True
            finally:
                PyBuffer_Release(&payload_view)
        finally:
            PyBuffer_Release(&name_view)

    @staticmethod
    def of_sets(items, bint merging=False):
        cdef Batch batch = Batch(INT32_MAX, INT64_MAX)
        cdef Py_ssize_t i, total = 0
        cdef bytes digest, name, encoded
        cdef list sets = []
        cdef uint8_t* out
        cdef int64_t* offsets
        for digest, name, encoded in items:
            if len(digest) != 16:
                raise ValueError("invalid digest: expected 16 bytes")
            out = batch.reserve(len(name) + (len(encoded) if merging else 0))
            memcpy(out, PyBytes_AS_STRING(name), len(name))
            if merging:
                memcpy(out + len(name), PyBytes_AS_STRING(encoded), len(encoded))
            memcpy(PyByteArray_AS_STRING(batch.digests) + 16 * batch.count, PyBytes_AS_STRING(digest), 16)
            batch.record(
                MERGE_KIND if merging else SET_KIND, len(name), len(encoded) if merging else 0, -1, 0
            )
            sets.append(encoded)
        batch.link()
        if not merging:
            offsets = <int64_t*>PyByteArray_AS_STRING(batch.set_offsets)
            for i in range(batch.count):
                total += len(<bytes>sets[i])
                offsets[i + 1] = total
            batch.sets = column(total)
            for i in range(batch.count):
                memcpy(
                    PyByteArray_AS_STRING(batch.sets) + offsets[i], PyBytes_AS_STRING(sets[i]),
                    offsets[i + 1] - offsets[i]
                )
        return batch

    cdef bytes slice_of(self, bytearray starts, bytearray lengths, Py_ssize_t index):
        cdef int64_t start, length
        self.check_filled()
        if not 0 <= index < self.count:
            raise IndexError(f"operation index {index} is out of range")
        start = (<int64_t*>PyByteArray_AS_STRING(starts))[index]
        length = (<int64_t*>PyByteArray_AS_STRING(lengths))[index]
        if start < 0 or length < 0 or length > len(self.data) - start:
            raise ValueError("slice is out of bounds of the batch's data")
        return PyBytes_FromStringAndSize(<const char*>self.text() + start, length)

    def digest(self, Py_ssize_t index):
        self.check_filled()
        if not 0 <= index < self.count:
            raise IndexError(f"operation index {index} is out of range")
        return PyBytes_FromStringAndSize(PyByteArray_AS_STRING(self.digests) + 16 * index, 16)

    def name(self, Py_ssize_t index):
        return self.slice_of(self.name_starts, self.name_lengths, index)

    def payload(self, Py_ssize_t index):
        return self.slice_of(self.payload_starts, self.payload_lengths, index)

    def value(self, Py_ssize_t index):
        self.check()
        if not 0 <= index < self.count:
            raise IndexError(f"operation index {index} is out of range")
        cdef int64_t start = (<int64_t*>PyByteArray_AS_STRING(self.value_starts))[index]
        cdef int64_t length = (<int64_t*>PyByteArray_AS_STRING(self.value_lengths))[index]
        if start < 0 or length < 0 or start > len(self.values) - length:
            raise ValueError("slice is out of bounds of the batch's data")
        return PyBytes_FromStringAndSize(PyByteArray_AS_STRING(self.values) + start, length)

    def set(self, Py_ssize_t index):
        cdef const int64_t* offsets
        self.check()
        if not 0 <= index < self.count:
            raise IndexError(f"operation index {index} is out of range")
        offsets = <const int64_t*>PyByteArray_AS_STRING(self.set_offsets)
        return bytes(self.sets[offsets[index]:offsets[index + 1]])

    # ---- once it is filled ----

    cpdef link(self):
        global capacity_hint, bytes_hint
        cdef Py_ssize_t count = self.count
        if self.previous is not None:
            raise ValueError("link() was already called on this batch")
        self.check_filled()
        capacity_hint = max(self.count, <Py_ssize_t>CAPACITY_MIN, capacity_hint * 7 // 8)
        bytes_hint = min(
            max(self.used, <Py_ssize_t>BYTES_MIN, bytes_hint - bytes_hint // 8), <Py_ssize_t>BYTES_HINT_MAX
        )
        self.previous = column(4 * count)
        self.latest = column(4 * count)
        self.routing = zeros(count)
        self.spaces = zeros(4 * count)
        self.flushed_at = zeros(8 * count)
        self.newest_only = zeros(count)
        self.flags = zeros(count)
        self.status = zeros(count)
        self.value_starts = zeros(8 * count)
        self.value_lengths = zeros(8 * count)
        self.set_offsets = zeros(8 * (count + 1))
        self.before = zeros(8 * count)
        self.after = zeros(8 * count)
        self.due = column(8 * count)
        memset(PyByteArray_AS_STRING(self.due), 255, 8 * count)
        self.sets = column(0)
        self.values = column(0)
        self.find_order()

    cdef int find_order(self) except -1:
        cdef int32_t on_stack[SLOTS_ON_STACK]
        cdef int32_t* table = on_stack
        cdef Py_ssize_t slots
        cdef int slot_bits = 4
        if self.writes == 0:
            memset(PyByteArray_AS_STRING(self.previous), 255, 4 * self.count)
            memset(PyByteArray_AS_STRING(self.latest), 255, 4 * self.count)
            return 0
        # Every address has a slot, and at least as many are free.
        while <Py_ssize_t>1 << slot_bits < 2 * self.count:
            slot_bits += 1
        slots = <Py_ssize_t>1 << slot_bits
        if 2 * slots > SLOTS_ON_STACK:
            table = <int32_t*>PyMem_Malloc(8 * slots)
            if table == NULL:
                raise MemoryError
        memset(table, 255, 8 * slots)
        find_links(
            self.count, <const uint8_t*>PyByteArray_AS_STRING(self.kinds),
            <const uint8_t*>PyByteArray_AS_STRING(self.digests),
            <int32_t*>PyByteArray_AS_STRING(self.previous), <int32_t*>PyByteArray_AS_STRING(self.latest), table,
            slot_bits,
        )
        if table != on_stack:
            PyMem_Free(table)
        return 0

    cpdef list buckets(self):
        self.check()
        cdef const uint8_t* text = self.text()
        cdef const uint8_t* kinds = <const uint8_t*>PyByteArray_AS_STRING(self.kinds)
        cdef const int64_t* starts = <const int64_t*>PyByteArray_AS_STRING(self.name_starts)
        cdef const int64_t* lengths = <const int64_t*>PyByteArray_AS_STRING(self.name_lengths)
        cdef const uint8_t* first_name = NULL
        cdef const uint8_t* name
        cdef Py_ssize_t i, first = 0, data_length = len(self.data)
        cdef bint writes = False
        cdef list found = []
        for i in range(self.count):
            if starts[i] < 0 or not 0 < lengths[i] <= data_length or starts[i] > data_length - lengths[i]:
                raise ValueError("record name is out of bounds of the batch's data")
            name = text + starts[i]
            if not is_address(name, lengths[i]):
                raise ValueError("invalid record name: cannot decode the bucket and key")
            if first_name != NULL and memcmp(first_name, name, 1 + first_name[0]) != 0:
                found.append((PyBytes_FromStringAndSize(<const char*>first_name + 1, first_name[0]), first, i, writes))
                first, writes, first_name = i, False, NULL
            if first_name == NULL:
                first_name = name
            writes |= kinds[i] & WRITE_BITS != 0
        if first_name != NULL:
            found.append(
                (PyBytes_FromStringAndSize(<const char*>first_name + 1, first_name[0]), first, self.count, writes)
            )
        return found

    cpdef set_bucket(
        self, Py_ssize_t first, Py_ssize_t stop, uint32_t space, uint64_t flushed_at, bint newest_only=False,
        int64_t ttl_ms=-1
    ):
        cdef Py_ssize_t i, length = len(self.data)
        cdef uint32_t* spaces
        cdef const uint8_t* text = self.text()
        cdef const int64_t* starts
        cdef const int64_t* lengths
        cdef uint64_t* flushed_column
        cdef int64_t* times
        cdef const uint8_t* kinds
        self.check()
        if not 0 <= first <= stop <= self.count:
            raise ValueError(f"invalid range {first} to {stop} for a batch of {self.count} operations")
        spaces = <uint32_t*>PyByteArray_AS_STRING(self.spaces)
        flushed_column = <uint64_t*>PyByteArray_AS_STRING(self.flushed_at)
        starts = <const int64_t*>PyByteArray_AS_STRING(self.name_starts)
        lengths = <const int64_t*>PyByteArray_AS_STRING(self.name_lengths)
        for i in range(first, stop):
            if starts[i] < 0 or not 0 < lengths[i] <= length or starts[i] > length - lengths[i]:
                raise ValueError("record name is out of bounds of the batch's data")
            spaces[i] = space | is_element(text + starts[i], lengths[i]) << 31
            flushed_column[i] = flushed_at
        memset(PyByteArray_AS_STRING(self.newest_only) + first, newest_only, stop - first)
        if ttl_ms >= 0:
            times = <int64_t*>PyByteArray_AS_STRING(self.ttl_ms)
            kinds = <const uint8_t*>PyByteArray_AS_STRING(self.kinds)
            for i in range(first, stop):
                if takes_ttl(kinds[i]) and times[i] < 0 and not spaces[i] >> 31:
                    times[i] = ttl_ms

    cpdef bint has_place(self, unsigned char routing) except -1:
        cdef Py_ssize_t i
        self.check()
        for i in range(self.count):
            if <unsigned char>PyByteArray_AS_STRING(self.routing)[i] == routing:
                return True
        return False

    cpdef bint has_contexts(self) except -1:
        cdef const char* kinds = PyByteArray_AS_STRING(self.kinds)
        cdef Py_ssize_t i
        cdef char bits = 0
        for i in range(min(self.count, len(self.kinds))):
            bits |= kinds[i]
        return bits & CONTEXT_BIT != 0

    cpdef bint has_due(self, int64_t first_ms, int64_t last_ms) except -1:
        cdef Py_ssize_t i
        self.check()
        for i in range(self.count):
            if first_ms <= (<const int64_t*>PyByteArray_AS_STRING(self.due))[i] <= last_ms:
                return True
        return False

    def pick(self, index, bint reading=False):
        cdef Py_buffer view
        cdef Batch other
        cdef Py_ssize_t j, i, chosen
        cdef const int32_t* indexes
        cdef int64_t payload
        self.check()
        acquire(index, &view, 0, "index")
        try:
            chosen = view.len // 4
            indexes = <const int32_t*>view.buf
            other = make_batch(chosen, self.data)
            for j in range(chosen):
                i = indexes[j]
                if not 0 <= i < self.count:
                    raise IndexError(f"operation index {i} is out of range")
                PyByteArray_AS_STRING(other.kinds)[j] = PyByteArray_AS_STRING(self.kinds)[i]
                memcpy(PyByteArray_AS_STRING(other.digests) + 16 * j, PyByteArray_AS_STRING(self.digests) + 16 * i, 16)
                copy_item(other.name_starts, j, self.name_starts, i)
                copy_item(other.name_lengths, j, self.name_lengths, i)
                copy_item(other.payload_starts, j, self.payload_starts, i)
                copy_item(other.payload_lengths, j, self.payload_lengths, i)
                copy_item(other.ttl_ms, j, self.ttl_ms, i)
                if reading:
                    PyByteArray_AS_STRING(other.kinds)[j] = GET_KIND
                    (<int64_t*>PyByteArray_AS_STRING(other.payload_starts))[j] = 0
                    (<int64_t*>PyByteArray_AS_STRING(other.payload_lengths))[j] = 0
                    (<int64_t*>PyByteArray_AS_STRING(other.ttl_ms))[j] = -1
                payload = (<int64_t*>PyByteArray_AS_STRING(other.payload_lengths))[j]
                other.writes += PyByteArray_AS_STRING(other.kinds)[j] & WRITE_BITS != 0
                other.longest = max(other.longest, <Py_ssize_t>payload)
                other.used += (<int64_t*>PyByteArray_AS_STRING(self.name_lengths))[i] + payload
            return other
        finally:
            PyBuffer_Release(&view)

    def answer(self, Py_ssize_t index, int status, payload=b""):
        cdef Py_buffer view
        self.check()
        if not 0 <= index < self.count:
            raise IndexError(f"operation index {index} is out of range")
        if not 0 <= status <= FAILED_STATUS:
            raise ValueError(f"unknown status {status}")
        acquire(payload, &view, 0, "payload")
        try:
            self.put_value(index, status, <const uint8_t*>view.buf, view.len)
        finally:
            PyBuffer_Release(&view)

    cdef int put_value(self, Py_ssize_t index, int status, const uint8_t* payload, Py_ssize_t length) except -1:
        cdef Py_ssize_t start = 0
        if length:
            start = PyByteArray_GET_SIZE(self.values)
            PyByteArray_Resize(self.values, start + length)
            memcpy(PyByteArray_AS_STRING(self.values) + start, payload, length)
        (<int64_t*>PyByteArray_AS_STRING(self.value_starts))[index] = start
        (<int64_t*>PyByteArray_AS_STRING(self.value_lengths))[index] = length
        PyByteArray_AS_STRING(self.status)[index] = <char>status
        return 0

    def drop_sets(self):
        self.check()
        self.sets = bytearray()
        memset(PyByteArray_AS_STRING(self.set_offsets), 0, 8 * (self.count + 1))

    def drop_values(self):
        self.values = bytearray()

    cdef int check_filled(self) except -1:
        """Raise ValueError if a caller has shortened an input column."""
        cdef Py_ssize_t capacity = self.capacity
        if self.kinds is None or (
            PyByteArray_GET_SIZE(self.kinds) < capacity
            or PyByteArray_GET_SIZE(self.digests) < 16 * capacity
            or PyByteArray_GET_SIZE(self.name_starts) < 8 * capacity
            or PyByteArray_GET_SIZE(self.name_lengths) < 8 * capacity
            or PyByteArray_GET_SIZE(self.payload_starts) < 8 * capacity
            or PyByteArray_GET_SIZE(self.payload_lengths) < 8 * capacity
            or PyByteArray_GET_SIZE(self.ttl_ms) < 8 * capacity
            or PyByteArray_GET_SIZE(self.commands) < 4 * capacity
        ):
            raise ValueError("a column of the batch was truncated")
        return 0

    cdef int check(self) except -1:
        """Raise ValueError if the batch is not linked, or if a caller has shortened a column."""
        cdef Py_ssize_t count = self.count
        if self.previous is None:
            raise ValueError("link() must be called on this batch first")
        self.check_filled()
        if (
            PyByteArray_GET_SIZE(self.previous) < 4 * count
            or PyByteArray_GET_SIZE(self.latest) < 4 * count
            or PyByteArray_GET_SIZE(self.routing) < count
            or PyByteArray_GET_SIZE(self.spaces) < 4 * count
            or PyByteArray_GET_SIZE(self.flushed_at) < 8 * count
            or PyByteArray_GET_SIZE(self.newest_only) < count
            or PyByteArray_GET_SIZE(self.flags) < count
            or PyByteArray_GET_SIZE(self.status) < count
            or PyByteArray_GET_SIZE(self.value_starts) < 8 * count
            or PyByteArray_GET_SIZE(self.value_lengths) < 8 * count
            or PyByteArray_GET_SIZE(self.set_offsets) < 8 * (count + 1)
            or PyByteArray_GET_SIZE(self.before) < 8 * count
            or PyByteArray_GET_SIZE(self.after) < 8 * count
            or PyByteArray_GET_SIZE(self.due) < 8 * count
        ):
            raise ValueError("a column of the batch was truncated")
        return 0


cdef inline bint is_address(const uint8_t* name, Py_ssize_t length) noexcept nogil:
    """Whether a name begins with ``bucket length | bucket | key length, 2 bytes | key``."""
    return length >= 3 and length >= 3 + <Py_ssize_t>name[0] and length >= own_bytes(name)


cdef inline Py_ssize_t own_bytes(const uint8_t* name) noexcept nogil:
    """The length of the key's part of a name, without an element's suffix."""
    return 3 + <Py_ssize_t>name[0] + (<Py_ssize_t>name[1 + name[0]] << 8 | name[2 + name[0]])


cdef inline uint32_t is_element(const uint8_t* name, Py_ssize_t length) noexcept nogil:
    return is_address(name, length) and length > own_bytes(name)


cdef inline void copy_item(bytearray out, Py_ssize_t j, bytearray source, Py_ssize_t i) noexcept:
    (<int64_t*>PyByteArray_AS_STRING(out))[j] = (<int64_t*>PyByteArray_AS_STRING(source))[i]


cdef Batch make_batch(Py_ssize_t count, object data):
    """Create a batch of `count` operations whose names and payloads are in `data`.

    The caller fills the columns. Nothing can be appended, because `data` is shared.
    """
    cdef Batch batch = Batch.__new__(Batch)
    batch.operations_max = count
    batch.allocate(count)
    memset(PyByteArray_AS_STRING(batch.commands), 0, 4 * count)
    batch.count = count
    batch.data = data
    return batch


cdef void find_links(
    Py_ssize_t count, const uint8_t* kinds, const uint8_t* digests, int32_t* previous, int32_t* latest, int32_t* table,
    int slot_bits
) noexcept nogil:
    """Fill `previous` and `latest`, using `table` as a hash table of addresses with linear probing.

    Each of its 2**slot_bits slots holds two indexes: an operation on the address, and its latest write or -1.
    """
    cdef Py_ssize_t i, slot, mask = (<Py_ssize_t>1 << slot_bits) - 1
    cdef uint64_t factor = slot_factor(table, previous)
    cdef uint64_t low
    cdef int32_t found
    for i in range(count):
        # Hash the low half. The high half is the ring token, whose first bits are equal within a partition.
        memcpy(&low, digests + 16 * i + 8, 8)
        slot = slot_of(low, factor, 64 - slot_bits)
        while True:
            found = table[2 * slot]
            if found < 0:
                table[2 * slot] = <int32_t>i
                break
            if memcmp(digests + 16 * <Py_ssize_t>found, digests + 16 * i, 16) == 0:
                break
            slot = (slot + 1) & mask
        previous[i] = table[2 * slot + 1]
        latest[i] = <int32_t>slot
        if kinds[i] & WRITE_BITS:
            table[2 * slot + 1] = <int32_t>i
    for i in range(count):
        latest[i] = table[2 * <Py_ssize_t>latest[i] + 1]
