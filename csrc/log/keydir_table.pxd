# The hash tables of the keydir: open addressing with linear probing, kept in digest order. These functions
# are inline, for keydir.pyx.
#
# A slot has 32 bytes. A key's *home* is its ideal slot: the bits of its digest after the partition bits,
# scaled to the table's capacity. Homes therefore rise with digests. Colliding keys are kept in order too, so
# the whole table is sorted by digest, and a scan is a linear pass. Three refinements handle digests that are
# not uniform:
#
# - A *crowd* is a group of keys that share the first half of their digest, as the elements of one collection
#   do. A large crowd gets a range of homes of its own, in which the second half of the digest
#   selects a key's home. Leading bits that all keys of the crowd share are skipped, because hints share some.
# - The other keys may be *skewed*: those of one hash tag, or those that are inserted or removed in digest
#   order. Such a table divides the digest range into equal *bins*, and gives each bin homes according to its
#   number of keys.
# - Small crowds push keys far from their homes. Such a table caches the probe *distance* of the last search
#   for every eight homes, and the next search starts there. A wrong distance only costs time.
#
# Invariants: all slots between a key's home and its actual slot are occupied. No key lies before its home. A
# probe run never wraps around, because a tail of extra slots follows the last home. The last slot of the
# allocation is always empty.

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memmove, memset


cdef extern from *:
    """
    #define byteswap64(x) __builtin_bswap64(x)
    #define prefetch(p) __builtin_prefetch(p)
    /* In C because the shift is meant to drop the leading bits, which the debug build would report as an overflow. */
    static inline uint64_t scaled(uint64_t high, unsigned dropped, uint64_t range) {
        return (uint64_t)(((unsigned __int128)(high << dropped) * range) >> 64);
    }
    static inline unsigned shared_bits(uint64_t left, uint64_t right) {
        return left == right ? 63u : (unsigned)__builtin_clzll(left ^ right);
    }
    static inline unsigned bit_length(uint32_t x) { return x ? 32u - (unsigned)__builtin_clz(x) : 0u; }
    """
    uint64_t byteswap64(uint64_t x) nogil
    void prefetch(const void* p) nogil
    uint64_t scaled(uint64_t high, unsigned dropped, uint64_t range) nogil
    unsigned shared_bits(uint64_t left, uint64_t right) nogil
    unsigned bit_length(uint32_t x) nogil

cdef enum:
    # A slot's own flags, the low four bits of `meta`.
    SLOT_DEAD = 1
    SLOT_UNREADABLE = 2
    SLOT_REMOVED = 4
    SLOT_UNSCANNED = 8
    GALLOP_AFTER = 24
    HOMES_BITS = 3      # eight homes share a cached distance
    DISTANCE_BITS = 2   # a cached distance is in units of four slots
    NOTED_ABOVE = 4     # distances are cached if their mean exceeds this; uniform keys have 2 after growth
    CAPACITY_MIN = 8
    CROWD_MIN = 64
    DISTANCE_MAX = 256  # the greatest mean distance of keys from their homes in a shrunk table
    BIN_BITS = 10
    BINS = 1024
    SKEW_MIN = 2048     # a table is skewed if keys overflow a bin by this many slots, and by a 64th of its keys

cdef struct Slot:
    uint64_t high       # digest, first half as a big-endian number
    uint64_t low
    uint64_t meta       # sequence number 48, length class 12, flags 4; zero means empty
    uint16_t segment
    uint16_t space      # index into the spaces
    uint32_t offset

cdef struct Crowd:
    uint64_t high
    uint64_t low        # of its first key
    uint32_t before     # the number of homes of the crowds before it
    uint32_t homes
    uint32_t shared     # leading bits of `low` that all its keys shared at the last rebuild

cdef struct Crowds:     # the sorted crowds follow this struct, and then the bins
    uint32_t count
    uint32_t homes
    uint32_t* bins      # the first home of each bin, and the end of the last; NULL: the table is not skewed

cdef struct Table:
    Slot* slots
    Crowds* crowds      # NULL: none
    uint8_t* distances  # stored after the slots; NULL if distances are not cached
    uint32_t capacity   # homes are 0 .. capacity - 1
    uint32_t allocated  # capacity and tail
    uint32_t used
    uint16_t bits       # leading bits of the digest that all keys of the table share
    uint16_t front      # the bin of the last key whose insertion caused a rebuild
    uint32_t pushed     # slots shifted by insertions since the last rebuild, in units of 16
    uint32_t uneven     # `used` when the keys were last too uneven to shrink the table, or 0


