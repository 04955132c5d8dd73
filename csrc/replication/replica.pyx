# The native loops of a replica: apply a batch of client operations, merge version sets from other nodes, and
# compare fingerprints for their reads. They are documented in sadik/kernels/reference/replica.py. The loop of
# `apply` is in version_batch.pxd.
#
# Merged sets go into one growing buffer (`Arena`), because a set's size is known only after the earlier ones
# have been merged.

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_FromStringAndSize, PyByteArray_Resize
from cpython.mem cimport PyMem_Free, PyMem_Malloc, PyMem_Realloc
from cpython.number cimport PyNumber_Index
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memmove, memset

cimport cython

from buffers cimport PyBuffer_Release, acquire, require
from tuples cimport fields_of, named_tuple
from record cimport FLAG_DEAD_
from sadik.kernels.native.batch cimport AT_HERE, AT_HERE_BLIND, OK_STATUS, Batch
from type_view cimport View, is_total, since_of, view_set
from version_batch cimport IS_ABSENT, IS_ERROR, IS_STORED, Slot, Work, check_work, run
from version_set cimport (
    COUNT_LIMIT,
    ENTRY_BYTES,
    FAULT_NONE,
    HEAD_BYTES,
    HEADER_BYTES,
    Set,
    FLAG_TOMBSTONE,
    body_bytes,
    flags_of,
    open_checked,
    open_trusted,
    write_header,
)
from version_walk cimport (
    Walk,
    due_after,
    fingerprint_of,
    first_expiry,
    greatest_timestamp,
    has_types,
    is_below,
    newest_head,
    unite,
    walk_values,
)

from collections import namedtuple

from sadik.errors import CorruptRecord

SAME, DIFFERENT, UNREADABLE = range(3)
MERGED, KNOWN, INVALID, LIMIT, CLOCK = range(5)

cdef extern from *:
    """
    /* Each write adds 1 to a timestamp that is ahead of the clock. A replica may have missed this many writes. */
    #define AHEAD_STEP ((uint64_t)1 << 32)
    """
    const uint64_t AHEAD_STEP

Compared = namedtuple("Compared", "status sets set_offsets", module=__name__)


cdef int check_offsets(const int64_t* offsets, Py_ssize_t count, Py_ssize_t length, str name) except -1:
    cdef Py_ssize_t i
    if offsets[0] < 0:
        raise ValueError(f"{name} must not be negative")
    for i in range(count):
        if offsets[i + 1] < offsets[i]:
            raise ValueError(f"{name} are not in ascending order")
    if offsets[count] > length:
        raise ValueError(f"{name} are out of bounds")
    return 0


cdef int check_status(const uint8_t* status, Py_ssize_t count) except -1:
    cdef Py_ssize_t i
    for i in range(count):
        if status[i] > IS_ERROR:
            raise ValueError("invalid read status: expected STORED, ABSENT or ERROR")
    return 0


cdef inline bint open_stored(
    const uint8_t* status, const uint8_t* stored, const int64_t* offsets, Py_ssize_t i, Set* out
) noexcept nogil:
    """Open the stored version set of operation i. An unreadable one gives False and the empty set."""
    if status[i] == IS_STORED and open_checked(stored + offsets[i], offsets[i + 1] - offsets[i], out) == FAULT_NONE:
        return True
    open_trusted(stored, 0, out)
    return status[i] == IS_ABSENT


