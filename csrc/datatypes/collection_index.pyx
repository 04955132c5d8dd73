# Native in-memory indexes of collections. They are documented in sadik/kernels/reference/collection_index.py.
# The fields are declared in sadik/kernels/native/collection_index.pxd, and the order of sorted sets, lists
# and streams is in ranking.pxd.
#
# Each element is one allocation, which ends with its name and value. A collection indexes its elements in
# three ways:
#
# - A hash table on the leading bits of `low`, the second half of the element's digest. Its chains are sorted,
#   so iteration is in digest order. It doubles incrementally, a few buckets per insertion.
# - The array `all`, for random sampling. In a small hash or set, it is sorted by name on demand.
# - The ranking `order`, for the kinds that are ordered. In a hash, it holds only the fields that expire, with
#   their expiries as scores.
#
# A large collection leaves long values, and long names of members, on disk. A read then works on a temporary
# complete copy of each element that it needs.
#
# This file is over 600 lines, because `Index` writes to the private fields of the collections.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.ref cimport Py_INCREF, Py_XDECREF, PyObject
from libc.math cimport isnan
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memcmp, memcpy

cimport cython

from buffers cimport PyBuffer_Release, acquire, require
from element_view cimport Shown, checksum_of, look_at, print_of, step
from element_replies cimport ranking_reply, reply_of, text_of_score
from ranking cimport (
    NAME_KEPT, NAME_ON_DISK, ON_DISK, SPARE, VALUE_ON_DISK, Element, Item, Order, clear_order, compare_names,
    compare_with, copy_ranks, element_bytes, find_in_order, insert_ordered, name_bytes, name_of, lower_bound,
    rank_at, rank_of_score, remove_at, sort_names, value_of,
)
from hasher cimport hash_into
from slots cimport slot_factor, slot_of
from type_view cimport has_times
from version_value cimport number_of
from version_set cimport FAULT_NONE, Set, load64, metadata_bytes, open_checked, open_trusted, payload_bytes
from version_walk cimport mix

from sadik.kernels.native.batch cimport Batch

from sadik.errors import CorruptRecord, LimitReached, Misrouted

cdef extern from "blake3.h" nogil:
    int b3_width
    int b3_width_max()

cdef extern from *:
    """
    #define swap_bytes64(word) __builtin_bswap64(word)
    """
    uint64_t swap_bytes64(uint64_t word) nogil
    void prefetch_line "__builtin_prefetch"(const void* address) nogil

cdef enum:
    BITS_MIN = 2
    SLOT_BITS_MIN = 4
    POSITION = 52
    PARTS_MAX = 16
    SMALL = 512
    STACK_NAME = 512
    SPLITS = 4              # buckets that an insertion splits at most
    SPARSE_BITS = 5         # a table with 32 times as many buckets as elements is rebuilt
    NOTES = 128             # changes kept in the history for `since`; a power of two
    WALKED_MAX = 128        # up to this many unordered names are searched linearly, as in Redis
    EXPIRY_BITS = 48        # timestamps have no later time, and a double holds these exactly
    WALK_MAX = 4096         # a collection that needs a longer walk to find an element is outdated
    WINDOW = 32             # collections that are prefetched together
    PREFETCHED_MAX = 16     # the elements of a larger collection are not prefetched
    PASSES_MAX = 8          # passes of `clearance` to find a timestamp that splits no element

b3_width = b3_width_max()
SET, HASH, SORTED, LIST, STREAM = 1, 2, 3, 4, 5
NAMES, VALUES, BOTH = 1, 2, 3
POSITION_BITS = POSITION
SMALL_MAX = SMALL


cpdef bytes score_text(double score):
    return text_of_score(score)


cdef int compare_on_disk(
    void* owner, const Element* element, const char* name, Py_ssize_t length, const Element* sought
) noexcept with gil:
    """Implements `Order.compare_on_disk`.

    If a name cannot be read, the result is arbitrary, and the collection is marked as outdated.
    """
    cdef CollectionIndex index = <CollectionIndex>owner
    cdef bytes own
    try:
        if sought != NULL:
            if index.sought_name is None or index.sought_low != sought.low:
                index.sought_name = index.name(sought)
                index.sought_low = sought.low
            name, length = PyBytes_AS_STRING(index.sought_name), PyBytes_GET_SIZE(index.sought_name)
        own = index.name(element)
    except Exception:
        index.is_outdated = True
        return 1
    return compare_names(PyBytes_AS_STRING(own), PyBytes_GET_SIZE(own), name, length)


cdef inline bint is_within(const Order* ranking, const Element* element, const Limit* bound) noexcept nogil:
    cdef int order = compare_with(ranking, element, bound.name, bound.length, NULL) * bound.side
    return bound.is_beyond or order > 0 or (order == 0 and not bound.is_open)


