# The native keydir, the log engine's index. It is documented in sadik/kernels/reference/keydir.py.
# keydir_table.pxd implements the hash tables, and keydir_read.pxd the guarded reads of records. There is one
# table per partition (the top bits of the digest), allocated for its first key.
#
# This file is over 600 lines, because it is one class: each change of a slot must update the sums of its
# segment and its space.

from cython cimport final
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_FromStringAndSize, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.buffer cimport PyBuffer_Release
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, realloc
from libc.string cimport memcpy, memset

from buffers cimport acquire
from tuples cimport named_tuple
from keydir_read cimport (
    ABSENT, BatchWork, ERROR, PageWork, Plan, Probe, STORED, guard_install, guard_run, read_bodies, read_body,
    read_header, read_headers, read_name_and_body, read_page,
)
from keydir_table cimport (
    SLOT_DEAD, SLOT_REMOVED, SLOT_UNREADABLE, SLOT_UNSCANNED, Crowd, Slot, Table, bit_length, byteswap64, close_gap,
    holds, insert, length_class, prefetch, prefetch_distance, prefetch_slots, rebuild, seek, shrink_table, slot_bytes,
    table_bytes,
)
from record cimport (
    FLAG_DEAD_, FLAG_REMOVED_, FLAG_SYSTEM_, FLAG_UNREADABLE_, RECORD_HEADER, RECORD_SEQ_MAX,
    crc32c_prepare, index_entry, record_bytes, record_flags, record_header, record_name_length, record_salt,
    record_salt_set,
)

from typing import NamedTuple

from sadik.errors import CorruptRecord
from sadik.kernels.buffers import ReadBatch

cdef object READ_BATCH = ReadBatch

crc32c_prepare()


cdef enum:
    # The rules by which `take` accepts a record: LIVE always, and NEWER only by sequence number.
    LIVE = 0
    NEWER = 1
    SEGMENTS_MAX = 65535
    SPACES_MAX = 65535
    WINDOW = 32
    PREFETCHED_BYTES_MAX = 384
    SKIPS_PER_LOOK = 128
    BLOCK_BITS = 12
    LARGE_BYTES = 65536
    # The leading bits divide the digests into 1024 equal ranges, called stretches. A scan of one space skips
    # the stretches in which that space has no keys.
    STRETCH_BITS = 10
    STRETCHES = 1024
    STRETCH_WORDS = 16

cdef struct Segment:
    const uint8_t* base
    uint64_t mapped_bytes       # the length of the map
    uint64_t size       # the bytes that may be read
    uint8_t* cached     # a bit for each block that is known to be in the page cache; NULL: all are
    record_salt salt
    int64_t records     # slots that point here
    int64_t unscanned   # the slots among them that the full scan has not reached
    int64_t live_bytes  # the sum of their record lengths, rounded by `length_class`
    uint64_t dead_seq_min  # smallest sequence number of a record here that was superseded
    bint attached

cdef struct Space:
    uint32_t number
    bint retired
    bint left_out       # the page that is being built skips this space
    int64_t live
    int64_t live_bytes  # rounded lengths of its records, including those of dead keys
    int64_t slots
    uint64_t stretches[STRETCH_WORDS]  # a bit for each stretch that may have a key

cdef struct Range:
    # The cursor of a scan in digest order: a table, a slot index, and the last digest to return.
    uint64_t partition
    uint64_t slot_index
    uint64_t stop_high
    uint64_t stop_low
    uint32_t stretch    # the current stretch, in a scan of one space
    bint found_none      # the scan has found no key since the start of the stretch


class Location(NamedTuple):
    segment: int
    offset: int
    seq: int
    flags: int