@cython.final
@cython.freelist(2)
cdef class Stored:
    """The sets that an engine has read for a batch (`ReadBatch`), held while a kernel works on it."""
    cdef Py_buffer views[3]
    cdef int held

    def __dealloc__(self):
        while self.held:
            self.held -= 1
            PyBuffer_Release(&self.views[self.held])

    cdef void* take(self, source, Py_ssize_t need, str name) except? NULL:
        acquire(source, &self.views[self.held], need, name)
        self.held += 1
        return self.views[self.held - 1].buf

    cdef int open(self, found, Batch batch, Work* work) except -1:
        """Point `work` at the columns of a batch, and at the version sets that were read for it."""
        batch.check()
        # The bits of `blocked` are cleared when the first one is set.
        memset(work, 0, sizeof(Work) - sizeof(work.blocked))
        taken, status, data, offsets = fields_of(found)
        work.count = taken
        if not 0 <= work.count <= batch.count:
            raise ValueError("the read result has more records than the batch has operations")
        work.stored_status = <const uint8_t*>self.take(status, work.count, "stored status")
        work.stored = <const uint8_t*>self.take(data, 0, "stored data")
        work.stored_offsets = <const int64_t*>self.take(offsets, 8 * (work.count + 1), "stored offsets")
        check_status(work.stored_status, work.count)
        check_offsets(work.stored_offsets, work.count, self.views[1].len, "stored offsets")
        work.data = batch.text()
        work.kinds = <const uint8_t*>PyByteArray_AS_STRING(batch.kinds)
        work.routing = <uint8_t*>PyByteArray_AS_STRING(batch.routing)
        work.digests = <const uint8_t*>PyByteArray_AS_STRING(batch.digests)
        work.previous = <const int32_t*>PyByteArray_AS_STRING(batch.previous)
        work.payload_starts = <const int64_t*>PyByteArray_AS_STRING(batch.payload_starts)
        work.payload_lengths = <const int64_t*>PyByteArray_AS_STRING(batch.payload_lengths)
        work.ttl_ms = <const int64_t*>PyByteArray_AS_STRING(batch.ttl_ms)
        work.flushed_at = <const uint64_t*>PyByteArray_AS_STRING(batch.flushed_at)
        work.spaces = <const uint32_t*>PyByteArray_AS_STRING(batch.spaces)
        work.name_starts = <const int64_t*>PyByteArray_AS_STRING(batch.name_starts)
        work.name_lengths = <const int64_t*>PyByteArray_AS_STRING(batch.name_lengths)
        work.status = <uint8_t*>PyByteArray_AS_STRING(batch.status)
        work.flags = <uint8_t*>PyByteArray_AS_STRING(batch.flags)
        work.value_start = <int64_t*>PyByteArray_AS_STRING(batch.value_starts)
        work.value_length = <int64_t*>PyByteArray_AS_STRING(batch.value_lengths)
        work.set_offsets = <int64_t*>PyByteArray_AS_STRING(batch.set_offsets)
        work.before = <uint64_t*>PyByteArray_AS_STRING(batch.before)
        work.after = <uint64_t*>PyByteArray_AS_STRING(batch.after)
        work.due = <int64_t*>PyByteArray_AS_STRING(batch.due)
        return 0


cdef uint64_t as_timestamp(number, str name) except? 0:
    try:
        return <uint64_t>PyNumber_Index(number)
    except OverflowError:
        raise ValueError(f"{name} must be 0 to 2**64 - 1") from None


cpdef apply(
    Batch batch, stored, actor, timestamp_first, timestamp_limit, int64_t now_ms,
    uint32_t value_bytes_max=0xFFFFFFFF,
    bint asks=False, timestamp_earliest=0, series_earliest=0, run_context=None,
):
    require(batch, "batch")
    cdef Stored source = Stored()
    cdef Work work
    cdef Py_ssize_t i, sets_max = 0, values_max = 0
    cdef const char* wrong
    cdef list answers = []
    cdef bytes text
    source.open(stored, batch, &work)
    work.actor = as_timestamp(actor, "actor")
    work.timestamp_first = as_timestamp(timestamp_first, "timestamp_first")
    work.timestamp_limit = as_timestamp(timestamp_limit, "timestamp_limit")
    work.timestamp_earliest = as_timestamp(timestamp_earliest, "timestamp_earliest")
    work.series_earliest = as_timestamp(series_earliest, "series_earliest")
    # This time and a time to live are both below 2**62, so their sum fits into an int64.
    if now_ms < 0 or now_ms >> 62:
        raise ValueError(f"now_ms is out of range: {now_ms}")
    work.now_ms = now_ms
    work.value_bytes_max = value_bytes_max
    work.asks = asks
    work.slots = <Slot*>PyMem_Malloc((work.count + 1) * sizeof(Slot))
    if work.slots == NULL:
        raise MemoryError
    try:
        wrong = check_work(&work, source.views[1].len, len(batch.data), &sets_max, &values_max)
        if wrong != NULL:
            raise ValueError((<bytes>wrong).decode())
        PyByteArray_Resize(batch.sets, sets_max)
        PyByteArray_Resize(batch.values, values_max)
        work.sets = <uint8_t*>PyByteArray_AS_STRING(batch.sets)
        work.values = <uint8_t*>PyByteArray_AS_STRING(batch.values)
        run(&work, run_context, answers)
        for i in range(work.count, batch.count):
            work.set_offsets[i + 1] = work.set_offsets[work.count]
        PyByteArray_Resize(batch.sets, work.set_offsets[work.count])
        PyByteArray_Resize(batch.values, work.values_used)
        for i, text in answers:
            batch.put_value(i, OK_STATUS, text, len(text))
        return work.timestamp_last
    finally:
        PyMem_Free(work.slots)