@cython.final
@cython.no_gc
cdef class CollectionIndex:
    def __cinit__(self, bytes key not None, int kind, uint64_t cleared_at, add_up, hasher=None):
        if not SET <= kind <= STREAM:
            raise ValueError(f"{kind} is not a valid collection kind")
        self.key = key
        self.kind = kind
        self.has_order = kind >= SORTED
        self.has_scores = kind == SORTED
        self.has_expiries = kind == HASH
        self.cleared_at = cleared_at
        self.add_up = add_up
        self.hasher = hasher
        self.bits = BITS_MIN
        self.buckets = <Element**>calloc(1 << BITS_MIN, sizeof(Element*))
        if self.buckets == NULL:
            raise MemoryError
        self.order.compare_on_disk, self.order.owner = compare_on_disk, <void*>self
        self.size = 512 + PyBytes_GET_SIZE(key)

    def __dealloc__(self):
        cdef Py_ssize_t i
        for i in range(self.count):
            free(self.all[i])
        free(self.all)
        free(self.buckets)
        free(self.halves)
        free(self.notes)
        clear_order(&self.order)

    def __len__(self):
        return self.count

    cpdef Py_ssize_t bytes_used(self) noexcept:
        return self.size + self.order.count * self.order.block_capacity * <Py_ssize_t>sizeof(Item)

    @property
    def record(self):
        return self.record_

    @record.setter
    def record(self, bytes stored):
        cdef Set source
        self.record_ = stored
        self.record_print = 0
        if stored is not None:
            if open_checked(<const uint8_t*>PyBytes_AS_STRING(stored), PyBytes_GET_SIZE(stored), &source) != FAULT_NONE:
                raise CorruptRecord("the record of a key is not a valid version set")
            self.record_print = print_of(&source)

    # Bytes on disk.

    def use_disk(self, read, Py_ssize_t long_bytes, Py_ssize_t spare_bytes_max, Py_ssize_t read_bytes_max):
        self.read, self.long_bytes = read, long_bytes
        self.spare_bytes_max, self.read_bytes_max = spare_bytes_max, read_bytes_max

    cpdef Py_ssize_t bytes_whole(self) noexcept:
        return self.bytes_used() + self.disk_bytes

    def free_spare(self):
        cdef Py_ssize_t i
        cdef Element* old
        cdef Element* element
        cdef Element saved
        self.spare_bytes_max = 0
        for i in range(self.count if self.spare_bytes else 0):
            old = self.all[i]
            if old.flags & SPARE:
                saved = old[0]
                saved.checksum = checksum_of(value_of(old), old.value_length)
                self.replace(
                    self.find(old.low), old, old.low, name_of(old), old.name_length, old.score, old.value_length,
                    self.flags_for(old.name_length, old.value_length),
                )
                element = self.all[i]
                element.print, element.newest, element.oldest, element.checksum = (
                    saved.print, saved.newest, saved.oldest, saved.checksum
                )
                self.fingerprint ^= element.print

    cdef inline uint8_t flags_for(self, Py_ssize_t name_length, Py_ssize_t value_length) noexcept:
        """Choose the flags of an element that is also stored on disk: whether to keep its long part."""
        if value_length >= self.long_bytes:
            return SPARE if self.spare_bytes < self.spare_bytes_max else VALUE_ON_DISK
        if value_length or name_length < NAME_KEPT + self.long_bytes:
            return 0
        return SPARE if self.spare_bytes < self.spare_bytes_max else NAME_ON_DISK

    cdef inline void account(self, const Element* element, int sign) noexcept:
        cdef Py_ssize_t size = <Py_ssize_t>element.value_length or <Py_ssize_t>element.name_length - NAME_KEPT
        self.size += sign * element_bytes(element)
        if element.flags & ON_DISK:
            self.disk_bytes += sign * size
        elif element.flags & SPARE:
            self.spare_bytes += sign * size

    cdef tuple stored(self, const Element* element):
        """The name and the version set of an element on disk."""
        cdef uint64_t low = swap_bytes64(element.low)
        cdef tuple found = self.read((<const char*>&low)[:8])
        if found is None or len(found[0]) != PyBytes_GET_SIZE(self.key) + 1 + element.name_length:
            self.fail()
        return found

    cdef int fail(self) except -1:
        self.is_outdated = True
        raise Misrouted("the collection changed while it was being read; nothing was done")

    cdef inline bytes name(self, const Element* element):
        if element.flags & NAME_ON_DISK:
            return self.stored(element)[0][PyBytes_GET_SIZE(self.key) + 1:]
        return name_of(element)[:element.name_length]

    cdef bytes value_on_disk(self, const Element* element):
        cdef bytes stored = self.stored(element)[1]
        cdef Set source
        cdef Shown shown
        if (
            stored is None
            or open_checked(<const uint8_t*>PyBytes_AS_STRING(stored), PyBytes_GET_SIZE(stored), &source) != FAULT_NONE
            or not look_at(&source, element.low, self.cleared_at, self.expired_at_ms, &shown)
            or shown.print != element.print
            or shown.view.value == NULL
            or payload_bytes(shown.view.value) != element.value_length
        ):
            self.fail()
        return (
            <const char*>source.bodies + shown.view.body_start + metadata_bytes(shown.view.value)
        )[:element.value_length]

    cdef int check_read(self, Element** elements, Py_ssize_t count, int part) except -1:
        """Refuse an oversized read before allocating, and pass the elements on disk to `read.expect`."""
        cdef Py_ssize_t i, size = 0
        cdef uint64_t low
        for i in range(count if self.disk_bytes > self.read_bytes_max else 0):
            # NAME_ON_DISK and VALUE_ON_DISK equal NAMES and VALUES, so `part` works as a mask of flags.
            if elements[i].flags & part:
                size += elements[i].value_length or elements[i].name_length
                self.check_size(size)
        if self.disk_bytes and hasattr(self.read, "expect"):
            lows = []
            for i in range(count):
                if elements[i].flags & part:
                    low = swap_bytes64(elements[i].low)
                    lows.append((<const char*>&low)[:8])
            if lows:
                self.read.expect(lows)
        return 0

    cdef int check_size(self, Py_ssize_t size) except -1:
        if size > self.read_bytes_max:
            raise LimitReached(
                f"this command would read more than {self.read_bytes_max} bytes of a collection at once; "
                "request a range, or scan it"
            )
        return 0

    cdef list load_from_disk(self, Element** elements, Py_ssize_t count, int part):
        """Replace the elements whose `part` is on disk by complete copies, valid while the result lives."""
        cdef list copies = []
        cdef Py_ssize_t i
        cdef Element* copy
        self.check_read(elements, count, part)
        for i in range(count):
            if elements[i].flags & part:
                copies.append(bytearray((<const char*>elements[i])[:sizeof(Element)]) + self.name(elements[i]))
                if elements[i].flags & VALUE_ON_DISK:
                    copies[len(copies) - 1] += self.value_on_disk(elements[i])
                copy = <Element*><char*>copies[len(copies) - 1]
                copy.flags = 0
                elements[i] = copy
        return copies

    # Lookups.

    cdef inline void locate(self, const Element* element, Py_ssize_t* block, Py_ssize_t* index) noexcept:
        # The engine removes a record before this index does, so a name may no longer be on disk. The element
        # is then found by a linear walk.
        cdef bint was_outdated = self.is_outdated
        self.is_outdated = find_in_order(&self.order, element, block, index) > WALK_MAX or was_outdated

    cdef inline void unrank(self, const Element* element) noexcept:
        cdef Py_ssize_t block, index
        self.locate(element, &block, &index)
        remove_at(&self.order, block, index)

    cdef inline Element** find(self, uint64_t low) noexcept:
        """The link in a bucket's chain that points to the element, or at which to insert it."""
        cdef Py_ssize_t bucket = <Py_ssize_t>(low >> (64 - self.bits))
        cdef Element** link = self.buckets + bucket
        if bucket < self.split:
            link = self.halves + (low >> (63 - self.bits))
        while link[0] != NULL and link[0].low < low:
            link = &link[0].next
        return link

    cdef inline Element* half(self, Py_ssize_t number) noexcept:
        """The chain of one half of bucket `number // 2`. An unsplit bucket has all elements in its first half."""
        if number >> 1 < self.split:
            return self.halves[number]
        return NULL if number & 1 else self.buckets[number >> 1]

    cdef Element* find_name(self, name) except? NULL:
        """The element of a name, NULL for none."""
        cdef Py_buffer view
        cdef uint8_t stack[STACK_NAME]
        cdef uint8_t digest[16]
        cdef uint8_t* whole = stack
        cdef Py_ssize_t start = PyBytes_GET_SIZE(self.key) + 1, length
        cdef Element* found
        acquire(name, &view, 0, "name")
        try:
            length = start + view.len
            if length > STACK_NAME:
                whole = <uint8_t*>malloc(length)
                if whole == NULL:
                    raise MemoryError
            memcpy(whole, PyBytes_AS_STRING(self.key), start - 1)
            whole[start - 1] = <uint8_t>self.kind
            memcpy(whole + start, view.buf, view.len)
            hash_into(self.hasher, whole, length, digest)
            found = self.find(swap_bytes64(load64(digest)))[0]
            if found != NULL and found.low == swap_bytes64(load64(digest)) and found.name_length == view.len and memcmp(
                name_of(found), view.buf, name_bytes(found)
            ) == 0:
                return found
            return NULL
        finally:
            if whole != stack:
                free(whole)
            PyBuffer_Release(&view)

    cdef int grow(self) except -1:
        """Do one step of an incremental rehash, which starts when there are more elements than buckets.

        Splitting a million buckets at once would take 0.1 s.
        """
        cdef Py_ssize_t size = <Py_ssize_t>1 << self.bits, stop
        cdef Element* element
        if self.halves == NULL:
            if self.count <= size:
                return 0
            self.halves = <Element**>calloc(2 * size, sizeof(Element*))
            if self.halves == NULL:
                raise MemoryError
            self.size += 2 * size * <Py_ssize_t>sizeof(Element*)
        stop = min(size, self.split + SPLITS)
        while self.split < stop:
            # A chain is sorted, so one cut splits it.
            element = self.buckets[self.split]
            self.halves[2 * self.split] = element
            if element != NULL and element.low >> (63 - self.bits) & 1:
                self.halves[2 * self.split] = NULL
                self.halves[2 * self.split + 1] = element
            else:
                while (
                    element != NULL and element.next != NULL and not element.next.low >> (63 - self.bits) & 1
                ):
                    element = element.next
                if element != NULL:
                    self.halves[2 * self.split + 1] = element.next
                    element.next = NULL
            self.split += 1
        if self.split == size:
            free(self.buckets)
            self.size -= size * <Py_ssize_t>sizeof(Element*)
            self.buckets = self.halves
            self.halves = NULL
            self.split = 0
            self.bits += 1
        return 0

    cdef int clear(self) except -1:
        """Empty the index without freeing the elements in `all`."""
        cdef Element** buckets = <Element**>calloc(1 << BITS_MIN, sizeof(Element*))
        if buckets == NULL:
            raise MemoryError
        self.size -= (
            (<Py_ssize_t>1 << self.bits) - (<Py_ssize_t>1 << BITS_MIN)
            + (<Py_ssize_t>2 << self.bits) * (self.halves != NULL)
        ) * <Py_ssize_t>sizeof(Element*)
        free(self.buckets)
        free(self.halves)
        self.buckets, self.halves = buckets, NULL
        self.bits, self.split = BITS_MIN, 0
        clear_order(&self.order)
        self.count = 0
        self.fingerprint = 0
        return 0

    cdef int reinsert(self, Element* element) except -1:
        """Insert an existing element into the hash table, `all` and the order, after `clear`."""
        cdef Element** link = self.find(element.low)
        if self.has_order or element.score:
            insert_ordered(&self.order, element)
        element.next = link[0]
        link[0] = element
        element.slot = <uint32_t>self.count
        self.all[self.count] = element
        self.count += 1
        self.fingerprint ^= element.print
        return self.grow()

    # Changes.

    cdef inline bint is_own_element(self, const uint8_t* name, Py_ssize_t length) noexcept:
        cdef Py_ssize_t own = PyBytes_GET_SIZE(self.key)
        return length > own and name[own] == self.kind and memcmp(name, PyBytes_AS_STRING(self.key), own) == 0

    cdef int take(
        self, uint64_t low, const char* name, Py_ssize_t name_length, const Set* source, bint is_stored
    ) except -1:
        """Update an element from its version set. `name` does not include the key's name."""
        cdef Shown shown
        cdef Element** link = self.find(low)
        cdef Element* element = link[0]
        cdef double score = 0
        cdef const char* value = NULL
        cdef Py_ssize_t length = 0
        cdef object whole
        cdef uint8_t flags = 0
        if element != NULL and element.low != low:
            element = NULL
        if self.is_marked:
            if self.notes == NULL:
                self.notes = <uint64_t*>malloc(NOTES * sizeof(uint64_t))
                if self.notes == NULL:
                    raise MemoryError
                self.size += NOTES * <Py_ssize_t>sizeof(uint64_t)
            self.notes[self.changes % NOTES] = low
        self.changes += 1
        if source.value_count > 1 and has_times(source):
            self.must_reload_to_clear = True
        if not look_at(source, low, self.cleared_at, self.expired_at_ms, &shown):
            if element != NULL:
                self.drop(link)
            return 0
        if shown.view.value != NULL:
            value = <const char*>source.bodies + shown.view.body_start + metadata_bytes(shown.view.value)
            length = payload_bytes(shown.view.value)
        if shown.view.counts:
            whole = self.add_up(
                self.kind, None if value == NULL else value[:length],
                number_of(shown.view.total),
            )
            value, length = PyBytes_AS_STRING(whole), PyBytes_GET_SIZE(whole)
        if self.has_scores:
            if length == 8:
                memcpy(&score, value, 8)
            length = 0
            if isnan(score):
                # A score that is not a number cannot be ranked.
                score = 0
        elif self.has_expiries and shown.view.expires >= 0:
            score = min(shown.view.expires, <int64_t>1 << EXPIRY_BITS)
        if is_stored and self.read is not None and not (shown.view.counts and not self.has_scores):
            flags = self.flags_for(name_length, length)
        if element == NULL or element.value_length != length or element.flags != flags:
            self.replace(
                link, element, low, name, name_length, score if element == NULL else element.score, length,
                flags
            )
            element = self.find(low)[0]
        else:
            self.fingerprint ^= element.print
        if element.score != score:
            if self.has_order or element.score:
                self.unrank(element)
            element.score = score
            if self.has_order or score:
                insert_ordered(&self.order, element)
        else:
            element.score = score  # 0 and -0 have the same rank, but are different values.
        element.print = shown.print
        element.newest = shown.newest
        element.oldest = shown.oldest
        self.fingerprint ^= shown.print
        if flags & VALUE_ON_DISK:
            element.checksum = checksum_of(value, length)
        elif length:
            memcpy(<char*>value_of(element), value, length)
        return 0

    cdef int replace(
        self, Element** link, Element* old, uint64_t low, const char* name, Py_ssize_t name_length, double score,
        Py_ssize_t value_length, uint8_t flags
    ) except -1:
        """Allocate an element, and replace the old one if there is one. The caller fills in the value."""
        cdef Py_ssize_t kept = NAME_KEPT if flags & NAME_ON_DISK else name_length, capacity, block, index
        cdef Element** all
        cdef Element* element
        if old == NULL and self.count == self.capacity:
            capacity = self.capacity + (self.capacity >> 1) + 4
            all = <Element**>realloc(self.all, capacity * sizeof(Element*))
            if all == NULL:
                raise MemoryError
            self.size += (capacity - self.capacity) * <Py_ssize_t>sizeof(Element*)
            self.all = all
            self.capacity = capacity
        element = <Element*>malloc(sizeof(Element) + kept + (0 if flags & ON_DISK else value_length))
        if element == NULL:
            raise MemoryError
        element.low = low
        element.score = score
        element.name_length = <uint32_t>name_length
        element.value_length = <uint32_t>value_length
        element.flags = flags
        memcpy(<char*>name_of(element), name, kept)
        if (self.has_order or score) and old != NULL:
            # Only the value changes.
            self.locate(old, &block, &index)
            self.order.blocks[block][index].element = element
        elif self.has_order or score:
            try:
                insert_ordered(&self.order, element)
            except MemoryError:
                free(element)
                raise
        element.next = link[0]
        self.account(element, 1)
        if old == NULL:
            element.slot = <uint32_t>self.count
            self.count += 1
            self.is_sorted = False
        else:
            element.next = old.next
            element.slot = old.slot
            self.fingerprint ^= old.print
            self.account(old, -1)
            free(old)
        self.all[element.slot] = element
        link[0] = element
        return self.grow()

    cdef int drop(self, Element** link) except -1:
        """Remove an element. The last element of `all` moves into its slot."""
        cdef Element* element = link[0]
        cdef Py_ssize_t i, count
        link[0] = element.next
        self.count -= 1
        self.is_sorted = False
        self.all[element.slot] = self.all[self.count]
        self.all[element.slot].slot = element.slot
        self.fingerprint ^= element.print
        self.account(element, -1)
        if self.has_order or element.score:
            self.unrank(element)
        free(element)
        if self.halves == NULL and self.bits > BITS_MIN and self.count < <Py_ssize_t>1 << self.bits >> SPARSE_BITS:
            count = self.count
            self.clear()
            for i in range(count):
                self.reinsert(self.all[i])
        return 0

    cpdef put(self, digest, name, stored):
        cdef Py_buffer digest_view, name_view, stored_view
        cdef Py_ssize_t own = PyBytes_GET_SIZE(self.key) + 1
        cdef Set source
        acquire(digest, &digest_view, 16, "digest")
        try:
            acquire(name, &name_view, 0, "name")
            try:
                if not self.is_own_element(<const uint8_t*>name_view.buf, name_view.len):
                    return False
                acquire(stored, &stored_view, 0, "stored")
                try:
                    if open_checked(<const uint8_t*>stored_view.buf, stored_view.len, &source) != FAULT_NONE:
                        raise CorruptRecord("the record of an element is not a valid version set")
                    self.take(
                        swap_bytes64(load64(<const uint8_t*>digest_view.buf + 8)),
                        <const char*>name_view.buf + own, name_view.len - own, &source, False,
                    )
                    return True
                finally:
                    PyBuffer_Release(&stored_view)
            finally:
                PyBuffer_Release(&name_view)
        finally:
            PyBuffer_Release(&digest_view)

    def load(self, Py_ssize_t count, digests, names, name_lengths, values, value_lengths):
        cdef Py_buffer views[5]
        cdef Py_ssize_t i, taken = 0, own = PyBytes_GET_SIZE(self.key) + 1, name_end = 0, value_end = 0
        cdef const uint8_t* name
        cdef const uint8_t* value
        cdef uint32_t name_length, value_length
        cdef Set source
        if count < 0:
            raise ValueError("count must not be negative")
        try:
            for what, need in (
                (digests, 16 * count), (name_lengths, 4 * count), (value_lengths, 4 * count), (names, 0), (values, 0)
            ):
                acquire(what, &views[taken], need, "a column")
                taken += 1
            name, value = <const uint8_t*>views[3].buf, <const uint8_t*>views[4].buf
            for i in range(count):
                memcpy(&name_length, <const uint8_t*>views[1].buf + 4 * i, 4)
                memcpy(&value_length, <const uint8_t*>views[2].buf + 4 * i, 4)
                name_end += name_length
                value_end += value_length
                if name_end > views[3].len or value_end > views[4].len:
                    raise ValueError("declared lengths exceed the names or values buffer")
                if self.is_own_element(name, name_length):
                    if open_checked(value, value_length, &source) != FAULT_NONE:
                        raise CorruptRecord("the record of an element is not a valid version set")
                    self.take(
                        swap_bytes64(load64(<const uint8_t*>views[0].buf + 16 * i + 8)),
                        <const char*>name + own, name_length - own, &source, True,
                    )
                name += name_length
                value += value_length
        finally:
            while taken:
                taken -= 1
                PyBuffer_Release(&views[taken])

    cpdef uint64_t mark(self) except? 0:
        if not self.is_marked:
            self.is_marked = True
            self.history_start = self.changes
        return self.changes

    def since(self, uint64_t mark):
        cdef uint64_t low
        cdef set found = set()
        if not self.is_marked or not max(
            self.history_start, self.changes - min(<uint64_t>NOTES, self.changes)
        ) <= mark <= self.changes:
            return None
        while mark < self.changes:
            low = swap_bytes64(self.notes[mark % NOTES])
            found.add(PyBytes_FromStringAndSize(<const char*>&low, 8))
            mark += 1
        return sorted(found)

    cpdef remove(self, digest):
        cdef Py_buffer view
        cdef Element** link
        cdef uint64_t low
        acquire(digest, &view, 16, "digest")
        low = swap_bytes64(load64(<const uint8_t*>view.buf + 8))
        PyBuffer_Release(&view)
        link = self.find(low)
        if link[0] == NULL or link[0].low != low:
            return False
        self.drop(link)
        return True

    cpdef advance_cleared_at(self, uint64_t cleared_at):
        cdef Py_ssize_t i, count = self.count, gone = 0
        cdef Element* element
        if self.must_reload_to_clear and cleared_at > self.cleared_at:
            return False
        for i in range(count):
            if self.all[i].oldest <= cleared_at < self.all[i].newest:
                return False
            gone += self.all[i].newest <= cleared_at
        self.cleared_at = max(self.cleared_at, cleared_at)
        if gone * 2 > count:
            # Few elements survive the clear (none after DEL), so empty the index and reinsert those.
            self.clear()
            for i in range(count):
                element = self.all[i]
                if element.newest > cleared_at:
                    self.reinsert(element)
                else:
                    self.account(element, -1)
                    free(element)
            return True
        i = count if gone else 0
        # The loop runs backwards, because a removal moves the last element into the free slot.
        while i:
            i -= 1
            if self.all[i].newest <= cleared_at:
                self.drop(self.find(self.all[i].low))
        return True

    def clearance(self, Py_ssize_t first, Py_ssize_t stop, uint64_t latest):
        cdef Element** ranked = NULL
        cdef Element* element
        cdef Py_ssize_t i, every = 0, count = self.count, gone = 0
        cdef int passes = 0
        cdef uint64_t cleared_at = latest, below, highest = self.cleared_at
        self.check_sorted()
        first = max(<Py_ssize_t>0, first)
        stop = max(first, min(stop, count))
        ranked = self.ranked(&every, &count)
        try:
            for i in range(count):
                if not first <= i < stop:
                    cleared_at = min(cleared_at, ranked[i].oldest - 1)
            below = ~cleared_at
            # A clear between an element's oldest and newest timestamp would hide only a part of it.
            while below != cleared_at and passes < PASSES_MAX:
                below = cleared_at
                passes += 1
                for i in range(first, stop):
                    element = ranked[i]
                    if element.oldest <= below < element.newest:
                        cleared_at = min(cleared_at, element.oldest - 1)
            if below != cleared_at:
                return self.cleared_at, 0
            for i in range(first, stop):
                if ranked[i].newest <= cleared_at:
                    gone += 1
                    highest = max(highest, ranked[i].newest)
        finally:
            free(ranked)
        return highest, gone

    def above(self, uint64_t cleared_at, bint in_memory=False):
        cdef CollectionIndex made = CollectionIndex(
            self.key, self.kind, max(self.cleared_at, cleared_at), self.add_up, self.hasher
        )
        cdef Element* element
        cdef Element* copy
        cdef Py_ssize_t i
        if in_memory:
            self.check_read(self.all, self.count, ON_DISK)
        made.use_disk(self.read, self.long_bytes, self.spare_bytes_max, self.read_bytes_max)
        for i in range(self.count):
            element = self.all[i]
            if element.newest > cleared_at:
                _copies = self.load_from_disk(
                    &element, 1, ON_DISK
                ) if in_memory and element.flags & ON_DISK else None
                made.replace(
                    made.find(element.low), NULL, element.low, name_of(element), element.name_length,
                    element.score, element.value_length, element.flags
                )
                copy = made.all[made.count - 1]
                copy.print, copy.newest, copy.oldest = element.print, element.newest, element.oldest
                if element.flags & ON_DISK:
                    copy.checksum = element.checksum
                else:
                    memcpy(<char*>value_of(copy), value_of(element), element.value_length)
                made.fingerprint ^= element.print
        made.is_whole, made.expired_at_ms = self.is_whole, self.expired_at_ms
        made.must_reload_to_clear = self.must_reload_to_clear
        return made

    def fingerprints(self, int bits):
        cdef bytearray found
        cdef uint64_t* parts
        cdef Py_ssize_t i
        if not 0 <= bits <= PARTS_MAX:
            raise ValueError(f"bits must be 0 to {PARTS_MAX}, not {bits}")
        found = bytearray(8 << bits)
        parts = <uint64_t*><char*>found
        for i in range(self.count):
            # This takes two shifts, because one of 64 bits is undefined.
            parts[self.all[i].low >> 1 >> (63 - bits)] ^= self.all[i].print
        return found

    def prints(self, int bits, Py_ssize_t part):
        cdef Element* element
        cdef uint64_t low
        cdef list found = []
        cdef Py_ssize_t i, stop
        if not 0 <= bits <= PARTS_MAX or not 0 <= part < <Py_ssize_t>1 << bits:
            raise ValueError(f"part {part} is out of range for 2**{bits} parts")
        # There are 2**(bits + 1) halves of buckets.
        i = part << (self.bits + 1 - bits) if self.bits + 1 >= bits else part >> (bits - self.bits - 1)
        stop = (part + 1) << (self.bits + 1 - bits) if self.bits + 1 >= bits else i + 1
        # An unsplit bucket has all elements in its first half.
        for i in range(i & ~<Py_ssize_t>1, stop):
            element = self.half(i)
            while element != NULL:
                if <Py_ssize_t>(element.low >> 1 >> (63 - bits)) == part:
                    low = swap_bytes64(element.low)
                    found.append((PyBytes_FromStringAndSize(<const char*>&low, 8), element.print))
                element = element.next
        return found

    # Fields that expire.

    cpdef int64_t next_expiry(self) noexcept:
        return <int64_t>self.order.blocks[0].score if self.has_expiries and self.order.count else -1

    cpdef Py_ssize_t count_expired(self, int64_t now_ms) noexcept:
        return rank_of_score(&self.order, now_ms, True) if 0 <= self.next_expiry() <= now_ms else 0

    def expired(self, int64_t now_ms, Py_ssize_t most):
        cdef Element* element
        cdef Py_ssize_t rank
        cdef uint64_t low
        cdef list found = []
        for rank in range(min(most, self.count_expired(now_ms))):
            copy_ranks(&self.order, rank, 1, &element)
            low = swap_bytes64(element.low)
            found.append((PyBytes_FromStringAndSize(<const char*>&low, 8), self.name(element)))
        return found

    cpdef expire(self, int64_t now_ms):
        while 0 <= self.next_expiry() <= now_ms:
            self.expired_at_ms = self.next_expiry()
            self.drop(self.find(self.order.blocks[0].element.low))

    def expiry(self, name):
        cdef const Element* element = self.find_name(name) if self.next_expiry() >= 0 else NULL
        return <int64_t>element.score if element != NULL and element.score else -1

    # Reads of any kind of collection.

    cdef int sort_small(self) except -1:
        """Sort `all` by name if this is a small hash or set. It stays sorted until an element comes or goes."""
        cdef Element* found[SMALL]
        cdef Py_ssize_t i
        if self.is_sorted or self.has_order or not 0 < self.count <= SMALL:
            return 0
        memcpy(found, self.all, self.count * sizeof(Element*))
        _copies = self.load_from_disk(found, self.count, NAME_ON_DISK) if self.disk_bytes else None
        sort_names(found, self.count, self.kind == SET)
        for i in range(self.count):
            # A copy has the slot of its original.
            found[i] = self.all[found[i].slot]
            found[i].slot = <uint32_t>i
        memcpy(self.all, found, self.count * sizeof(Element*))
        self.is_sorted = True
        return 0

    cdef bytes value(self, const Element* element):
        if element.flags & VALUE_ON_DISK:
            return self.value_on_disk(element)
        return text_of_score(element.score) if self.has_scores else value_of(element)[:element.value_length]

    def __contains__(self, name):
        return self.find_name(name) != NULL

    cpdef bytes get(self, name):
        cdef const Element* element = self.find_name(name)
        return None if element == NULL else self.value(element)

    cpdef list names(self):
        cdef Py_ssize_t i
        self.sort_small()
        self.check_read(self.all, self.count, NAME_ON_DISK)
        return [self.name(self.all[i]) for i in range(self.count)]

    cpdef list values(self):
        cdef Py_ssize_t i
        self.sort_small()
        self.check_read(self.all, self.count, VALUE_ON_DISK)
        return [self.value(self.all[i]) for i in range(self.count)]

    def items(self):
        cdef Py_ssize_t i
        self.sort_small()
        self.check_read(self.all, self.count, ON_DISK)
        return [(self.name(self.all[i]), self.value(self.all[i])) for i in range(self.count)]

    def page(self, cursor, Py_ssize_t count):
        cdef uint64_t first, position = 0
        cdef Py_ssize_t i, size = 0
        cdef Element* element
        cdef list found = []
        if count < 1:
            raise ValueError("count must be at least 1")
        if cursor < 0 or cursor >> POSITION:
            return 0, found
        if cursor == 0 and self.count <= min(count, SMALL) and self.disk_bytes <= self.read_bytes_max:
            return 0, self.entries(0, self.count) if self.has_order else self.items()
        first = <uint64_t>cursor << (64 - POSITION)
        for i in range(<Py_ssize_t>(first >> (64 - self.bits)) << 1, <Py_ssize_t>2 << self.bits):
            element = self.half(i)
            while element != NULL:
                if element.low >= first:
                    if (
                        len(found) >= count or size > self.read_bytes_max
                    ) and element.low >> (64 - POSITION) != position:
                        return element.low >> (64 - POSITION), found
                    position = element.low >> (64 - POSITION)
                    found.append((self.name(element), self.value(element)))
                    if element.flags & ON_DISK:
                        size += element.name_length + element.value_length
                element = element.next
        return 0, found

    cpdef list random(self, Py_ssize_t count, uint64_t seed, bint repeats=False):
        cdef Py_ssize_t i, chosen, first, size = 0
        cdef uint64_t state = seed
        cdef list found = []
        cdef set taken = set() if count > 1 else None
        if count < 0:
            raise ValueError("count must not be negative")
        if self.count == 0 or (count >= self.count and not repeats):
            return self.names()
        first = 0 if repeats else self.count - count
        for i in range(first, first + count):
            state = step(state)
            if repeats:
                chosen = <Py_ssize_t>(mix(state) % <uint64_t>self.count)
            else:
                # Floyd's sampling algorithm: each set of `count` slots is equally likely.
                chosen = <Py_ssize_t>(mix(state) % <uint64_t>(i + 1))
                if count > 1:
                    chosen = i if chosen in taken else chosen
                    taken.add(chosen)
            if self.all[chosen].flags & NAME_ON_DISK:
                size += self.all[chosen].name_length
                self.check_size(size)
            found.append(self.name(self.all[chosen]))
        return found

    cpdef bytes encode(self, int part, int protocol):
        cdef unsigned char marker = c'*'
        cdef Py_ssize_t i, count = 0
        cdef Element** found
        cdef Element* element
        if self.has_order or not NAMES <= part <= BOTH or not 2 <= protocol <= 3:
            raise ValueError("unknown reply format")
        if protocol == 3 and part == BOTH:
            marker = c'%'
        elif protocol == 3 and self.kind == SET:
            marker = c'~'
        self.sort_small()
        found = <Element**>malloc((self.count + 1) * sizeof(Element*))
        if found == NULL:
            raise MemoryError
        if self.is_sorted:
            count = self.count
            memcpy(found, self.all, count * sizeof(Element*))
        else:
            for i in range(<Py_ssize_t>2 << self.bits):
                element = self.half(i)
                while element != NULL:
                    found[count] = element
                    count += 1
                    element = element.next
        try:
            _copies = self.load_from_disk(found, count, part) if self.disk_bytes else None
            return reply_of(found, count, part, marker)
        finally:
            free(found)

    # Order.

    cdef int check_sorted(self) except -1:
        if not self.has_order:
            raise ValueError("this collection type is not ordered")
        return 0

    cpdef score(self, name):
        cdef const Element* element
        self.check_sorted()
        element = self.find_name(name)
        return None if element == NULL else element.score

    cpdef rank(self, name):
        cdef const Element* element
        cdef Py_ssize_t block, index
        self.check_sorted()
        element = self.find_name(name)
        if element == NULL:
            return None
        self.locate(element, &block, &index)
        return rank_at(&self.order, block, index)

    cpdef tuple by_score(self, double low, double high, bint low_open=False, bint high_open=False):
        cdef Py_ssize_t first, stop
        self.check_sorted()
        if isnan(low) or isnan(high):
            raise ValueError("score bound is not a number (NaN)")
        first = rank_of_score(&self.order, low, low_open)
        stop = rank_of_score(&self.order, high, not high_open)
        return first, max(first, stop)

    cdef Py_ssize_t rank_of_name(self, name, bint behind) except -1:
        """The number of names below `name`, or with `behind` up to and including it. All scores must be equal."""
        cdef Py_buffer view
        cdef Py_ssize_t block, index, rank
        cdef const Element* element
        if self.count == 0:
            return 0
        acquire(name, &view, 0, "name")
        lower_bound(
            &self.order, self.order.blocks[0].score, <const char*>view.buf, view.len, NULL, &block, &index
        )
        rank = rank_at(&self.order, block, index)
        if behind and index < self.order.counts[block]:
            element = self.order.blocks[block][index].element
            rank += compare_with(&self.order, element, <const char*>view.buf, view.len, NULL) == 0
        PyBuffer_Release(&view)
        if self.is_outdated:
            self.fail()
        return rank

    cdef tuple run_of_names(self, const Limit* start_bound, const Limit* stop_bound, bint reverse):
        """Implement `by_name` when scores differ, so that names are unsorted. `start_bound` is met first."""
        cdef Py_ssize_t first = 0, stop = self.count, middle, count = self.count
        cdef Element** found = self.ranked(&first, &stop)
        cdef Py_ssize_t last = count - 1
        if not (
            is_within(&self.order, found[0 if reverse else last], start_bound)
            and is_within(&self.order, found[last if reverse else 0], stop_bound)
        ):
            free(found)
            return 0, 0
        stop = count
        if count <= WALKED_MAX:
            while first < count and not is_within(&self.order, found[last - first if reverse else first], start_bound):
                first += 1
        else:
            while first < stop:
                middle = (first + stop) >> 1
                if is_within(&self.order, found[last - middle if reverse else middle], start_bound):
                    stop = middle
                else:
                    first = middle + 1
        stop = first
        while stop < count and is_within(&self.order, found[last - stop if reverse else stop], stop_bound):
            stop += 1
        free(found)
        return (count - stop, count - first) if reverse else (first, stop)

    cpdef tuple by_name(self, low, high, bint low_open=False, bint high_open=False, bint reverse=False):
        cdef Py_ssize_t first, stop
        cdef Limit least, most
        cdef bytes low_name, high_name
        self.check_sorted()
        if self.count and self.order.blocks[0].score != self.order.tops[self.order.count - 1]:
            low_name, high_name = bytes(low or b""), bytes(high or b"")
            least = Limit(PyBytes_AS_STRING(low_name), PyBytes_GET_SIZE(low_name), 1, low_open, low is None)
            most = Limit(PyBytes_AS_STRING(high_name), PyBytes_GET_SIZE(high_name), -1, high_open, high is None)
            return self.run_of_names(&most, &least, True) if reverse else self.run_of_names(&least, &most, False)
        first = 0 if low is None else self.rank_of_name(low, low_open)
        stop = self.count if high is None else self.rank_of_name(high, not high_open)
        return first, max(first, stop)

    cdef Element** ranked(self, Py_ssize_t* first, Py_ssize_t* stop) except? NULL:
        """Clamp `first` and `stop`, and return a malloc'd array of the elements of these ranks, or NULL."""
        cdef Element** found
        self.check_sorted()
        first[0] = max(<Py_ssize_t>0, first[0])
        stop[0] = max(first[0], min(stop[0], self.count))
        if first[0] == stop[0]:
            return NULL
        found = <Element**>malloc((stop[0] - first[0]) * sizeof(Element*))
        if found == NULL:
            raise MemoryError
        copy_ranks(&self.order, first[0], stop[0] - first[0], found)
        return found

    cpdef list range(self, Py_ssize_t first, Py_ssize_t stop, bint reverse=False):
        cdef Element** found = self.ranked(&first, &stop)
        cdef Py_ssize_t i
        cdef list items
        try:
            self.check_read(found, stop - first, NAME_ON_DISK)
            items = [(self.name(found[i]), found[i].score) for i in range(stop - first)]
        finally:
            free(found)
        if reverse:
            items.reverse()
        return items

    cpdef list entries(self, Py_ssize_t first, Py_ssize_t stop):
        cdef Element** found = self.ranked(&first, &stop)
        cdef Py_ssize_t i
        try:
            self.check_read(found, stop - first, ON_DISK)
            return [(self.name(found[i]), self.value(found[i])) for i in range(stop - first)]
        finally:
            free(found)

    cpdef bytes name_at(self, Py_ssize_t rank):
        cdef Element* element
        self.check_sorted()
        if not 0 <= rank < self.count:
            raise IndexError(f"rank {rank} is out of range")
        copy_ranks(&self.order, rank, 1, &element)
        return self.name(element)

    def ranks_of(self, bytes value not None, Py_ssize_t most, Py_ssize_t looked_max, bint reverse=False):
        cdef Py_ssize_t i, block, index, count = min(looked_max, self.count)
        cdef const Element* element
        cdef list found = []
        cdef uint16_t checksum = (
            checksum_of(PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value)) if self.disk_bytes else 0
        )
        if self.kind < LIST:
            raise ValueError("operation requires a list or stream")
        block = self.order.count if reverse else 0
        index = 0 if reverse else -1
        for i in range(count):
            if len(found) >= most:
                break
            index += -1 if reverse else 1
            if index < 0:
                block -= 1
                index = self.order.counts[block] - 1
            elif index == self.order.counts[block]:
                block += 1
                index = 0
            element = self.order.blocks[block][index].element
            if element.value_length == PyBytes_GET_SIZE(value) and (
                element.checksum == checksum and self.value_on_disk(element) == value
                if element.flags & VALUE_ON_DISK
                else memcmp(value_of(element), PyBytes_AS_STRING(value), element.value_length) == 0
            ):
                found.append(self.count - 1 - i if reverse else i)
        return found

    cpdef bytes encode_range(self, Py_ssize_t first, Py_ssize_t stop, bint reverse, bint scores, int protocol):
        cdef Element** found
        if not 2 <= protocol <= 3:
            raise ValueError(f"unsupported RESP version {protocol}")
        if not self.has_scores and (reverse or scores):
            raise ValueError("unknown reply format")
        found = self.ranked(&first, &stop)
        try:
            _copies = self.load_from_disk(found, stop - first, ON_DISK) if self.disk_bytes else None
            if not self.has_scores:
                return reply_of(found, stop - first, VALUES, c'*')
            return ranking_reply(found, stop - first, reverse, scores, protocol)
        finally:
            free(found)