cdef inline unsigned length_class(uint32_t length) noexcept nogil:
    """Compress a record length to 12 bits, rounding it up to eight significant bits."""
    cdef unsigned exponent, mantissa
    if length < 128:
        return length
    exponent = bit_length(length) - 8
    mantissa = <unsigned>((<uint64_t>length + ((<uint64_t>1 << exponent) - 1)) >> exponent)
    if mantissa == 256:
        mantissa = 128
        exponent += 1
    return ((exponent + 1) << 7) | (mantissa - 128)


cdef inline int64_t class_bytes(unsigned code) noexcept nogil:
    if code < 128:
        return code
    return <int64_t>(128 + (code & 127)) << ((code >> 7) - 1)


cdef inline int64_t slot_bytes(const Slot* slot) noexcept nogil:
    return class_bytes((slot.meta >> 4) & 0xfff)


cdef inline bint below(const Slot* slot, uint64_t high, uint64_t low) noexcept nogil:
    """Whether a slot is occupied by a smaller digest."""
    return slot.meta != 0 and (slot.high < high or (slot.high == high and slot.low < low))


cdef inline bint holds(const Slot* slot, uint64_t high, uint64_t low) noexcept nogil:
    return slot.meta != 0 and slot.high == high and slot.low == low


cdef inline uint64_t home(const Table* table, uint64_t high, uint64_t low) noexcept nogil:
    return scaled(high, table.bits, table.capacity) if table.crowds == NULL else home_among(table, high, low)


cdef inline uint64_t home_among(const Table* table, uint64_t high, uint64_t low) noexcept nogil:
    """A key's home in a table with crowds. It lies after the slots of all earlier crowds."""
    cdef const Crowd* crowds = <const Crowd*>(table.crowds + 1)
    cdef uint32_t first = 0, stop = table.crowds.count, middle
    cdef const uint32_t* own = table.crowds.bins
    cdef uint64_t index
    if own == NULL:
        index = scaled(high, table.bits, table.capacity - table.crowds.homes)
    else:
        own += scaled(high, table.bits, BINS)
        index = own[0] + scaled(high, table.bits + BIN_BITS, own[1] - own[0])
    while first < stop:
        middle = (first + stop) >> 1
        if crowds[middle].high < high:
            first = middle + 1
        else:
            stop = middle
    if first == table.crowds.count:
        return index + table.crowds.homes
    if crowds[first].high == high:
        if shared_bits(low, crowds[first].low) >= crowds[first].shared:
            index += scaled(low, crowds[first].shared, crowds[first].homes)
        elif low > crowds[first].low:
            index += crowds[first].homes - 1
    return index + crowds[first].before


cdef inline uint64_t guess(const Table* table, uint64_t start) noexcept nogil:
    """The slot at which the search for a key with the home `start` begins."""
    if table.distances == NULL:
        return start
    return min(start + (<uint64_t>table.distances[start >> HOMES_BITS] << DISTANCE_BITS), <uint64_t>table.allocated - 1)


cdef inline void note_distance(const Table* table, uint64_t start, uint64_t index) noexcept nogil:
    if table.distances != NULL:
        table.distances[start >> HOMES_BITS] = <uint8_t>min((index - start) >> DISTANCE_BITS, <uint64_t>255)


cdef inline void prefetch_distance(const Table* table, uint64_t high, uint64_t low) noexcept nogil:
    if table.distances != NULL:
        prefetch(&table.distances[home(table, high, low) >> HOMES_BITS])


cdef inline void prefetch_slots(const Table* table, uint64_t high, uint64_t low) noexcept nogil:
    """Prefetch the slots that the search for a key will probably read. Two slots fill a cache line."""
    cdef const Slot* slot = &table.slots[guess(table, home(table, high, low))]
    prefetch(slot)
    prefetch(slot + 2)
    prefetch(slot + 4)
    if table.distances != NULL:
        prefetch(slot - 2)
        prefetch(slot - 4)
        prefetch(slot + 6)