cpdef look(Batch batch, stored):
    require(batch, "batch")
    cdef Stored source = Stored()
    cdef Work work
    cdef Py_ssize_t i
    cdef uint8_t* routing
    cdef Set current
    source.open(stored, batch, &work)
    routing = <uint8_t*>PyByteArray_AS_STRING(batch.routing)
    for i in range(work.count):
        work.before[i] = work.after[i] = 0
        if routing[i] != AT_HERE:
            continue
        if open_stored(work.stored_status, work.stored, work.stored_offsets, i, &current):
            work.before[i] = work.after[i] = fingerprint_of(work.digests + 16 * i, &current)
        else:
            routing[i] = AT_HERE_BLIND


cpdef compare_batch(Py_ssize_t count, digests, fingerprints, stored_status, stored, stored_offsets):
    cdef Py_buffer views[5]
    cdef int held = 0
    cdef Py_ssize_t i, total = 0
    cdef const uint64_t* remote_prints
    cdef const int64_t* offsets
    cdef const uint8_t* states
    cdef const uint8_t* data
    cdef uint8_t* status
    cdef uint8_t* out
    cdef int64_t* out_offsets
    cdef Set source
    if count < 0:
        raise ValueError("count must not be negative")
    try:
        acquire(digests, &views[0], 16 * count, "digests")
        held = 1
        acquire(fingerprints, &views[1], 8 * count, "fingerprints")
        held = 2
        acquire(stored_status, &views[2], count, "stored_status")
        held = 3
        acquire(stored, &views[3], 0, "stored")
        held = 4
        acquire(stored_offsets, &views[4], 8 * (count + 1), "stored_offsets")
        held = 5
        remote_prints = <const uint64_t*>views[1].buf
        states = <const uint8_t*>views[2].buf
        data = <const uint8_t*>views[3].buf
        offsets = <const int64_t*>views[4].buf
        check_status(states, count)
        check_offsets(offsets, count, views[3].len, "stored_offsets")
        statuses = PyByteArray_FromStringAndSize(NULL, count)
        status = <uint8_t*>PyByteArray_AS_STRING(statuses)
        set_offsets = PyByteArray_FromStringAndSize(NULL, 8 * (count + 1))
        out_offsets = <int64_t*>PyByteArray_AS_STRING(set_offsets)
        out_offsets[0] = 0
        for i in range(count):
            out_offsets[i + 1] = out_offsets[i]
            if not open_stored(states, data, offsets, i, &source):
                status[i] = 2
            elif fingerprint_of(<const uint8_t*>views[0].buf + 16 * i, &source) == remote_prints[i]:
                status[i] = 0
            else:
                status[i] = 1
                out_offsets[i + 1] += source.length
        total = out_offsets[count]
        sets = PyByteArray_FromStringAndSize(NULL, total)
        out = <uint8_t*>PyByteArray_AS_STRING(sets)
        if total:
            for i in range(count):
                memcpy(out + out_offsets[i], data + offsets[i], out_offsets[i + 1] - out_offsets[i])
        return named_tuple(Compared, (statuses, sets, set_offsets))
    finally:
        while held:
            held -= 1
            PyBuffer_Release(&views[held])


cdef struct Arena:
    uint8_t* data
    Py_ssize_t used
    Py_ssize_t capacity


cdef int reserve(Arena* arena, Py_ssize_t more) except -1:
    cdef Py_ssize_t capacity = arena.capacity
    cdef void* grown
    if arena.used + more <= capacity:
        return 0
    while arena.used + more > capacity:
        capacity = 2 * capacity
    grown = PyMem_Realloc(arena.data, capacity)
    if grown == NULL:
        raise MemoryError
    arena.data = <uint8_t*>grown
    arena.capacity = capacity
    return 0


cdef Py_ssize_t put_join(Arena* arena, Set* left, Set* right, Walk* walk) except -2:
    """Append the merged version set to the arena; returns -1 if it exceeds the limits of the format."""
    cdef Py_ssize_t entry_count = unite(left.entries, left.entry_count, right.entries, right.entry_count, NULL)
    cdef Py_ssize_t size
    cdef Walk again
    cdef uint8_t* out
    if entry_count > COUNT_LIMIT or walk.value_count > COUNT_LIMIT:
        return -1
    size = HEADER_BYTES + entry_count * ENTRY_BYTES + walk.value_count * HEAD_BYTES + walk.body_total
    out = arena.data + arena.used
    write_header(out, entry_count, walk.value_count)
    out += HEADER_BYTES
    unite(left.entries, left.entry_count, right.entries, right.entry_count, out)
    out += entry_count * ENTRY_BYTES
    memset(&again, 0, sizeof(Walk))
    walk_values(left, right, &again, out, out + walk.value_count * HEAD_BYTES)
    return size