# ---- The collections of a node -------------------------------------------------------------------------------------

cdef inline void prefetch_bytes(const void* start, size_t length) noexcept:
    cdef size_t line = <size_t>start & ~<size_t>63
    while line < <size_t>start + length:
        prefetch_line(<const void*>line)
        line += 64


cdef inline void prefetch_tables(CollectionIndex members) noexcept:
    prefetch_bytes(<PyObject*>members.holder, 80)
    prefetch_bytes(<PyObject*>members.key, 64)
    prefetch_bytes(members.buckets, 64)
    if members.count <= PREFETCHED_MAX:
        prefetch_bytes(members.all, members.count * sizeof(Element*))
    if members.order.count:
        prefetch_line(members.order.blocks)
        prefetch_line(members.order.counts)
        prefetch_line(members.order.tops)


cdef inline void prefetch_elements(CollectionIndex members) noexcept:
    cdef Py_ssize_t i
    if members.order.count == 1:
        prefetch_bytes(members.order.blocks[0], min(members.count, 3 * PREFETCHED_MAX) * sizeof(Item))
    for i in range(members.count if members.count <= PREFETCHED_MAX else 0):
        prefetch_bytes(members.all[i], sizeof(Element) + 32)


cdef void release(PyObject* members) noexcept:
    """Release a slot's reference, and break the cycle with the holder, which the GC cannot see."""
    if members != NULL:
        (<CollectionIndex>members).holder = None
        Py_XDECREF(members)