cdef inline uint64_t seek(const Table* table, uint64_t high, uint64_t low) noexcept nogil:
    """Find the first slot, from the key's home on, that is empty or whose digest is not smaller.

    The table must not be empty.
    """
    # From the home on, `below` is true up to the answer and false afterwards: it is false for an empty slot,
    # and all keys after an empty slot are greater. So the search may begin at any slot.
    cdef uint64_t start = home(table, high, low)
    cdef uint64_t index = guess(table, start)
    if below(&table.slots[index], high, low):
        index = seek_forward(table, high, low, index + 1)
    else:
        index = seek_back(table, high, low, start, index)
    note_distance(table, start, index)
    return index


cdef inline uint64_t seek_forward(
    const Table* table, uint64_t high, uint64_t low, uint64_t index
) noexcept nogil:
    cdef uint64_t step = GALLOP_AFTER, ahead = index + GALLOP_AFTER
    while index < ahead:
        if not below(&table.slots[index], high, low):
            return index
        index += 1
    while ahead < table.allocated and below(&table.slots[ahead], high, low):
        index = ahead + 1
        ahead += step
        step *= 2
    return bisect(table, high, low, index, min(ahead, <uint64_t>table.allocated - 1))


cdef inline uint64_t seek_back(
    const Table* table, uint64_t high, uint64_t low, uint64_t start, uint64_t index
) noexcept nogil:
    cdef uint64_t stop = index - min(index - start, <uint64_t>GALLOP_AFTER)
    while index > stop:
        if below(&table.slots[index - 1], high, low):
            return index
        index -= 1
    return bisect(table, high, low, start, index)


cdef inline uint64_t bisect(
    const Table* table, uint64_t high, uint64_t low, uint64_t first, uint64_t last
) noexcept nogil:
    cdef uint64_t middle
    while first < last:
        middle = (first + last) >> 1
        if below(&table.slots[middle], high, low):
            first = middle + 1
        else:
            last = middle
    return first


cdef inline uint64_t table_bytes(uint64_t allocated) noexcept nogil:
    """Return the bytes of a table with `allocated` slots. Every eight slots need one more byte for their distance."""
    return allocated * sizeof(Slot) + ((allocated + (1 << HOMES_BITS) - 1) >> HOMES_BITS)