cdef Py_ssize_t put_newest(uint8_t* at, Py_ssize_t length) noexcept nogil:
    """Keep only the newest value of the version set at `at`; returns its new length."""
    cdef Set source
    cdef Py_ssize_t body_start = 0, size
    cdef const uint8_t* head
    open_trusted(at, length, &source)
    if source.value_count < 2 or has_types(&source):
        return length
    head = newest_head(&source, 0, &body_start)
    size = body_bytes(head)
    memmove(<uint8_t*>source.heads, head, HEAD_BYTES)
    memmove(<uint8_t*>source.heads + HEAD_BYTES, source.bodies + body_start, size)
    write_header(at, source.entry_count, 1)
    return HEADER_BYTES + source.entry_count * ENTRY_BYTES + HEAD_BYTES + size


cdef bint is_dead(Set* source) noexcept nogil:
    """Whether nothing but tombstones is left."""
    cdef Py_ssize_t i
    for i in range(source.value_count):
        if not flags_of(source.heads + i * HEAD_BYTES) & FLAG_TOMBSTONE:
            return False
    return True


cdef inline bint hides_more(const Set* new_set, const View* before, const View* after) noexcept nogil:
    """Whether a write to a key has hidden elements or a counter total, which are now garbage."""
    cdef Py_ssize_t i, offset = 0
    cdef const uint8_t* head = new_set.heads
    for i in range(new_set.value_count):
        if is_total(head) and since_of(head, new_set.bodies + offset) <= after.cleared_at:
            return True
        offset += body_bytes(head)
        head += HEAD_BYTES
    return before.kind != 0 and after.cleared_at > before.cleared_at


cdef inline int64_t due_of(
    const Set* new_set, const Set* base, uint32_t space, int64_t now_ms
) noexcept nogil:
    """Compute the column `due` for a write that replaces the set `base`."""
    cdef View before, after
    if not space >> 31 and (has_types(base) or has_types(new_set)):
        view_set(base, 0, 0, False, &before)
        view_set(new_set, 0, 0, False, &after)
        if not before.kind and after.kind and after.cleared_at < before.cleared_at:
            # A collection has reappeared whose elements a tombstone had hidden.
            return 0
        if hides_more(new_set, &before, &after):
            return now_ms
    return due_after(first_expiry(new_set, -1), base, now_ms)