@cython.final
cdef class Index:
    def __cinit__(self):
        self.resize(SLOT_BITS_MIN)

    def __dealloc__(self):
        cdef Py_ssize_t i
        for i in range(<Py_ssize_t>1 << self.bits if self.slots != NULL else 0):
            release(self.slots[i].members)
        free(self.slots)

    def __len__(self):
        return self.count

    cdef Slot* find(self, uint64_t number) noexcept:
        """The slot that holds a collection, or the free slot in which to insert it."""
        cdef Py_ssize_t index = slot_of(number, self.factor, 64 - self.bits)
        while self.slots[index].members != NULL and self.slots[index].number != number:
            index = (index + 1) & ((<Py_ssize_t>1 << self.bits) - 1)
        return self.slots + index

    cdef int resize(self, int bits) except -1:
        cdef Slot* old = self.slots
        cdef Slot* table = <Slot*>calloc(<size_t>1 << bits, sizeof(Slot))
        cdef Py_ssize_t i, size = <Py_ssize_t>1 << self.bits if old != NULL else 0
        if table == NULL:
            raise MemoryError
        self.slots, self.bits, self.factor = table, bits, slot_factor(table, &size)
        for i in range(size):
            if old[i].members != NULL:
                self.find(old[i].number)[0] = old[i]
        free(old)
        return 0

    cdef uint64_t number(self, digest) except? 0:
        cdef Py_buffer view
        cdef uint64_t number
        acquire(digest, &view, 16, "digest")
        number = load64(<const uint8_t*>view.buf)
        PyBuffer_Release(&view)
        return number

    def add(self, digest, CollectionIndex members not None):
        cdef uint64_t number = self.number(digest)
        self.forget(number)
        if 2 * self.count >= <Py_ssize_t>1 << self.bits:
            self.resize(self.bits + 1)
        Py_INCREF(members)
        self.find(number)[0] = Slot(number, <PyObject*>members)
        self.count += 1

    cpdef CollectionIndex get(self, digest):
        cdef PyObject* found = self.find(self.number(digest)).members
        return None if found == NULL else <CollectionIndex>found

    cpdef prefetch(self, bytes digests):
        cdef Py_ssize_t first = 0, count = len(digests) // 16
        while first < count and self.count:
            self.prefetch_window(<const uint8_t*>PyBytes_AS_STRING(digests) + 16 * first, min(count - first, WINDOW))
            first += WINDOW

    cdef void prefetch_window(self, const uint8_t* digests, Py_ssize_t count) noexcept:
        """Prefetch in passes, one pointer level of all collections each, so that cache misses overlap."""
        cdef PyObject* found[WINDOW]
        cdef Py_ssize_t i, taken = 0
        for i in range(count):
            prefetch_line(self.slots + slot_of(load64(digests + 16 * i), self.factor, 64 - self.bits))
        for i in range(count):
            found[taken] = self.find(load64(digests + 16 * i)).members
            if found[taken] != NULL:
                prefetch_bytes(found[taken], sizeof(CollectionIndex))
                taken += 1
        for i in range(taken):
            prefetch_tables(<CollectionIndex>found[i])
        for i in range(taken):
            prefetch_elements(<CollectionIndex>found[i])

    def discard(self, digest):
        self.forget(self.number(digest))

    cdef int forget(self, uint64_t number) except -1:
        cdef Slot* slot = self.find(number)
        cdef PyObject* gone = slot.members
        cdef Py_ssize_t index = slot - self.slots, mask = (<Py_ssize_t>1 << self.bits) - 1
        cdef Slot moved
        if gone == NULL:
            return 0
        slot.members = NULL
        self.count -= 1
        # The new gap would cut the probe sequences of the following slots, so reinsert those.
        while self.slots[(index + 1) & mask].members != NULL:
            index = (index + 1) & mask
            moved = self.slots[index]
            self.slots[index].members = NULL
            self.find(moved.number)[0] = moved
        Py_XDECREF(gone)
        return 0

    cpdef update(self, Batch batch):
        require(batch, "batch")
        cdef const uint8_t* digest = <const uint8_t*><char*>batch.digests
        cdef const int64_t* offsets = <const int64_t*><char*>batch.set_offsets
        cdef const int64_t* starts = <const int64_t*><char*>batch.name_starts
        cdef const int64_t* lengths = <const int64_t*><char*>batch.name_lengths
        cdef const uint8_t* sets = <const uint8_t*><char*>batch.sets
        cdef const uint8_t* text
        cdef Py_ssize_t i, own
        cdef PyObject* found
        cdef CollectionIndex members
        cdef Set source
        if not self.count:
            return
        text = batch.text()
        for i in range(batch.count):
            if i + 8 < batch.count:
                prefetch_line(self.slots + slot_of(load64(digest + 16 * 8), self.factor, 64 - self.bits))
            if offsets[i + 1] > offsets[i]:
                found = self.find(load64(digest)).members
                if found != NULL:
                    members = <CollectionIndex>found
                    own = PyBytes_GET_SIZE(members.key)
                    if members.is_own_element(text + starts[i], lengths[i]):
                        open_trusted(sets + offsets[i], offsets[i + 1] - offsets[i], &source)
                        try:
                            members.take(
                                swap_bytes64(load64(digest + 8)),
                                <const char*>text + starts[i] + own + 1, lengths[i] - own - 1, &source, True,
                            )
                        except MemoryError:
                            # The write is stored already. The collection is loaded again at its next use.
                            self.forget(load64(digest))
                    elif lengths[i] == own and memcmp(text + starts[i], PyBytes_AS_STRING(members.key), own) == 0:
                        members.record = PyBytes_FromStringAndSize(
                            <const char*>sets + offsets[i], offsets[i + 1] - offsets[i]
                        )
            digest += 16