# Final, so that its own methods are plain C functions to the compiler.
@final
cdef class Keydir:
    cdef Table* tables
    cdef Segment* segments
    cdef Space* spaces
    cdef Plan* plans
    cdef Py_ssize_t plans_capacity
    cdef uint32_t partitions
    cdef uint32_t filled  # tables that have had keys
    cdef unsigned bits
    cdef uint32_t segments_capacity
    cdef uint32_t spaces_used
    cdef uint32_t spaces_capacity
    cdef uint32_t retired_spaces
    cdef uint32_t last_number, other_number
    cdef uint16_t last_space, other_space
    cdef int64_t keys_
    cdef uint32_t sweeping
    cdef uint32_t unshrunk  # tables that `shrink` has not examined since a key was dropped
    cdef uint32_t shrinking
    cdef uint32_t marking   # the next table that `mark_unscanned` marks; 0 outside that pass
    cdef list views         # by handle: the view, its `residency`, and the buffer of its bitmap
    cdef dict space_index
    cdef list spaces_free
    cdef readonly int removed
    cdef public unsigned long long unverified_below

    def __cinit__(self, Py_ssize_t partitions):
        if partitions < 1 or partitions > 1 << 20 or partitions & (partitions - 1):
            raise ValueError(f"partitions must be a power of two up to 2**20, not {partitions}")
        self.partitions = <uint32_t>partitions
        self.bits = bit_length(<uint32_t>partitions) - 1
        self.tables = <Table*>calloc(partitions, sizeof(Table))
        self.spaces_capacity = 16
        self.spaces = <Space*>calloc(self.spaces_capacity, sizeof(Space))
        if self.tables == NULL or self.spaces == NULL:
            raise MemoryError()
        if guard_install() != 0:
            raise OSError("cannot install a handler for SIGBUS")
        # Index 0 is for spaces beyond SPACES_MAX: stored and served, but not counted.
        self.spaces_used = 1
        self.last_number = self.other_number = 0
        self.last_space = self.other_space = 0xffff
        self.views = []
        self.space_index = {}
        self.spaces_free = []

    def __dealloc__(self):
        cdef uint32_t i
        if self.tables != NULL:
            for i in range(self.partitions):
                if self.filled == 0:
                    break
                if self.tables[i].slots != NULL:
                    free(self.tables[i].slots)
                    free(self.tables[i].crowds)
                    self.filled -= 1
        free(self.tables)
        free(self.segments)
        free(self.spaces)
        free(self.plans)

    # Segments

    def attach(self, view, salt, uint64_t size, residency=None):
        cdef Py_buffer salt_view
        cdef uint32_t handle
        cdef uint32_t capacity
        cdef Segment* grown
        cdef Py_buffer bytes_view
        held = memoryview(view)
        if size > <uint64_t>held.nbytes:
            raise ValueError(f"size {size} exceeds the mapped view of {held.nbytes} bytes")
        cdef bytearray cached = None if residency is None else residency.cached
        if cached is not None and len(cached) << (BLOCK_BITS + 3) < held.nbytes:
            raise ValueError("the cached-block bitmap is too short for the segment")
        for handle in range(self.segments_capacity):
            if not self.segments[handle].attached:
                break
        else:
            handle = self.segments_capacity
            if handle >= SEGMENTS_MAX:
                raise ValueError("too many segments")
            capacity = min(max(16, handle * 2), SEGMENTS_MAX)
            grown = <Segment*>realloc(self.segments, capacity * sizeof(Segment))
            if grown == NULL:
                raise MemoryError()
            memset(grown + handle, 0, (capacity - handle) * sizeof(Segment))
            self.segments = grown
            self.segments_capacity = capacity
            self.views.extend([None] * (capacity - handle))
        acquire(salt, &salt_view, 16, "salt")
        record_salt_set(&self.segments[handle].salt, <const uint8_t*>salt_view.buf)
        PyBuffer_Release(&salt_view)
        # The memoryview `held` pins the memory, so the pointer stays valid after the release.
        acquire(held, &bytes_view, 0, "view")
        self.segments[handle].base = <const uint8_t*>bytes_view.buf
        PyBuffer_Release(&bytes_view)
        self.segments[handle].mapped_bytes = held.nbytes
        self.segments[handle].size = size
        self.segments[handle].cached = NULL if cached is None else <uint8_t*>PyByteArray_AS_STRING(cached)
        self.segments[handle].records = self.segments[handle].unscanned = 0
        self.segments[handle].live_bytes = 0
        self.segments[handle].dead_seq_min = RECORD_SEQ_MAX
        self.segments[handle].attached = True
        self.views[handle] = held, residency, None if cached is None else memoryview(cached)
        return handle

    def detach(self, uint32_t segment):
        self.check_segment(segment)
        if self.segments[segment].records:
            raise ValueError(
                f"cannot detach segment {segment}: {self.segments[segment].records} keys still refer to it"
            )
        view = self.views[segment][0]
        self.segments[segment].attached = False
        self.views[segment] = None
        return view

    def set_size(self, uint32_t segment, uint64_t size):
        self.check_segment(segment)
        if size > self.segments[segment].mapped_bytes:
            raise ValueError(f"size {size} exceeds the mapped view of {self.segments[segment].mapped_bytes} bytes")
        self.segments[segment].size = size

    def live(self, uint32_t segment):
        self.check_segment(segment)
        return self.segments[segment].records, self.segments[segment].live_bytes, self.segments[segment].dead_seq_min

    cdef int check_segment(self, uint32_t segment) except -1:
        if segment >= self.segments_capacity or not self.segments[segment].attached:
            raise ValueError(f"segment {segment} is not attached")
        return 0

    # Spaces

    cdef uint16_t space_of(self, uint32_t number) except? 0:
        """The index of a space in `spaces`, allocated if it is new; 0 if there are too many."""
        cdef uint32_t index
        cdef Space* grown
        if self.last_space != 0xffff and number == self.last_number:
            return self.last_space
        # A batch may alternate between the spaces of keys and of elements.
        if self.other_space != 0xffff and number == self.other_number:
            return self.other_space
        found = self.space_index.get(number)
        if found is not None:
            index = found
        elif self.spaces_free:
            index = self.spaces_free.pop()
            self.name_space(index, number)
        elif self.spaces_used < SPACES_MAX:
            if self.spaces_used == self.spaces_capacity:
                grown = <Space*>realloc(self.spaces, 2 * self.spaces_capacity * sizeof(Space))
                if grown == NULL:
                    raise MemoryError()
                self.spaces = grown
                self.spaces_capacity *= 2
            index = self.spaces_used
            self.spaces_used += 1
            self.name_space(index, number)
        else:
            index = 0
        self.other_number, self.other_space = self.last_number, self.last_space
        self.last_number = number
        self.last_space = <uint16_t>index
        return <uint16_t>index

    cdef int name_space(self, uint32_t index, uint32_t number) except -1:
        self.space_index[number] = index
        memset(&self.spaces[index], 0, sizeof(Space))
        self.spaces[index].number = number
        return 0

    cdef int free_space(self, uint32_t index) except -1:
        """Release the index of a space for reuse, if the space has no slots left."""
        if index and self.spaces[index].slots == 0:
            del self.space_index[self.spaces[index].number]
            self.spaces_free.append(index)
            self.retired_spaces -= self.spaces[index].retired
            self.spaces[index].retired = False
            self.last_space = self.other_space = 0xffff
        return 0

    def retire(self, uint32_t space):
        found = self.space_index.get(space)
        if found is None:
            return
        cdef uint32_t index = found
        if not self.spaces[index].retired:
            self.spaces[index].retired = True
            self.retired_spaces += 1
            self.sweeping = 0
            self.free_space(index)

    def forget(self, uint32_t space, digests):
        cdef uint32_t index = self.space_index.get(space, 0)
        cdef Slot* slot
        cdef Table* table
        for digest in digests:
            slot = self.slot_for(digest)
            if slot != NULL and slot.space == index:
                table = self.table_of(slot.high)
                self.drop(table, slot - table.slots)

    def spaces_known(self):
        return sorted(
            number for number, index in self.space_index.items()
            if self.spaces[<uint32_t>index].slots and not self.spaces[<uint32_t>index].retired)

    def count(self, uint32_t space):
        found = self.space_index.get(space)
        if found is None or self.spaces[<uint32_t>found].retired:
            return 0
        return self.spaces[<uint32_t>found].live

    def count_bytes(self, uint32_t space):
        found = self.space_index.get(space)
        if found is None or self.spaces[<uint32_t>found].retired:
            return 0
        return self.spaces[<uint32_t>found].live_bytes

    def sweep(self, uint32_t tables):
        cdef Table* table
        cdef uint32_t index
        while self.retired_spaces and self.sweeping < self.partitions and tables:
            table = &self.tables[self.sweeping]
            index = 0
            while index < table.allocated:
                if table.slots[index].meta and self.spaces[table.slots[index].space].retired:
                    self.drop(table, index)
                else:
                    index += 1
            self.sweeping += 1
            tables -= 1
        if self.sweeping < self.partitions:
            return self.retired_spaces != 0
        for found in list(self.space_index.values()):
            self.free_space(found)
        return False

    # The tables

    def shrink(self, uint64_t slots):
        cdef uint64_t examined = 0
        while self.unshrunk and examined < slots:
            self.unshrunk -= 1
            self.shrinking = (self.shrinking + 1) % self.partitions
            try:
                examined += shrink_table(&self.tables[self.shrinking])
            except MemoryError:
                # The table stays as it is.
                break
        return self.unshrunk != 0

    cdef inline Table* table_of(self, uint64_t high) noexcept nogil:
        return &self.tables[high >> (64 - self.bits)] if self.bits else self.tables

    cdef inline void prefetch_key(self, const void* digest) noexcept nogil:
        cdef uint64_t halves[2]
        memcpy(halves, digest, 16)
        cdef Table* table = self.table_of(byteswap64(halves[0]))
        if table.used:
            prefetch_slots(table, byteswap64(halves[0]), byteswap64(halves[1]))

    cdef uint64_t prefetch_records(self, const uint8_t* data, uint64_t at, uint64_t size) noexcept nogil:
        """Prefetch the slots of a window of records, so that their cache misses overlap. Returns the window's end."""
        cdef record_header header
        cdef int count = 0
        while count < WINDOW and at + RECORD_HEADER <= size:
            memcpy(&header, data + at, RECORD_HEADER)
            # The first record is looked up at once, so a prefetch would only delay it.
            if count:
                self.prefetch_key(header.digest)
            at += record_bytes(&header)
            count += 1
        return at

    cdef Slot* find_slot(self, uint64_t high, uint64_t low) noexcept nogil:
        cdef Table* table = self.table_of(high)
        cdef Slot* slot
        if table.used == 0:
            return NULL
        slot = &table.slots[seek(table, high, low)]
        return slot if holds(slot, high, low) else NULL

    cdef inline void subtract_from_sums(self, const Slot* slot) noexcept nogil:
        """Subtract a slot from the sums of its segment and its space."""
        self.segments[slot.segment].records -= 1
        self.segments[slot.segment].unscanned -= slot.meta & SLOT_UNSCANNED != 0
        self.segments[slot.segment].live_bytes -= slot_bytes(slot)
        self.spaces[slot.space].slots -= 1
        if not slot.meta & (SLOT_DEAD | SLOT_REMOVED):
            self.spaces[slot.space].live -= 1
        if slot.meta & SLOT_REMOVED:
            self.removed -= 1
        else:
            self.spaces[slot.space].live_bytes -= slot_bytes(slot)
            self.buried(slot.segment, slot.meta >> 16)

    cdef inline void buried(self, uint32_t segment, uint64_t seq) noexcept nogil:
        if seq < self.segments[segment].dead_seq_min:
            self.segments[segment].dead_seq_min = seq

    cdef inline void add_to_sums(self, const Slot* slot) noexcept nogil:
        self.segments[slot.segment].records += 1
        self.segments[slot.segment].unscanned += slot.meta & SLOT_UNSCANNED != 0
        self.segments[slot.segment].live_bytes += slot_bytes(slot)
        self.spaces[slot.space].slots += 1
        self.spaces[slot.space].stretches[slot.high >> 60] |= <uint64_t>1 << (slot.high >> 54 & 63)
        if not slot.meta & (SLOT_DEAD | SLOT_REMOVED):
            self.spaces[slot.space].live += 1
        if slot.meta & SLOT_REMOVED:
            self.removed += 1
        else:
            self.spaces[slot.space].live_bytes += slot_bytes(slot)

    cdef void drop(self, Table* table, uint64_t slot_index, uint64_t count=1) noexcept nogil:
        """Remove the keys of `count` adjacent slots, starting at `slot_index`."""
        cdef uint64_t i
        for i in range(slot_index, slot_index + count):
            self.subtract_from_sums(&table.slots[i])
        close_gap(table, slot_index, count)
        self.keys_ -= count
        self.unshrunk = self.partitions

    cdef uint64_t drop_neighbours(self, const uint8_t* data, uint64_t size) noexcept nogil:
        """Drop the key of a removal record, and those of the next removals while their slots are adjacent.

        The elements of a collection fill a long run of slots. The rest of the run is then shifted once,
        instead of once per element. Returns the number of keys dropped.
        """
        cdef record_header header
        cdef uint64_t halves[2]
        cdef uint64_t high, low, index = 0, count = 0
        cdef Table* table = NULL
        while (count + 1) * RECORD_HEADER <= size:
            memcpy(&header, data + count * RECORD_HEADER, RECORD_HEADER)
            if (
                not record_flags(&header) & FLAG_REMOVED_
                or header.seq == 0
                or (count and record_bytes(&header) != RECORD_HEADER)
            ):
                break
            memcpy(halves, header.digest, 16)
            high = byteswap64(halves[0])
            low = byteswap64(halves[1])
            if count == 0:
                table = self.table_of(high)
                if not table.used:
                    break
                index = seek(table, high, low)
            if not holds(&table.slots[index + count], high, low):
                break
            count += 1
            if record_bytes(&header) != RECORD_HEADER:
                break
        if count:
            self.drop(table, index, count)
        return count

    cdef int take(self, uint32_t segment, const index_entry* entry, int rule) except -1:
        """Index one record if `rule` accepts it as its key's newest. Returns whether it did."""
        cdef uint64_t high, low, index = 0
        cdef Table* table
        cdef Slot* slot
        cdef uint64_t seq
        cdef uint16_t space, old_space = 0
        cdef unsigned flags = 0
        memcpy(&high, entry.digest, 8)
        memcpy(&low, entry.digest + 8, 8)
        high = byteswap64(high)
        low = byteswap64(low)
        table = self.table_of(high)
        slot = NULL
        if table.used:
            index = seek(table, high, low)
            slot = &table.slots[index]
            if not holds(slot, high, low):
                slot = NULL
        if entry.flags & FLAG_DEAD_:
            flags |= SLOT_DEAD
        if entry.flags & FLAG_UNREADABLE_:
            flags |= SLOT_UNREADABLE
        if entry.flags & FLAG_REMOVED_:
            flags |= SLOT_REMOVED
        if slot == NULL:
            space = self.space_of(entry.space)
            if table.slots == NULL:
                # A table is allocated only for its first key, because most of 65,536 tables may stay empty.
                table.bits = self.bits
                self.filled += 1
            slot = insert(table, high, low)
            self.keys_ += 1
            if self.marking:
                flags |= SLOT_UNSCANNED
        else:
            seq = slot.meta >> 16
            # The first copy of a record stays, unless only the second one is readable.
            if rule == NEWER and (entry.seq < seq or (
                    entry.seq == seq and (flags & SLOT_UNREADABLE or not slot.meta & SLOT_UNREADABLE))):
                if not flags & SLOT_REMOVED:
                    self.buried(segment, entry.seq)
                return 0
            space = self.space_of(entry.space)
            old_space = slot.space
            flags |= slot.meta & SLOT_UNSCANNED
            self.subtract_from_sums(slot)
        slot.high = high
        slot.low = low
        slot.meta = entry.seq << 16 | <uint64_t>length_class(entry.length) << 4 | flags
        slot.segment = <uint16_t>segment
        slot.space = space
        slot.offset = entry.offset
        self.add_to_sums(slot)
        # Free unused spaces now: old records of a bucket that was flushed often can name more spaces than
        # there are indexes.
        if old_space and self.spaces[old_space].slots == 0 and not self.spaces[old_space].retired:
            self.free_space(old_space)
        return 1

    # Adding records

    def put(self, uint32_t segment, uint64_t base, records):
        cdef Py_buffer view
        self.check_segment(segment)
        acquire(records, &view, 0, "records")
        try:
            return self.put_view(segment, base, &view)
        finally:
            PyBuffer_Release(&view)

    cdef int64_t put_view(self, uint32_t segment, uint64_t base, Py_buffer* view) except -1:
        cdef const uint8_t* data = <const uint8_t*>view.buf
        cdef uint64_t size = view.len
        cdef uint64_t at = 0, ahead = 0, dropped = 0
        cdef int64_t count = 0
        cdef record_header header
        cdef index_entry entry
        if base + size > self.segments[segment].mapped_bytes or base + size > 0x100000000:
            raise ValueError(f"records extend past the end of segment {segment}, to offset {base + size}")
        cdef uint8_t* cached = self.segments[segment].cached
        cdef uint64_t block
        if cached != NULL and size:
            for block in range(base >> BLOCK_BITS, ((base + size - 1) >> BLOCK_BITS) + 1):
                cached[block >> 3] |= 1 << (block & 7)
        while at < size:
            if at == ahead:
                ahead = self.prefetch_records(data, at, size)
            if size - at < RECORD_HEADER:
                raise ValueError("truncated record header")
            memcpy(&header, data + at, RECORD_HEADER)
            if record_bytes(&header) > size - at or header.seq == 0:
                raise ValueError("truncated or invalid record")
            memcpy(entry.digest, header.digest, 16)
            entry.seq = header.seq
            entry.offset = <uint32_t>(base + at)
            entry.length = <uint32_t>record_bytes(&header)
            entry.space = header.space
            entry.flags = <uint8_t>record_flags(&header)
            if base + at + entry.length > self.segments[segment].size:
                self.segments[segment].size = base + at + entry.length
            if dropped > 1:
                dropped -= 1
            elif entry.flags & FLAG_REMOVED_:
                dropped = self.drop_neighbours(data + at, size - at)
            else:
                self.take(segment, &entry, LIVE)
            at += entry.length
            count += 1
        return count

    def load(self, uint32_t segment, entries):
        cdef Py_buffer view
        cdef const index_entry* lines
        cdef Py_ssize_t i, count
        cdef int64_t taken = 0
        cdef uint64_t seq_min = RECORD_SEQ_MAX, seq_max = 0
        self.check_segment(segment)
        acquire(entries, &view, 0, "entries")
        try:
            lines = <const index_entry*>view.buf
            count = view.len // sizeof(index_entry)
            for i in range(count):
                if i + 8 < count:
                    self.prefetch_key(lines[i + 8].digest)
                seq_min = min(seq_min, lines[i].seq)
                seq_max = max(seq_max, lines[i].seq)
                if not lines[i].flags & FLAG_SYSTEM_ and lines[i].seq:
                    taken += self.take(segment, &lines[i], NEWER)
            return taken, seq_min, seq_max
        finally:
            PyBuffer_Release(&view)

    def settle(self):
        cdef uint32_t i, dropped
        cdef uint64_t index
        cdef int64_t before = self.keys_
        cdef Table* table
        for i in range(self.partitions):
            if self.removed == 0:
                break
            table = &self.tables[i]
            dropped = 0
            for index in range(table.allocated):
                if table.slots[index].meta & SLOT_REMOVED:
                    self.subtract_from_sums(&table.slots[index])
                    table.slots[index].meta = 0
                    dropped += 1
            if dropped:
                # Close all gaps in one rebuild, because a deleted collection can leave a hundred thousand in
                # a row.
                table.used -= dropped
                self.keys_ -= dropped
                self.unshrunk = self.partitions
                rebuild(table, table.capacity, table.allocated - table.capacity, table.crowds != NULL)
        return before - self.keys_

    def select(self, uint32_t segment, entries):
        cdef Py_buffer view
        cdef const index_entry* lines
        cdef Py_ssize_t i, count
        cdef uint64_t high, low
        cdef Table* table
        cdef Slot* slot
        cdef uint64_t index
        cdef bytearray mask
        cdef uint8_t* marks
        self.check_segment(segment)
        acquire(entries, &view, 0, "entries")
        try:
            lines = <const index_entry*>view.buf
            count = view.len // sizeof(index_entry)
            mask = bytearray(count)
            marks = <uint8_t*>(<char*>mask)
            for i in range(count):
                if i + WINDOW < count:
                    self.prefetch_key(lines[i + WINDOW].digest)
                if lines[i].flags & FLAG_SYSTEM_:
                    marks[i] = 3
                    continue
                memcpy(&high, lines[i].digest, 8)
                memcpy(&low, lines[i].digest + 8, 8)
                high = byteswap64(high)
                low = byteswap64(low)
                table = self.table_of(high)
                slot = NULL
                if table.used:
                    index = seek(table, high, low)
                    if holds(&table.slots[index], high, low):
                        slot = &table.slots[index]
                if lines[i].flags & FLAG_REMOVED_:
                    # Before settle(), of two copies of one removal only the one in the index counts.
                    if slot == NULL or slot.meta >> 16 < lines[i].seq or (
                            slot.segment == segment and slot.offset == lines[i].offset):
                        marks[i] = 2
                elif slot != NULL and slot.segment == segment and slot.offset == lines[i].offset \
                        and slot.meta >> 16 == lines[i].seq:
                    if self.spaces[slot.space].retired:
                        self.drop(table, index)
                    elif slot.meta & SLOT_UNREADABLE or lines[i].flags & FLAG_UNREADABLE_:
                        slot.meta |= SLOT_UNREADABLE
                        marks[i] = 4
                    else:
                        marks[i] = 1
            return mask
        finally:
            PyBuffer_Release(&view)

    def move(self, uint32_t source, uint32_t target, uint64_t base, records):
        cdef Py_buffer view
        cdef uint64_t at = 0, ahead = 0, high, low
        cdef int64_t moved = 0
        cdef record_header header
        cdef Slot* slot
        self.check_segment(source)
        self.check_segment(target)
        acquire(records, &view, 0, "records")
        try:
            if (
                base + <uint64_t>view.len > self.segments[target].mapped_bytes
                or base + <uint64_t>view.len > 0x100000000
            ):
                raise ValueError(f"records extend past the end of segment {target}")
            while at + RECORD_HEADER <= <uint64_t>view.len:
                if at == ahead:
                    ahead = self.prefetch_records(<const uint8_t*>view.buf, at, view.len)
                memcpy(&header, <const uint8_t*>view.buf + at, RECORD_HEADER)
                if at + record_bytes(&header) > <uint64_t>view.len:
                    break
                memcpy(&high, header.digest, 8)
                memcpy(&low, header.digest + 8, 8)
                slot = self.find_slot(byteswap64(high), byteswap64(low))
                if not record_flags(&header) & (FLAG_SYSTEM_ | FLAG_REMOVED_) and slot != NULL \
                        and slot.segment == source and slot.meta >> 16 == header.seq:
                    self.subtract_from_sums(slot)
                    slot.segment = <uint16_t>target
                    slot.offset = <uint32_t>(base + at)
                    self.add_to_sums(slot)
                    moved += 1
                at += record_bytes(&header)
            if base + at > self.segments[target].size:
                self.segments[target].size = base + at
            return moved
        finally:
            PyBuffer_Release(&view)

    def relocate(self, uint32_t segment, entries):
        cdef Py_buffer view
        cdef const index_entry* lines
        cdef Py_ssize_t i
        cdef uint64_t high, low
        cdef int64_t corrected = 0
        cdef Slot* slot
        self.check_segment(segment)
        acquire(entries, &view, 0, "entries")
        try:
            lines = <const index_entry*>view.buf
            for i in range(<Py_ssize_t>(view.len // sizeof(index_entry))):
                if lines[i].flags & (FLAG_SYSTEM_ | FLAG_REMOVED_):
                    continue
                memcpy(&high, lines[i].digest, 8)
                memcpy(&low, lines[i].digest + 8, 8)
                slot = self.find_slot(byteswap64(high), byteswap64(low))
                if slot != NULL and slot.segment == segment and slot.meta >> 16 == lines[i].seq \
                        and slot.offset != lines[i].offset and not lines[i].flags & FLAG_UNREADABLE_:
                    slot.offset = lines[i].offset
                    slot.meta &= ~<uint64_t>SLOT_UNREADABLE
                    corrected += 1
            return corrected
        finally:
            PyBuffer_Release(&view)

    # Looking up

    cdef inline bint is_garbage(self, const Slot* slot) noexcept nogil:
        return self.retired_spaces != 0 and self.spaces[slot.space].retired

    cdef Slot* slot_for(self, digest) except? NULL:
        cdef Py_buffer view
        cdef uint64_t high, low
        if PyBytes_CheckExact(digest) and PyBytes_GET_SIZE(digest) == 16:
            memcpy(&high, PyBytes_AS_STRING(digest), 8)
            memcpy(&low, PyBytes_AS_STRING(digest) + 8, 8)
        else:
            acquire(digest, &view, 0, "digest")
            try:
                if view.len != 16:
                    raise ValueError(f"invalid digest: expected 16 bytes, got {view.len}")
                memcpy(&high, view.buf, 8)
                memcpy(&low, <uint8_t*>view.buf + 8, 8)
            finally:
                PyBuffer_Release(&view)
        return self.find_slot(byteswap64(high), byteswap64(low))

    def find(self, digest):
        cdef Slot* slot = self.slot_for(digest)
        if slot == NULL:
            return None
        return Location(
            slot.segment, slot.offset, slot.meta >> 16,
            (FLAG_DEAD_ if slot.meta & SLOT_DEAD else 0) | (FLAG_UNREADABLE_ if slot.meta & SLOT_UNREADABLE else 0),
        )

    def present(self, digests):
        cdef list found = []
        cdef Slot* slot = NULL
        for digest in list(digests):
            # A collection's elements arrive in slot order, so try the next slot first. That is safe, because
            # the last slot of a table is always empty.
            slot = slot + 1 if slot != NULL and has_digest(slot + 1, digest) else self.slot_for(digest)
            if slot != NULL:
                found.append(digest)
        return found

    def flag_unreadable(self, digest):
        cdef Slot* slot = self.slot_for(digest)
        if slot != NULL:
            slot.meta |= SLOT_UNREADABLE
        return slot != NULL

    # The full scan

    def mark_unscanned(self, uint32_t table, uint64_t slots):
        cdef uint64_t index, examined = 0
        cdef Slot* slot
        while table < self.partitions and examined <= slots:
            for index in range(self.tables[table].allocated):
                slot = &self.tables[table].slots[index]
                if slot.meta and not slot.meta & SLOT_UNSCANNED:
                    slot.meta |= SLOT_UNSCANNED
                    self.segments[slot.segment].unscanned += 1
            examined += self.tables[table].allocated
            table += 1
        self.marking = table if table < self.partitions else 0
        return self.marking

    def count_unscanned(self, uint32_t segment):
        self.check_segment(segment)
        return self.segments[segment].unscanned

    def are_unscanned(self, digests):
        cdef bytes packed = bytes(digests)
        cdef Py_ssize_t i, count = len(packed) // 16
        cdef bytearray marks = bytearray(count)
        cdef Slot* slot
        for i in range(count):
            slot = self.slot_at(PyBytes_AS_STRING(packed), i, count, 16)
            marks[i] = self.marking != 0 or (slot != NULL and slot.meta & SLOT_UNSCANNED != 0)
        return marks

    def mark_scanned(self, digests):
        cdef bytes packed = bytes(digests)
        cdef Py_ssize_t i, count = len(packed) // 16
        cdef Slot* slot
        for i in range(count):
            slot = self.slot_at(PyBytes_AS_STRING(packed), i, count, 16)
            if slot != NULL and slot.meta & SLOT_UNSCANNED:
                slot.meta &= ~<uint64_t>SLOT_UNSCANNED
                self.segments[slot.segment].unscanned -= 1

    def unscanned_in(self, uint32_t segment, entries):
        cdef bytes packed = bytes(entries)
        cdef const index_entry* lines = <const index_entry*>PyBytes_AS_STRING(packed)
        cdef Py_ssize_t i, count = len(packed) // sizeof(index_entry)
        cdef Slot* slot
        cdef list found = []
        for i in range(count):
            slot = self.slot_at(<const char*>lines, i, count, sizeof(index_entry))
            if (
                slot != NULL
                and slot.meta & SLOT_UNSCANNED
                and slot.segment == segment
                and slot.offset == lines[i].offset
            ):
                found.append(digest_of(slot))
        return found

    def unscanned_after(self, after, Py_ssize_t count):
        cdef Range walk
        cdef Slot* slot = NULL
        cdef Py_ssize_t examined = 0
        cdef list found = []
        self.open_range(&walk, after, b"\xff" * 16, count)
        while examined < count * SKIPS_PER_LOOK:
            slot = self.next_slot(&walk)
            if slot == NULL:
                return found, b""
            if slot.meta & SLOT_UNSCANNED:
                found.append(digest_of(slot))
            examined += SKIPS_PER_LOOK if slot.meta & SLOT_UNSCANNED else 1
        return found, digest_of(slot)

    cdef Slot* slot_at(self, const char* items, Py_ssize_t i, Py_ssize_t count, Py_ssize_t size) noexcept nogil:
        """The slot of item `i` of an array whose items begin with a digest. Prefetches that of a later item."""
        cdef uint64_t halves[2]
        if i + 8 < count:
            self.prefetch_key(items + size * (i + 8))
        memcpy(halves, items + size * i, 16)
        return self.find_slot(byteswap64(halves[0]), byteswap64(halves[1]))

    # Reading

    def check_cached(self, digests):
        cdef bytes packed = bytes(digests)
        cdef Py_ssize_t i, count = len(packed) // 16
        cdef Slot* slot
        for i in range(count):
            slot = self.slot_at(PyBytes_AS_STRING(packed), i, count, 16)
            if slot != NULL and not self.is_garbage(slot):
                self.may_read(slot)

    cdef inline bint may_read(self, const Slot* slot) except -1:
        """False if a record is known to be unreadable, or if its segment's residency refuses the read."""
        cdef Segment* segment = &self.segments[slot.segment]
        cdef uint64_t block, length
        if slot.meta & SLOT_UNREADABLE or slot.meta >> 16 < self.unverified_below \
                or slot.offset > segment.size or segment.size - slot.offset < RECORD_HEADER:
            return False
        if segment.cached == NULL:
            return True
        length = min(<uint64_t>slot_bytes(slot), segment.size - slot.offset)
        # The length is rounded up, so its last 128th may belong to other records.
        for block in range(slot.offset >> BLOCK_BITS, ((slot.offset + length - (length >> 7) - 1) >> BLOCK_BITS) + 1):
            if not segment.cached[block >> 3] >> (block & 7) & 1:
                return bool(self.views[slot.segment][1].admit(slot.offset, length, digest_of(slot)))
        if length >= LARGE_BYTES:
            self.views[slot.segment][1].request(slot.offset, length)
        return True

    def entries(self, digests, Py_ssize_t bytes_max=(1 << 30) - 1):
        cdef Py_buffer view
        cdef Py_ssize_t i, taken = 0
        cdef Slot* slot
        cdef tuple entry
        cdef list found = []
        acquire(digests, &view, 0, "digests")
        try:
            for i in range(view.len // 16):
                if taken >= bytes_max:
                    break
                slot = self.slot_at(<const char*>view.buf, i, view.len // 16, 16)
                if slot != NULL and not self.is_garbage(slot):
                    entry = self.entry(slot)
                    found.append(entry)
                    if entry[4] is not None:
                        taken += PyBytes_GET_SIZE(entry[4])
            return found
        finally:
            PyBuffer_Release(&view)

    def keys_after(self, after, Py_ssize_t count):
        cdef Range walk
        cdef Slot* slot
        cdef list found = []
        self.open_range(&walk, after, b"\xff" * 16, count)
        while len(found) < count and (slot := self.next_slot(&walk)) != NULL:
            found.append((digest_of(slot), self.spaces[slot.space].number))
        return found

    def entries_of(self, uint32_t segment):
        cdef uint32_t i
        cdef uint64_t index
        cdef Slot* slot
        cdef list found = []
        self.check_segment(segment)
        for i in range(self.partitions):
            for index in range(self.tables[i].allocated):
                slot = &self.tables[i].slots[index]
                if slot.meta and slot.segment == segment:
                    found.append((slot.offset, digest_of(slot)))
        found.sort()
        return found

    cdef inline bint aim(self, const Slot* slot, Probe* probe) except -1:
        """Point a probe at a slot's record; False if that must not be read."""
        cdef Segment* segment = &self.segments[slot.segment]
        if not self.may_read(slot):
            return False
        probe.record = segment.base + slot.offset
        probe.readable_bytes = segment.size - slot.offset
        probe.salt = &segment.salt
        probe.offset = slot.offset
        prefetch_record(probe.record, slot)
        return True

    def read(self, digest):
        cdef Probe probe
        cdef bytes value
        cdef uint64_t high, low
        cdef Slot* slot = self.slot_for(digest)
        if slot == NULL or self.is_garbage(slot):
            if self.unverified_below and (slot == NULL or slot.meta >> 16 < self.unverified_below):
                raise CorruptRecord("the record of this key may be in a corrupt region of the log")
            return None
        high = byteswap64(slot.high)
        low = byteswap64(slot.low)
        memcpy(probe.digest, &high, 8)
        memcpy(probe.digest + 8, &low, 8)
        if not self.aim(slot, &probe) or guard_run(read_header, &probe) != 0 or not probe.intact:
            raise CorruptRecord(f"segment {slot.segment}, offset {slot.offset}: the record is unreadable")
        value = PyBytes_FromStringAndSize(NULL, probe.header.value_length)
        probe.target = <uint8_t*>PyBytes_AS_STRING(value)
        if guard_run(read_body, &probe) != 0 or not probe.intact:
            raise CorruptRecord(f"segment {slot.segment}, offset {slot.offset}: record checksum mismatch")
        return value

    def read_batch(self, Py_ssize_t count, digests, int64_t bytes_max):
        cdef Py_buffer view
        if count < 0 or count > (1 << 40):
            raise ValueError(f"count {count} is not a valid batch size")
        if count > self.plans_capacity:
            self.plans_grow(count)
        acquire(digests, &view, 16 * count, "digests")
        try:
            return named_tuple(READ_BATCH, self.read_planned(count, <const uint8_t*>view.buf, bytes_max))
        finally:
            PyBuffer_Release(&view)

    def read_many(self, digests):
        cdef list rows = list(digests)
        cdef Py_ssize_t count = len(rows)
        cdef Py_ssize_t i, first = 0, stop
        cdef list found = [None] * count
        cdef bytes packed = PyBytes_FromStringAndSize(NULL, 16 * count)
        cdef bytes digest, value
        cdef BatchWork work
        cdef Probe probe
        for i in range(count):
            digest = rows[i]
            if digest is None or PyBytes_GET_SIZE(digest) != 16:
                raise ValueError("each digest must be a bytes object of length 16")
            memcpy(PyBytes_AS_STRING(packed) + 16 * i, PyBytes_AS_STRING(digest), 16)
        if count > self.plans_capacity:
            self.plans_grow(count)
        work.plans = self.plans
        work.digests = <const uint8_t*>PyBytes_AS_STRING(packed)
        while first < count:
            stop = min(first + WINDOW, count)
            self.plan(work.digests, first, stop)
            work.first = first
            work.stop = stop
            while guard_run(read_headers, &work) != 0:
                work.plans[work.first].status = ERROR
                work.first += 1
            for i in range(first, stop):
                if work.plans[i].status == ABSENT:
                    continue
                if work.plans[i].status == ERROR:
                    raise CorruptRecord("a record is unreadable")
                value = PyBytes_FromStringAndSize(NULL, work.plans[i].value_length)
                probe.record = work.plans[i].record
                probe.target = <uint8_t*>PyBytes_AS_STRING(value)
                probe.header.name_flags = work.plans[i].name_length
                probe.header.value_length = work.plans[i].value_length
                probe.header.body_crc = work.plans[i].body_crc
                if guard_run(read_body, &probe) != 0 or not probe.intact:
                    raise CorruptRecord("record checksum mismatch")
                found[i] = value
            first = stop
        return found

    cdef int plans_grow(self, Py_ssize_t count) except -1:
        cdef Plan* grown = <Plan*>realloc(self.plans, count * sizeof(Plan))
        if grown == NULL:
            raise MemoryError()
        self.plans = grown
        self.plans_capacity = count
        return 0

    cdef int plan(self, const uint8_t* digests, Py_ssize_t first, Py_ssize_t stop) except -1:
        """Find the records of a window of keys: prefetch all slots, then read each slot and prefetch its record."""
        cdef Py_ssize_t i
        cdef Plan* plan
        for i in range(first, stop):
            plan = &self.plans[i]
            memcpy(&plan.high, digests + 16 * i, 8)
            memcpy(&plan.low, digests + 16 * i + 8, 8)
            plan.high = byteswap64(plan.high)
            plan.low = byteswap64(plan.low)
            plan.table = self.table_of(plan.high)
            plan.value_length = 0
            prefetch_distance(plan.table, plan.high, plan.low)
        for i in range(first, stop):
            plan = &self.plans[i]
            if plan.table.used:
                prefetch_slots(plan.table, plan.high, plan.low)
        for i in range(first, stop):
            plan = &self.plans[i]
            plan.status = ERROR if self.unverified_below else ABSENT
            if plan.table.used == 0:
                continue
            plan.slot = &plan.table.slots[seek(plan.table, plan.high, plan.low)]
            if not holds(plan.slot, plan.high, plan.low):
                continue
            if self.is_garbage(plan.slot):
                if plan.slot.meta >> 16 >= self.unverified_below:
                    plan.status = ABSENT
                continue
            self.aim_plan(plan)
        return 0

    cdef inline int aim_plan(self, Plan* plan) except -1:
        """Point a plan at its slot's record, and prefetch the record."""
        cdef Segment* segment = &self.segments[plan.slot.segment]
        plan.status = ERROR
        if not self.may_read(plan.slot):
            return 0
        plan.status = STORED
        plan.record = segment.base + plan.slot.offset
        plan.readable_bytes = segment.size - plan.slot.offset
        plan.salt = &segment.salt
        plan.offset = plan.slot.offset
        prefetch_record(plan.record, plan.slot)
        return 0

    cdef tuple read_planned(self, Py_ssize_t count, const uint8_t* digests, int64_t bytes_max):
        cdef BatchWork work
        cdef Py_ssize_t first = 0, stop, i
        cdef int64_t total = 0
        cdef bint full = False
        cdef bytearray status, offsets
        cdef bytes data
        cdef uint8_t* marks
        work.plans = self.plans
        work.digests = digests
        while first < count and not full:
            stop = min(first + WINDOW, count)
            self.plan(digests, first, stop)
            work.first = first
            work.stop = stop
            while guard_run(read_headers, &work) != 0:
                work.plans[work.first].status = ERROR
                work.first += 1
            for i in range(first, stop):
                if work.plans[i].status == STORED:
                    if total + work.plans[i].value_length > bytes_max and i > 0:
                        count = i
                        full = True
                        break
                    total += work.plans[i].value_length
            first = stop
        offsets = PyByteArray_FromStringAndSize(NULL, 8 * (count + 1))
        memset(PyByteArray_AS_STRING(offsets), 0, 8 * (count + 1))
        data = PyBytes_FromStringAndSize(NULL, total)
        work.target = <uint8_t*>PyBytes_AS_STRING(data)
        work.offsets = <int64_t*>(<char*>offsets)
        work.at = 0
        work.first = 0
        work.stop = count
        while guard_run(read_bodies, &work) != 0:
            work.plans[work.first].status = ERROR
            work.first += 1
            work.offsets[work.first] = work.at
        status = PyByteArray_FromStringAndSize(NULL, count)
        marks = <uint8_t*>(<char*>status)
        for i in range(count):
            marks[i] = <uint8_t>work.plans[i].status
        if <int64_t>work.at < total:
            data = data[:work.at]
        return count, status, data, offsets

    cdef int open_range(self, Range* walk, after, stop, Py_ssize_t count) except -1:
        cdef bytes low_bound = after if PyBytes_CheckExact(after) else bytes(after)
        cdef bytes high_bound = stop if PyBytes_CheckExact(stop) else bytes(stop)
        cdef uint64_t high = 0, low = 0
        cdef bint first = not low_bound
        walk.stretch = STRETCHES
        walk.found_none = False
        if (len(low_bound) != 16 and not first) or len(high_bound) != 16:
            raise ValueError("invalid scan bounds: expected 16-byte digests (the start may be empty)")
        if count < 1:
            raise ValueError(f"count must be at least 1, not {count}")
        if not first:
            memcpy(&high, PyBytes_AS_STRING(low_bound), 8)
            memcpy(&low, PyBytes_AS_STRING(low_bound) + 8, 8)
            high = byteswap64(high)
            low = byteswap64(low)
        memcpy(&walk.stop_high, PyBytes_AS_STRING(high_bound), 8)
        memcpy(&walk.stop_low, PyBytes_AS_STRING(high_bound) + 8, 8)
        walk.stop_high = byteswap64(walk.stop_high)
        walk.stop_low = byteswap64(walk.stop_low)
        walk.partition = high >> (64 - self.bits) if self.bits else 0
        walk.slot_index = 0
        if self.tables[walk.partition].used:
            walk.slot_index = seek(&self.tables[walk.partition], high, low)
            if not first and holds(&self.tables[walk.partition].slots[walk.slot_index], high, low):
                walk.slot_index += 1
        return 0

    cdef Slot* next_slot(self, Range* walk) noexcept nogil:
        """Advance a scan, and return the slot of its next key, or NULL at its end."""
        cdef Table* table
        cdef Slot* slot
        while walk.partition < self.partitions:
            table = &self.tables[walk.partition]
            while table.used and walk.slot_index < table.allocated:
                slot = &table.slots[walk.slot_index]
                walk.slot_index += 1
                if slot.meta == 0 or slot.meta & SLOT_REMOVED:
                    continue
                if slot.high > walk.stop_high or (slot.high == walk.stop_high and slot.low > walk.stop_low):
                    return NULL
                return slot
            walk.partition += 1
            walk.slot_index = 0
        return NULL

    cdef Slot* next_slot_in(self, Range* walk, uint32_t index) noexcept nogil:
        """Advance a scan to the next key of one space, and return its slot, or NULL at the end.

        It skips the stretches in which the space has no keys, and clears the bits of those that it finds
        empty.
        """
        cdef Table* table
        cdef Slot* slot
        cdef uint32_t stretch
        cdef uint64_t* stretches = self.spaces[index].stretches
        while walk.partition < self.partitions:
            table = &self.tables[walk.partition]
            while table.used and walk.slot_index < table.allocated:
                slot = &table.slots[walk.slot_index]
                if slot.meta == 0:
                    walk.slot_index += 1
                    continue
                if slot.high > walk.stop_high or (slot.high == walk.stop_high and slot.low > walk.stop_low):
                    return NULL
                stretch = <uint32_t>(slot.high >> (64 - STRETCH_BITS))
                if stretch != walk.stretch:
                    if walk.found_none:
                        stretches[walk.stretch >> 6] &= ~(<uint64_t>1 << (walk.stretch & 63))
                    # The scan may have begun in the middle of the first stretch.
                    walk.found_none = walk.stretch != STRETCHES
                    walk.stretch = stretch
                    if not stretches[stretch >> 6] >> (stretch & 63) & 1:
                        if not self.skip_to_next_stretch(walk, stretches):
                            return NULL
                        table = &self.tables[walk.partition]
                        continue
                walk.slot_index += 1
                if slot.space == index and not slot.meta & SLOT_REMOVED:
                    walk.found_none = False
                    return slot
            walk.partition += 1
            walk.slot_index = 0
        return NULL

    cdef bint skip_to_next_stretch(self, Range* walk, const uint64_t* stretches) noexcept nogil:
        """Advance a scan to the start of the next stretch whose bit is set. False if there is none."""
        cdef uint32_t stretch = walk.stretch + 1
        cdef uint64_t high
        while stretch < STRETCHES and not stretches[stretch >> 6] >> (stretch & 63) & 1:
            stretch += 1
        if stretch == STRETCHES:
            return False
        high = <uint64_t>stretch << (64 - STRETCH_BITS)
        walk.partition = high >> (64 - self.bits) if self.bits else 0
        walk.slot_index = seek(&self.tables[walk.partition], high, 0) if self.tables[walk.partition].used else 0
        return True

    def scan(self, after, stop, Py_ssize_t count, Py_ssize_t bytes_max=(1 << 30) - 1, uint32_t space=0):
        cdef Range walk
        cdef Slot* slot
        cdef list found = []
        cdef tuple entry
        cdef Py_ssize_t taken = 0
        cdef uint32_t index = 0
        self.open_range(&walk, after, stop, count)
        if space:
            index = self.space_index.get(space, 0)
            if self.spaces[index].slots == 0 or self.spaces[index].retired:
                return found
        while len(found) < count and taken < bytes_max:
            slot = self.next_slot_in(&walk, index) if space else self.next_slot(&walk)
            if slot == NULL:
                break
            entry = self.entry(slot)
            if space and entry[1] != space:
                # Spaces beyond SPACES_MAX share one index.
                continue
            found.append(entry)
            if entry[4] is not None:
                taken += PyBytes_GET_SIZE(entry[4])
        return found

    def scan_packed(self, after, stop, Py_ssize_t count, int64_t bytes_max, without=(), dead=None):
        cdef list left_out = [self.space_index[space] for space in without if space in self.space_index]
        cdef uint32_t index
        cdef Range walk
        self.open_range(&walk, after, stop, count)
        if count > self.plans_capacity:
            self.plans_grow(count)
        for index in left_out:
            self.spaces[index].left_out = True
        try:
            return self.pack(&walk, count, bytes_max, -1 if dead is None else 0 if dead else SLOT_DEAD)
        finally:
            for index in left_out:
                self.spaces[index].left_out = False

    cdef tuple pack(self, Range* walk, Py_ssize_t count, int64_t bytes_max, int unwanted):
        """Build a page of `scan_packed`, skipping readable slots whose dead flag equals `unwanted`.

        With -1 it skips none.
        """
        cdef bytearray digests = PyByteArray_FromStringAndSize(NULL, 16 * count)
        cdef BatchWork heads
        cdef PageWork work
        cdef Plan* plan
        cdef Slot* slot
        cdef Py_ssize_t first, i, planned = 0, examined = 0, skipped = 0
        cdef int64_t names = 0, values = 0
        cdef uint64_t reached[2]
        cdef bint more = True
        heads.plans = self.plans
        heads.digests = <const uint8_t*>PyByteArray_AS_STRING(digests)
        while more and examined < count and names + values < bytes_max:
            first = planned
            while examined < count and planned < first + WINDOW:
                slot = self.next_slot(walk)
                if slot == NULL:
                    more = False
                    break
                reached[0] = byteswap64(slot.high)
                reached[1] = byteswap64(slot.low)
                if (
                    <int>(slot.meta & (SLOT_DEAD | SLOT_UNREADABLE)) == unwanted
                    and slot.meta >> 16 >= self.unverified_below
                ):
                    skipped += 1
                    examined += skipped % SKIPS_PER_LOOK == 0
                    continue
                examined += 1
                if self.spaces[slot.space].left_out or self.is_garbage(slot):
                    continue
                memcpy(PyByteArray_AS_STRING(digests) + 16 * planned, reached, 16)
                self.plans[planned].slot = slot
                self.aim_plan(&self.plans[planned])
                planned += 1
            heads.first = first
            heads.stop = planned
            while guard_run(read_headers, &heads) != 0:
                heads.plans[heads.first].status = ERROR
                heads.first += 1
            for i in range(first, planned):
                plan = &self.plans[i]
                if plan.status == STORED:
                    names += plan.name_length
                    values += plan.value_length
                    if names + values >= bytes_max:
                        planned = i + 1
                        memcpy(reached, PyByteArray_AS_STRING(digests) + 16 * i, 16)
                        more = True
                        break
        if not more:
            reached[0] = byteswap64(walk.stop_high)
            reached[1] = byteswap64(walk.stop_low)
        cdef bytes last = (<uint8_t*>reached)[:16]
        cdef bytearray name_lengths = PyByteArray_FromStringAndSize(NULL, 4 * planned)
        cdef bytearray value_lengths = PyByteArray_FromStringAndSize(NULL, 4 * planned)
        cdef bytes all_names = PyBytes_FromStringAndSize(NULL, names)
        cdef bytes all_values = PyBytes_FromStringAndSize(NULL, values)
        memset(&work, 0, sizeof(PageWork))
        work.plans = self.plans
        work.stop = planned
        work.digests = <uint8_t*>PyByteArray_AS_STRING(digests)
        work.name_lengths = <uint32_t*>PyByteArray_AS_STRING(name_lengths)
        work.value_lengths = <uint32_t*>PyByteArray_AS_STRING(value_lengths)
        work.names = <uint8_t*>PyBytes_AS_STRING(all_names)
        work.values = <uint8_t*>PyBytes_AS_STRING(all_values)
        while guard_run(read_page, &work) != 0:
            work.first += 1
        PyByteArray_Resize(digests, 16 * work.taken)
        if work.taken < planned:
            del name_lengths[4 * work.taken:], value_lengths[4 * work.taken:]
            all_names, all_values = all_names[:work.names_used], all_values[:work.values_used]
        return work.taken, digests, name_lengths, value_lengths, all_names, all_values, last, planned - work.taken

    cdef tuple entry(self, const Slot* slot):
        cdef Probe probe
        cdef bytes digest = digest_of(slot)
        cdef bytes body
        cdef uint32_t name_length, flags
        memcpy(probe.digest, PyBytes_AS_STRING(digest), 16)
        if self.aim(slot, &probe) and guard_run(read_header, &probe) == 0 and probe.intact:
            name_length = record_name_length(&probe.header)
            body = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>name_length + probe.header.value_length)
            probe.target = <uint8_t*>PyBytes_AS_STRING(body)
            if guard_run(read_name_and_body, &probe) == 0 and probe.intact:
                flags = record_flags(&probe.header) & FLAG_DEAD_
                return digest, probe.header.space, flags, body[:name_length], body[name_length:]
        return digest, self.spaces[slot.space].number, FLAG_DEAD_ if slot.meta & SLOT_DEAD else 0, b"", None

    # Sums

    def __len__(self):
        return self.keys_

    def growth_bytes(self):
        cdef uint32_t i, largest = 0
        for i in range(self.partitions):
            largest = max(largest, self.tables[i].allocated)
        return table_bytes(<uint64_t>largest + (largest >> 3))

    def large_crowds(self, uint64_t keys_min):
        cdef uint32_t i, at
        cdef uint64_t keys
        cdef const Table* table
        cdef const Crowd* crowd
        found = {}
        for i in range(self.partitions):
            table = &self.tables[i]
            for at in range(table.crowds.count if table.crowds != NULL and table.used >= keys_min else 0):
                crowd = <const Crowd*>(table.crowds + 1) + at
                keys = crowd.homes * <uint64_t>table.used // table.capacity
                if keys >= keys_min:
                    found[int(crowd.high).to_bytes(8, "big")] = keys
        return found

    def bytes_used(self):
        cdef uint32_t i
        cdef uint64_t total = self.partitions * sizeof(Table) + self.segments_capacity * sizeof(Segment)
        for i in range(self.partitions):
            total += table_bytes(self.tables[i].allocated)
        return total


cdef inline bint has_digest(const Slot* slot, digest) noexcept:
    cdef uint64_t halves[2]
    if not PyBytes_CheckExact(digest) or PyBytes_GET_SIZE(digest) != 16:
        return False
    memcpy(halves, PyBytes_AS_STRING(digest), 16)
    return holds(slot, byteswap64(halves[0]), byteswap64(halves[1]))


cdef bytes digest_of(const Slot* slot):
    cdef uint64_t halves[2]
    halves[0] = byteswap64(slot.high)
    halves[1] = byteswap64(slot.low)
    return (<uint8_t*>halves)[:16]


cdef inline void prefetch_record(const uint8_t* record, const Slot* slot) noexcept nogil:
    """Prefetch the header and the first bytes of a record, so that their cache misses overlap."""
    cdef size_t line = <size_t>record & ~<size_t>63
    cdef size_t stop = <size_t>record + min(slot_bytes(slot), <int64_t>PREFETCHED_BYTES_MAX)
    while line < stop:
        prefetch(<const void*>line)
        line += 64