cpdef tuple merge(Batch batch, stored, timestamp_limit, int64_t now_ms=0):
    require(batch, "batch")
    cdef Stored source = Stored()
    cdef Work work
    cdef Py_ssize_t i, origin, length, data_length = len(batch.data), unreadable = 0
    cdef const uint8_t* newest_only
    cdef uint8_t* flags
    cdef int64_t* offsets
    cdef int32_t* origins = NULL
    cdef uint64_t limit = as_timestamp(timestamp_limit, "timestamp_limit"), timestamp, known, last = 0
    cdef bint readable
    cdef Set base, incoming, merged
    cdef Walk walk
    cdef Arena arena
    arena.data = NULL
    source.open(stored, batch, &work)
    newest_only = <const uint8_t*>PyByteArray_AS_STRING(batch.newest_only)
    flags = <uint8_t*>PyByteArray_AS_STRING(batch.flags)
    offsets = work.set_offsets
    try:
        arena.used = 0
        arena.capacity = 128
        for i in range(work.count):
            length = work.payload_lengths[i]
            if (
                length < 0
                or work.payload_starts[i] < 0
                or length > data_length
                or work.payload_starts[i] > data_length - length
            ):
                raise ValueError("version set is out of bounds of the batch's data")
            if not -1 <= work.previous[i] < i:
                raise ValueError("invalid 'previous' link: expected -1 or the index of an earlier write")
            arena.capacity += length
        arena.data = <uint8_t*>PyMem_Malloc(arena.capacity)
        origins = <int32_t*>PyMem_Malloc((work.count + 1) * sizeof(int32_t))
        if arena.data == NULL or origins == NULL:
            raise MemoryError
        offsets[0] = 0
        for i in range(work.count):
            offsets[i + 1] = offsets[i]
            flags[i] = 0
            work.before[i] = work.after[i] = 0
            work.due[i] = -1
            origin = origins[work.previous[i]] if work.previous[i] >= 0 else -1
            origins[i] = <int32_t>origin
            length = work.payload_lengths[i]
            if length == 0 or open_checked(work.data + work.payload_starts[i], length, &incoming) != FAULT_NONE:
                work.status[i] = 2
                continue
            timestamp = greatest_timestamp(incoming.entries, incoming.entry_count)
            readable = True
            if origin >= 0:
                reserve(&arena, offsets[origin + 1] - offsets[origin] + incoming.length + HEADER_BYTES)
                open_trusted(arena.data + offsets[origin], offsets[origin + 1] - offsets[origin], &base)
            else:
                readable = open_stored(work.stored_status, work.stored, work.stored_offsets, i, &base)
                reserve(&arena, base.length + incoming.length + HEADER_BYTES)
            if timestamp > limit:
                # A key whose set or flush timestamp is already ahead of the clock accepts timestamps a little
                # beyond its own.
                known = max(greatest_timestamp(base.entries, base.entry_count), work.flushed_at[i])
                if known <= limit or (timestamp > known and timestamp - known > AHEAD_STEP):
                    work.status[i] = 4
                    continue
            unreadable += not readable
            work.status[i] = 1
            if base.length == incoming.length and memcmp(base.base, incoming.base, base.length) == 0:
                continue
            memset(&walk, 0, sizeof(Walk))
            walk_values(&base, &incoming, &walk, NULL, NULL)
            if not walk.left_differs and is_below(&incoming, &base):
                continue
            if not walk.right_differs and is_below(&base, &incoming):
                length = incoming.length
                memcpy(arena.data + arena.used, incoming.base, length)
            else:
                length = put_join(&arena, &base, &incoming, &walk)
                if length < 0:
                    work.status[i] = 3
                    continue
            if newest_only[i]:
                length = put_newest(arena.data + arena.used, length)
                if length == base.length and memcmp(base.base, arena.data + arena.used, length) == 0:
                    continue
            open_trusted(arena.data + arena.used, length, &merged)
            work.before[i] = fingerprint_of(work.digests + 16 * i, &base)
            work.after[i] = fingerprint_of(work.digests + 16 * i, &merged)
            work.due[i] = due_of(&merged, &base, work.spaces[i], now_ms)
            flags[i] = FLAG_DEAD_ if is_dead(&merged) else 0
            arena.used += length
            offsets[i + 1] += length
            work.status[i] = 0
            origins[i] = <int32_t>i
            last = max(last, timestamp)
        for i in range(work.count, batch.count):
            offsets[i + 1] = offsets[work.count]
        PyByteArray_Resize(batch.sets, arena.used)
        memcpy(PyByteArray_AS_STRING(batch.sets), arena.data, arena.used)
        return last, unreadable
    finally:
        PyMem_Free(arena.data)
        PyMem_Free(origins)


cpdef describe(Batch batch, list met, int64_t now_ms):
    require(batch, "batch")
    require(met, "met")
    cdef Py_ssize_t i
    cdef bytes previous
    cdef Set base, made
    batch.check()
    if len(met) != batch.count:
        raise ValueError(f"got {len(met)} version sets for {batch.count} operations")
    cdef const uint8_t* digests = <const uint8_t*>PyByteArray_AS_STRING(batch.digests)
    cdef const uint8_t* sets = <const uint8_t*>PyByteArray_AS_STRING(batch.sets)
    cdef const int64_t* at = <const int64_t*>PyByteArray_AS_STRING(batch.set_offsets)
    cdef const uint32_t* spaces = <const uint32_t*>PyByteArray_AS_STRING(batch.spaces)
    for i in range(batch.count):
        previous = met[i]
        if not 0 <= at[i] <= at[i + 1] <= len(batch.sets):
            raise ValueError("version set is out of bounds of its buffer")
        if (
            open_checked(sets + at[i], at[i + 1] - at[i], &made) != FAULT_NONE
            or open_checked(<const uint8_t*><const char*>previous, len(previous), &base) != FAULT_NONE
        ):
            raise CorruptRecord("invalid version set")
        (<uint64_t*>PyByteArray_AS_STRING(batch.before))[i] = fingerprint_of(digests + 16 * i, &base)
        (<uint64_t*>PyByteArray_AS_STRING(batch.after))[i] = fingerprint_of(digests + 16 * i, &made)
        (<int64_t*>PyByteArray_AS_STRING(batch.due))[i] = due_of(&made, &base, spaces[i], now_ms)
        PyByteArray_AS_STRING(batch.flags)[i] = FLAG_DEAD_ if is_dead(&made) else 0