cdef inline Py_ssize_t find_crowds(const Table* table, uint64_t capacity, Crowd* out, uint32_t* counts) noexcept nogil:
    """Count the large crowds.

    With `out`, also describe each there, with its share of `capacity`. With `counts`, also count the other
    keys by bin.
    """
    cdef Py_ssize_t found = 0
    cdef uint64_t index, high = 0, low = 0, last = 0, keys = 0, before = 0
    for index in range(<uint64_t>table.allocated + 1):
        if index < table.allocated:
            if table.slots[index].meta == 0:
                continue
            if keys and table.slots[index].high == high:
                last = table.slots[index].low
                keys += 1
                continue
        if keys >= CROWD_MIN:
            if out != NULL:
                out[found].high = high
                out[found].low = low
                out[found].shared = shared_bits(low, last)
                out[found].before = <uint32_t>before
                out[found].homes = <uint32_t>(keys * capacity // table.used)
                before += out[found].homes
            found += 1
        elif counts != NULL:
            counts[scaled(high, table.bits, BINS)] += <uint32_t>keys
        if index < table.allocated:
            high = table.slots[index].high
            low = last = table.slots[index].low
            keys = 1
    return found

cdef inline bint is_skewed(const Table* table, uint64_t capacity, const uint32_t* counts, uint64_t keys) noexcept nogil:
    """Whether the `keys` outside large crowds would overflow bins of equal size."""
    cdef uint64_t i, reach = 0, homes = keys * capacity // table.used
    for i in range(<uint64_t>BINS):
        reach = max(reach, homes * i >> BIN_BITS) + counts[i]
        if reach > (homes * (i + 1) >> BIN_BITS) + SKEW_MIN + (keys >> 6):
            return True
    return False

cdef inline void fill_bins(
    uint32_t* bins, const uint32_t* counts, uint64_t keys, uint64_t homes, uint32_t front
) noexcept nogil:
    """Divide `homes` among the bins. Each bin gets seven for every six keys, if there are enough.

    Half of the rest goes to the bins from `front` on, where keys that arrive in digest order will land next.
    All bins share the other half.
    """
    cdef uint64_t i, counted = 0, given = 0, needed = min(homes, keys * 7 // 6)
    cdef uint64_t ahead = (homes - needed) >> 1, even = homes - needed - ahead
    cdef uint64_t expected = <uint64_t>max(counts[front], counts[front - (front > 0)]) * 7 // 6
    bins[0] = 0
    for i in range(<uint64_t>BINS):
        counted += counts[i]
        if i >= front:
            given = min(ahead, given + expected)
        bins[i + 1] = <uint32_t>(counted * needed // keys + given + (even * (i + 1) >> BIN_BITS))

cdef inline uint64_t crowds_bytes(uint64_t count, bint skewed) noexcept nogil:
    return sizeof(Crowds) + count * sizeof(Crowd) + skewed * (BINS + 1) * sizeof(uint32_t)

cdef inline Crowds* make_crowds(const Table* table, uint64_t capacity) except? NULL:
    """Plan the homes of a table's keys. Returns NULL if evenly spread homes are good enough."""
    cdef uint32_t counts[BINS]
    cdef uint64_t i, keys = 0
    cdef Crowds* plan
    cdef Crowd* crowds
    memset(counts, 0, sizeof(counts))
    cdef Py_ssize_t count = find_crowds(table, capacity, NULL, counts)
    for i in range(<uint64_t>BINS):
        keys += counts[i]
    cdef bint skewed = keys > SKEW_MIN and is_skewed(table, capacity, counts, keys)
    if count == 0 and not skewed:
        return NULL
    plan = <Crowds*>malloc(crowds_bytes(count, skewed))
    if plan == NULL:
        raise MemoryError()
    crowds = <Crowd*>(plan + 1)
    plan.count, plan.homes, plan.bins = <uint32_t>count, 0, NULL
    if count:
        find_crowds(table, capacity, crowds, NULL)
        plan.homes = crowds[count - 1].before + crowds[count - 1].homes
    if skewed:
        plan.bins = <uint32_t*>(crowds + count)
        fill_bins(plan.bins, counts, keys, capacity - plan.homes, table.front)
    return plan

cdef inline int64_t rebuild(Table* table, uint64_t capacity, uint64_t tail, bint crowded) except -1:
    """Move a table to a new allocation, with a tail as long as needed. Returns the sum of the keys' distances."""
    cdef uint64_t index, home_slot, target, distance
    cdef Slot* slots
    cdef Table resized
    if capacity > 0xf0000000u:
        raise MemoryError("a partition has too many keys")
    resized.crowds = make_crowds(table, capacity) if crowded else NULL
    resized.pushed = resized.uneven = 0
    while True:
        slots = <Slot*>calloc(table_bytes(capacity + tail), 1)
        if slots == NULL:
            free(resized.crowds)
            raise MemoryError()
        resized.slots = slots
        resized.distances = <uint8_t*>(slots + capacity + tail)
        resized.bits, resized.front = table.bits, table.front
        resized.capacity = <uint32_t>capacity
        resized.allocated = <uint32_t>(capacity + tail)
        target = distance = 0
        for index in range(table.allocated):
            if table.slots[index].meta:
                home_slot = home(&resized, table.slots[index].high, table.slots[index].low)
                target = max(target, home_slot)
                if target >= resized.allocated - 1:
                    break
                slots[target] = table.slots[index]
                note_distance(&resized, home_slot, target)
                distance += target - home_slot
                target += 1
        else:
            break
        free(slots)
        tail += tail
    resized.used = table.used
    if distance <= <uint64_t>resized.used * NOTED_ABOVE:
        resized.distances = NULL
    free(table.slots)
    free(table.crowds)
    table[0] = resized
    return distance

cdef inline bint try_resize(Table* table, uint64_t capacity, uint64_t distance_max) except -1:
    """Rebuild a table with another capacity, unless the sum of the keys' distances would exceed `distance_max`."""
    cdef uint64_t index, home_slot, target = 0, distance = 0
    cdef Table resized = table[0]
    resized.capacity = <uint32_t>capacity
    resized.crowds = make_crowds(table, capacity)
    for index in range(table.allocated):
        if table.slots[index].meta:
            home_slot = home(&resized, table.slots[index].high, table.slots[index].low)
            target = max(target, home_slot)
            distance += target - home_slot
            target += 1
    free(resized.crowds)
    if distance <= distance_max:
        rebuild(table, capacity, max(target, capacity) - capacity + 4 + (capacity >> 6), True)
    return distance <= distance_max

cdef inline uint64_t shrink_table(Table* table) except? 0:
    """Shrink a table if a quarter of it is empty, and return the number of slots examined.

    A scan that removes the keys of a large crowd in order leaves the rest at one end. In a smaller table they
    would form one long probe run, so such a table is not shrunk yet.
    """
    cdef uint64_t looked = table.allocated, capacity = max(<uint64_t>CAPACITY_MIN, <uint64_t>table.used * 6 // 5)
    if table.capacity <= 2 * CAPACITY_MIN or <uint64_t>table.used * 4 >= <uint64_t>table.capacity * 3:
        return 0
    if table.uneven and max(table.used, table.uneven) - min(table.used, table.uneven) <= table.uneven >> 5:
        return 0
    if not try_resize(table, capacity, <uint64_t>table.used * DISTANCE_MAX):
        table.uneven = table.used
    return looked

cdef inline int spread(Table* table) except -1:
    """Rebuild a table whose insertions shift many slots, so that grown crowds and bins get more homes."""
    cdef uint64_t wanted = <uint64_t>table.used * 7 // 5
    cdef uint64_t distance = rebuild(table, table.capacity, table.allocated - table.capacity, True)
    if table.crowds != NULL and table.crowds.bins != NULL:
        # The next keys may arrive in any bin, so a skewed table needs more free slots.
        if table.capacity < wanted - (wanted >> 4):
            rebuild(table, wanted, 4 + (wanted >> 6), True)
        table.uneven = table.used
    elif table.distances != NULL:
        # One end of a crowd overflows if keys arrive while a walk empties the other end. Growth then cuts the
        # distances to less than a quarter. With evenly spread keys it only halves them.
        try_resize(table, <uint64_t>table.capacity + (table.capacity >> 3), distance >> 2)
    return 0

cdef inline Slot* insert(Table* table, uint64_t high, uint64_t low) except NULL:
    """Open an empty slot for a new digest, in digest order. The caller fills the slot and counts it."""
    cdef uint64_t index, gap
    # A table grows by an eighth when it is nine tenths full. So a key takes 36 to 41 bytes.
    if (<uint64_t>table.used + 1) * 10 > <uint64_t>table.capacity * 9:
        table.front = <uint16_t>scaled(high, table.bits, BINS)
        try:
            rebuild(
                table, max(CAPACITY_MIN, table.capacity + (table.capacity >> 3) + 1), 4 + (table.capacity >> 6),
                table.crowds != NULL,
            )
        except MemoryError:
            # The record is in the log already, so a fuller table is better than a failed engine.
            if table.used >= table.capacity:
                raise
    while True:
        index = seek(table, high, low)
        gap = index
        while table.slots[gap].meta:
            gap += 1
        if table.pushed > table.allocated >> 1:
            # Moving slots has cost as much as a rebuild by now.
            table.front = <uint16_t>scaled(high, table.bits, BINS)
            try:
                spread(table)
            except MemoryError:
                table.pushed = 0
        elif gap < table.allocated - 1:
            break
        else:
            rebuild(table, table.capacity, 2 * (table.allocated - table.capacity) + 4, table.crowds != NULL)
    memmove(&table.slots[index + 1], &table.slots[index], (gap - index) * sizeof(Slot))
    table.used += 1
    table.pushed += <uint32_t>((gap - index) >> 4)
    return &table.slots[index]

cdef inline void close_gap(Table* table, uint64_t index, uint64_t count) noexcept nogil:
    """Empty `count` adjacent slots, and shift the following keys back towards their homes."""
    cdef uint64_t home_slot, source = index + count
    table.used -= <uint32_t>count
    while table.slots[source].meta:
        home_slot = home(table, table.slots[source].high, table.slots[source].low)
        if home_slot >= source:
            break
        if home_slot > index:
            memset(&table.slots[index], 0, (home_slot - index) * sizeof(Slot))
            index = home_slot
        table.slots[index] = table.slots[source]
        index += 1
        source += 1
    memset(&table.slots[index], 0, (source - index) * sizeof(Slot))
