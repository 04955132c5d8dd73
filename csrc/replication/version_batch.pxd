# The main loop of the data path, which applies reads and writes to encoded version sets in arrival order. It
# implements `apply` of sadik/kernels/reference/replica.py, which states the rules. Only operations with a
# context call back into Python.
#
# `check_work` validates each argument once, and computes an upper bound on the size of the outputs. So `run`
# needs no further checks or allocations. An operation that this loop cannot complete gets AGAIN_STATUS, and
# its command's handler runs instead.
#
# This file is over 600 lines, because all of its functions are inlined into that loop.

cimport cython
from libc.math cimport fabs
from libc.stdint cimport INT64_MAX, INT64_MIN, UINT64_MAX, int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from version_set cimport (
    ENTRY_BYTES,
    FAULT_NONE,
    FLAG_TOMBSTONE,
    HEAD_BYTES,
    HEADER_BYTES,
    KIND_HEAD,
    LIMIT_ENTRIES,
    Set,
    actor_of,
    ephemeral_of,
    expires_of,
    flags_of,
    kind_of,
    load16,
    load64,
    metadata_bytes,
    open_checked,
    open_trusted,
    payload_bytes,
    store64,
    write_head,
    write_header,
)
from version_walk cimport (
    all_gone_at, due_after, fingerprint_of, first_expiry, greatest_timestamp, has_types, is_live, newest_head,
    put_entries, seen_by,
)

from sadik.kernels.native.batch cimport (
    ADD_KIND, AGAIN_STATUS, APPEND_KIND, AT_ASKING, AT_HERE, CLAIM_KIND, CLOCK_STATUS, DELETE_KIND, GET_KIND,
    KEY_KIND, LIMIT_STATUS, LOOK_KIND, MAKE_KIND, NOTHING_STATUS, OK_STATUS, SCORE_KIND, SET_KIND, UPDATE_BIT,
    WRITE_BITS, has_text, CONTEXT_BIT, CONTEXT_GET_KIND, CONTEXT_PUT_KIND,
)
from record cimport FLAG_DEAD_
from resp_text cimport to_int64
from scores cimport of_units, put_digits, put_score, to_decimal
from type_view cimport (
    HEAD_PAYLOAD, KIND_SORTED, TIMESTAMP_SHIFT, FIRST_INCREMENT_BYTES, UNIT, View, int128, may_expire_fields,
    own_series,
    put_amount, put_increment,
    total_whole, view_set,
)
from updated_keys cimport Updated, is_updated, mark

cdef enum:
    IS_STORED = 0
    IS_ABSENT = 1
    IS_ERROR = 2

    LOOK_BYTES = 16
    SET_OVERHEAD = 38   # a header and a head
    SUM_BYTES = 40  # the longest text of a counter
    APPENDED_MAX = 0x400000     # once APPENDs and puts have produced this many bytes, the rest get AGAIN
    NAMES = 2       # a batch writes under two ids: its actor, and the ephemeral one for expiring values


cdef struct Slot:
    # The scratch state of one operation while its batch runs.
    Py_ssize_t origin        # of a write: the operation whose set later ones see; -1 for the stored set
    Py_ssize_t copied_at     # of a write: the offset in `values` of its value, once read; or -1
    Py_ssize_t copied_length
    Py_ssize_t entries_max   # the most entries that its set can have, not counting the batch's two ids
    Py_ssize_t bytes_max     # the greatest length of the version set that later operations see
    bint counts              # `bytes_max` already includes this actor's counter total
    bint is_replaced         # the next write of its address is a SET


cdef struct Work:
    Py_ssize_t count
    uint8_t* routing
    const uint8_t* digests
    const uint8_t* kinds
    const int32_t* previous
    const uint8_t* stored_status
    const uint8_t* stored
    const int64_t* stored_offsets
    const uint8_t* data
    const int64_t* payload_starts
    const int64_t* payload_lengths
    const int64_t* ttl_ms
    const uint64_t* flushed_at
    const uint32_t* spaces
    const int64_t* name_starts
    const int64_t* name_lengths
    View key                 # the key of the following elements, once `key_status` is OK
    int key_status
    bint has_blocked
    bint asks                # a MAKE waits until the other replicas have been asked for its key
    uint64_t key_token       # the first half of that key's digest, which its elements share
    uint64_t actor
    uint64_t timestamp_first
    uint64_t timestamp_limit
    uint64_t timestamp_earliest  # updates are backdated, but not below this timestamp; 0: not at all
    uint64_t series_earliest  # the same bound for the series that an ADD starts
    int64_t now_ms
    Py_ssize_t value_bytes_max
    Py_ssize_t appended
    Slot* slots
    uint8_t* status
    uint8_t* flags
    int64_t* value_start
    int64_t* value_length
    int64_t* set_offsets
    uint8_t* sets
    uint8_t* values
    Py_ssize_t values_used
    uint64_t* before
    uint64_t* after
    int64_t* due
    uint64_t timestamp_last
    uint64_t blocked[1024]   # bitmap of keys with an AGAIN, by two digest bytes; must be the last field


cdef inline Py_ssize_t count_total(Slot* slot) noexcept nogil:
    """Reserve space for this actor's counter total, and return the set's greatest length."""
    if not slot.counts:
        # The next increment of this address adds to the same total.
        slot.bytes_max += FIRST_INCREMENT_BYTES
        slot.entries_max += 1
        slot.counts = True
    return slot.bytes_max


cdef inline const char* check_work(
    Work* work, Py_ssize_t stored_length, Py_ssize_t data_length, Py_ssize_t* sets_max, Py_ssize_t* values_max
) noexcept nogil:
    """Validate the arguments, fill the slots, and compute upper bounds on the sizes of the outputs.

    Returns the error text of the first violation, or NULL.
    """
    cdef Py_ssize_t i, entries, replaced = 0, appended = 0, longest = 0
    cdef int64_t length, before
    cdef bint read_after_write = False
    cdef Slot* slot
    sets_max[0] = 0
    values_max[0] = 0
    if work.stored_offsets[0] < 0:
        return "stored_offsets must not be negative"
    for i in range(work.count):
        length = work.stored_offsets[i + 1] - work.stored_offsets[i]
        before = work.previous[i]
        slot = &work.slots[i]
        slot.origin = -1
        slot.copied_at = -1
        if work.stored_offsets[i + 1] > stored_length or length < 0:
            return "stored_offsets must ascend within stored"
        if work.stored_status[i] > IS_ERROR:
            return "invalid read status: expected STORED, ABSENT or ERROR"
        if before < -1 or before >= i or (before >= 0 and not work.kinds[before] & WRITE_BITS):
            return "invalid 'previous' link: expected -1 or the index of an earlier write"
        entries = length // ENTRY_BYTES
        if entries and work.stored_status[i] == IS_STORED:
            # Use the declared entry count, bounded by the set's length. The set is validated when used.
            entries = min(entries, <Py_ssize_t>load16(work.stored + work.stored_offsets[i] + 2))
        slot.bytes_max = length
        slot.counts = slot.is_replaced = False
        if before >= 0:
            work.slots[before].is_replaced |= work.kinds[i] == SET_KIND
            entries = max(entries, work.slots[before].entries_max)
            slot.bytes_max = max(length, work.slots[before].bytes_max)
            slot.counts = work.slots[before].counts
        slot.entries_max = entries
        if work.name_starts[i] < 0 or work.name_lengths[i] < 0 or work.name_lengths[i] > data_length or (
            work.name_starts[i] > data_length - work.name_lengths[i]
        ):
            return "a name lies outside data"
        if work.kinds[i] == GET_KIND:
            values_max[0] += length
            read_after_write |= before >= 0
        elif has_text(work.kinds[i]):
            length = work.payload_lengths[i]
            if (
                length < 0 or length > data_length or work.payload_starts[i] < 0
                or work.payload_starts[i] > data_length - length
            ):
                return "payload is out of bounds of the batch's data"
            if length >> 32:
                return "a payload is longer than 2**32 - 1 bytes"
            if work.ttl_ms[i] < -1 or work.ttl_ms[i] >> 62 == 1:
                return "ttl_ms must be -1 or below 2**62"
            values_max[0] += SUM_BYTES if work.kinds[i] & UPDATE_BIT else 0
            if work.kinds[i] == SCORE_KIND:
                sets_max[0] += count_total(slot)
                continue
            slot.counts = False
            if work.kinds[i] == CONTEXT_PUT_KIND:
                # The text of a context is longer than the entries that it adds.
                slot.entries_max += min(length // ENTRY_BYTES, <int64_t>LIMIT_ENTRIES)
            if work.kinds[i] == APPEND_KIND or work.kinds[i] == CONTEXT_PUT_KIND:
                slot.bytes_max += SET_OVERHEAD + NAMES * ENTRY_BYTES + length
                longest = max(longest, slot.bytes_max)
                appended = min(appended + slot.bytes_max, APPENDED_MAX + longest)
                continue
            replaced += length
            length += SET_OVERHEAD + (min(entries, LIMIT_ENTRIES) + NAMES) * ENTRY_BYTES
            # A CLAIM may leave the set as it is.
            slot.bytes_max = max(slot.bytes_max, length) if work.kinds[i] == CLAIM_KIND else length
            sets_max[0] += length
        elif work.kinds[i] == LOOK_KIND:
            # A LOOK formats a counter in this space to measure it, and then overwrites the text.
            values_max[0] += SUM_BYTES
        elif work.kinds[i] == DELETE_KIND:
            slot.bytes_max = max(
                slot.bytes_max, HEADER_BYTES + (min(entries, LIMIT_ENTRIES) + NAMES) * ENTRY_BYTES + HEAD_BYTES
            )
            slot.counts = False
            sets_max[0] += slot.bytes_max
        elif work.kinds[i] == ADD_KIND:
            if work.payload_lengths[i] != 8 or data_length < 8 or not 0 <= work.payload_starts[i] <= data_length - 8:
                return "an ADD needs a payload of 8 bytes within data"
            replaced += SUM_BYTES
            sets_max[0] += count_total(slot)
        elif work.kinds[i] == MAKE_KIND:
            if work.payload_lengths[i] != 1 or not 0 <= work.payload_starts[i] < data_length:
                return "a MAKE needs a payload of one byte within data"
            slot.bytes_max = max(
                slot.bytes_max, SET_OVERHEAD + (min(entries,
                LIMIT_ENTRIES) + NAMES) * ENTRY_BYTES + HEAD_PAYLOAD
            )
            slot.counts = False
            sets_max[0] += slot.bytes_max
        elif work.kinds[i] != KEY_KIND and work.kinds[i] != CONTEXT_GET_KIND:
            return "the operation kind is not valid for client requests"
    sets_max[0] += appended
    if read_after_write:
        values_max[0] += replaced + appended
    return NULL


cdef inline uint64_t timestamp_for(Work* work, Py_ssize_t i, uint64_t known) noexcept nogil:
    """Choose the timestamp of write i, above `known`. Returns 0 if it would exceed `timestamp_limit`."""
    cdef uint64_t timestamp
    if work.kinds[i] == SET_KIND and not work.slots[i].is_replaced:
        # SETs that are not overwritten within the batch share its last timestamp, so a concurrent command
        # wins or loses on all addresses alike.
        i = work.count - 1
    if known == UINT64_MAX or work.timestamp_first > UINT64_MAX - <uint64_t>i:
        return 0
    timestamp = max(work.timestamp_first + <uint64_t>i, known + 1)
    if timestamp > work.timestamp_limit:
        if known <= work.timestamp_limit:
            return 0
        # A fast clock has written this key, or flushed its bucket. The key's timestamps continue from there
        # in steps of one.
        timestamp = known + 1
    return timestamp


cdef inline uint64_t backdated(
    const Work* work, const Set* source, const View* view, uint64_t visible_after
) noexcept nogil:
    """The smallest timestamp that a backdated update of a key may have.

    An expiry counts only if it has ended a counter or collection.
    """
    cdef Py_ssize_t at
    for at in range(source.value_count):
        if kind_of(source.heads + at * HEAD_BYTES):
            visible_after = view.cleared_at
    return max(
        max(greatest_timestamp(source.entries, source.entry_count), visible_after) + 1, work.timestamp_earliest
    )


cdef inline int replace_one(Work* work, Py_ssize_t i, Set* source, const View* view) noexcept nogil:
    """Replace all siblings with one value: a string, the head of a collection, or a tombstone."""
    cdef bint deletes = work.kinds[i] == DELETE_KIND, makes = work.kinds[i] == MAKE_KIND
    cdef bint keeps = work.kinds[i] == APPEND_KIND and view.value != NULL
    cdef uint64_t timestamp, actor = work.actor, cleared_at = view.cleared_at
    cdef Py_ssize_t entry_count, cursor = 0
    # An APPEND keeps the metadata, the payload and the expiry of the old value.
    cdef Py_ssize_t metadata = metadata_bytes(view.value) if keeps else 0
    cdef Py_ssize_t kept = metadata + payload_bytes(view.value) if keeps else 0
    cdef int64_t length = 0 if deletes else HEAD_PAYLOAD if makes else kept + work.payload_lengths[i], gone
    cdef int64_t expires = (
        expires_of(view.value) if keeps else work.now_ms + work.ttl_ms[i] if work.ttl_ms[i] >= 0 else -1
    )
    cdef uint8_t* out = work.sets + work.set_offsets[i]
    if deletes or expires >= 0:
        gone = all_gone_at(source)
        if deletes:
            # The tombstone may expire with the last value that it replaces: nothing is left to hide then.
            expires = gone if gone > 0 else -1
        if 0 <= gone <= expires and not makes:
            actor = ephemeral_of(actor)
    if source.entry_count > LIMIT_ENTRIES or (
        source.entry_count == LIMIT_ENTRIES
        and seen_by(source.entries, source.entry_count, &cursor, actor) == 0
    ):
        return LIMIT_STATUS
    # A timestamp at or below `cleared_at` would be hidden as soon as it is written.
    timestamp = timestamp_for(
        work, i, max(greatest_timestamp(source.entries, source.entry_count), cleared_at)
    )
    if timestamp == 0:
        return CLOCK_STATUS
    if work.timestamp_earliest and work.kinds[i] & UPDATE_BIT:
        timestamp = min(timestamp, backdated(work, source, view, work.flushed_at[i]))
    cursor = 0
    entry_count = source.entry_count + (seen_by(source.entries, source.entry_count, &cursor, actor) == 0)
    if HEADER_BYTES + entry_count * ENTRY_BYTES + HEAD_BYTES + length > work.slots[i].bytes_max:
        # The set exceeds its reserved space: elements that were seen through several keys can have more
        # totals than was estimated.
        return AGAIN_STATUS
    work.due[i] = due_after(expires, source, work.now_ms)
    entry_count = put_entries(out + HEADER_BYTES, source, actor, timestamp)
    write_header(out, entry_count, 1)
    out += HEADER_BYTES + entry_count * ENTRY_BYTES
    if deletes:
        write_head(out, actor, timestamp, expires, 0, 0, FLAG_TOMBSTONE, 0)
        work.flags[i] = FLAG_DEAD_
    elif makes:
        write_head(out, actor, timestamp, expires, length, 0, 0, KIND_HEAD)
        store64(out + HEAD_BYTES, cleared_at)
        store64(out + HEAD_BYTES + 8, timestamp)
        out[HEAD_BYTES + 16] = work.data[work.payload_starts[i]]
    else:
        write_head(out, actor, timestamp, expires, length - metadata, metadata, 0, 0)
        if keeps:
            memcpy(out + HEAD_BYTES, source.bodies + view.body_start, kept)
        memcpy(out + HEAD_BYTES + kept, work.data + work.payload_starts[i], length - kept)
    work.set_offsets[i + 1] += HEADER_BYTES + entry_count * ENTRY_BYTES + HEAD_BYTES + length
    work.timestamp_last = max(work.timestamp_last, timestamp)
    return OK_STATUS


cdef inline void answer(Work* work, Py_ssize_t i, Py_ssize_t length) noexcept nogil:
    """Make the next `length` bytes of `values` the result of operation i."""
    work.value_start[i] = work.values_used
    work.value_length[i] = length
    work.values_used += length


cdef inline int append_one(Work* work, Py_ssize_t i, Set* source, const View* view) noexcept nogil:
    """Append to a string. A counter, or a result that is too long, is left to the command's handler."""
    cdef int64_t length = work.payload_lengths[i] + (0 if view.value == NULL else <int64_t>payload_bytes(view.value))
    cdef int status
    if has_types(source) or length > work.value_bytes_max or work.appended >= APPENDED_MAX:
        return AGAIN_STATUS
    status = replace_one(work, i, source, view)
    if status == OK_STATUS:
        work.appended += work.set_offsets[i + 1] - work.set_offsets[i]
        answer(work, i, put_digits(work.values + work.values_used, length))
    return status


@cython.overflowcheck(False)
cdef inline int increase_one(Work* work, Py_ssize_t i, Set* source, const View* view, int128 units) noexcept nogil:
    """Add `units` to this actor's counter total, and write the new version set."""
    cdef Py_ssize_t at = 0, growth = FIRST_INCREMENT_BYTES
    # A SCORE is not backdated, because no blind write competes with it.
    cdef bint is_backdated = work.kinds[i] == ADD_KIND
    cdef uint64_t timestamp = timestamp_for(
        work, i, max(greatest_timestamp(source.entries, source.entry_count), view.cleared_at)
    )
    if timestamp == 0:
        return CLOCK_STATUS
    if own_series(source, view.cleared_at, work.actor, timestamp, &at) >= 0:
        growth = 0
    if source.length + growth > work.slots[i].bytes_max:
        # An earlier write was refused, so the set is longer than was estimated.
        return AGAIN_STATUS
    work.set_offsets[i + 1] += put_increment(
        work.sets + work.set_offsets[i], source, view.cleared_at, work.actor, &timestamp, units,
        work.series_earliest if is_backdated else 0, work.timestamp_earliest if is_backdated else 0,
    )
    work.timestamp_last = max(work.timestamp_last, timestamp)
    return OK_STATUS


@cython.overflowcheck(False)
cdef inline int score_one(Work* work, Py_ssize_t i, Set* source, const View* view) except -1 nogil:
    """Add to a score. One that may reach 2 ** 52, where sums are rounded, is left to the handler."""
    cdef int64_t number, scale
    cdef int128 units, limit = (<int128>1 << 50) * UNIT
    cdef double base = 0
    cdef int status
    if (
        source.entry_count >= LIMIT_ENTRIES
        or not to_decimal(work.data + work.payload_starts[i], work.payload_lengths[i], &number, &scale)
    ):
        return AGAIN_STATUS
    if view.value != NULL:
        if payload_bytes(view.value) != 8:
            return AGAIN_STATUS
        memcpy(&base, source.bodies + view.body_start + metadata_bytes(view.value), 8)
    units = <int128>number * (<int64_t>UNIT // scale)
    if not (-limit < view.total < limit and fabs(base) < <double>(<int64_t>1 << 51)):
        return AGAIN_STATUS
    status = increase_one(work, i, source, view, units)
    if status == OK_STATUS:
        answer(work, i, put_score(work.values + work.values_used, base + of_units(view.total + units)))
    return status


cdef inline bint whole_of(const Set* source, const View* view, int64_t* number) noexcept nogil:
    """Parse the visible string as an integer, or 0 without a string; False for any other text."""
    cdef const uint8_t* text
    number[0] = 0
    if view.value == NULL:
        return True
    text = source.bodies + view.body_start + metadata_bytes(view.value)
    return to_int64(text, payload_bytes(view.value), number)


@cython.overflowcheck(False)
cdef inline int add_one(Work* work, Py_ssize_t i, Set* source, const View* view) noexcept nogil:
    """Add to a counter. A value or sum that is no int64 is left to the command's handler."""
    cdef int64_t amount, base
    cdef int128 total
    if work.ttl_ms[i] >= 0 and view.value == NULL and not view.counts:
        # A new counter in a bucket with a default TTL is left to the handler.
        return AGAIN_STATUS
    memcpy(&amount, work.data + work.payload_starts[i], 8)
    if (
        source.entry_count >= LIMIT_ENTRIES
        or not whole_of(source, view, &base)
        or not total_whole(view, &total)
    ):
        return AGAIN_STATUS
    total += <int128>base + amount
    if not INT64_MIN <= total <= INT64_MAX:
        return AGAIN_STATUS
    return increase_one(work, i, source, view, <int128>amount * UNIT)


cdef inline int read_one(Work* work, Py_ssize_t i, Set* source, const View* view, Slot* writer) noexcept nogil:
    cdef Py_ssize_t length
    cdef int64_t base
    cdef uint8_t* out = work.values + work.values_used
    if view.value == NULL and not view.counts:
        return NOTHING_STATUS
    if work.kinds[i] == GET_KIND and writer != NULL and writer.copied_at >= 0:
        # A value written in this batch is copied only for its first reader, so a thousand reads of one large
        # value take little memory.
        work.value_start[i] = writer.copied_at
        work.value_length[i] = writer.copied_length
        return OK_STATUS
    if view.counts:
        if not whole_of(source, view, &base):
            return AGAIN_STATUS
        length = put_amount(out, view.total, base)
        if length == 0:
            return AGAIN_STATUS
    else:
        length = payload_bytes(view.value)
    if work.kinds[i] == LOOK_KIND:
        store64(out, <uint64_t>view.expires)
        store64(out + 8, length)
        length = LOOK_BYTES
    elif not view.counts:
        memcpy(out, source.bodies + view.body_start + metadata_bytes(view.value), length)
    answer(work, i, length)
    if writer != NULL and work.kinds[i] == GET_KIND:
        writer.copied_at = work.value_start[i]
        writer.copied_length = length
    return OK_STATUS


cdef inline int kind_of_element(const Work* work, Py_ssize_t i) noexcept nogil:
    """The kind of collection encoded in an element's name, or 0 for the name of a key."""
    cdef const uint8_t* name = work.data + work.name_starts[i]
    cdef Py_ssize_t own
    if not work.spaces[i] >> 31 or work.name_lengths[i] < 3 + <Py_ssize_t>name[0]:
        return 0
    own = 3 + <Py_ssize_t>name[0] + (<Py_ssize_t>name[1 + name[0]] << 8 | name[2 + name[0]])
    return name[own] if own < work.name_lengths[i] else 0


cdef inline bint is_timestamped_after(
    Work* work, Py_ssize_t i, const Set* source, const View* view, int64_t expires
) noexcept nogil:
    """Whether the timestamp of write i would lie after an expiry, so that the write would survive it."""
    return expires >= 0 and <uint64_t>expires <= timestamp_for(
        work, i, max(greatest_timestamp(source.entries, source.entry_count), view.cleared_at)
    ) >> TIMESTAMP_SHIFT


cdef inline bint meets_expiry(Work* work, Py_ssize_t i, const Set* source, const View* view) noexcept nogil:
    """Whether an increment would restart an expired counter.

    Its handler must then first ask whether other replicas know a later expiry.
    """
    if view.expires < 0:
        return view.value == NULL and not view.counts and first_expiry(source, -1) >= 0
    return is_timestamped_after(work, i, source, view, view.expires)


cdef inline int see(Work* work, Py_ssize_t i, const Set* source, View* view) noexcept nogil:
    """Compute the visible state for operation i. Returns AGAIN if the command's handler must run it."""
    cdef int kind = kind_of_element(work, i)
    if work.kinds[i] & UPDATE_BIT and kind != (KIND_SORTED if work.kinds[i] == SCORE_KIND else 0):
        return AGAIN_STATUS
    if kind:
        # The command's handler deals with a key of another type.
        if work.key_status == AGAIN_STATUS or (work.key_status == OK_STATUS and work.key.kind != kind) or (
            load64(work.digests + 16 * i) != work.key_token
        ):
            return AGAIN_STATUS
        if work.key_status == NOTHING_STATUS:
            view.value, view.counts, view.cleared_at = NULL, False, work.flushed_at[i]
            # The command's handler creates the collection.
            return AGAIN_STATUS if work.kinds[i] in (SET_KIND, ADD_KIND, SCORE_KIND) else OK_STATUS
        if work.kinds[i] == DELETE_KIND and work.key.expires != -1:
            # A collection loses its expiry with its last element. Only the handler can tell whether this is the last
            # one.
            return AGAIN_STATUS
        view_set(source, max(work.flushed_at[i], work.key.cleared_at), work.now_ms, True, view)
        if work.kinds[i] in (SET_KIND, ADD_KIND, SCORE_KIND) and is_timestamped_after(
            work, i, source, view, work.key.expires
        ):
            return AGAIN_STATUS
        if work.kinds[i] == SCORE_KIND:
            return OK_STATUS
        if work.kinds[i] == ADD_KIND and meets_expiry(work, i, source, view):
            return AGAIN_STATUS
        return AGAIN_STATUS if kind == KIND_SORTED and (view.counts or work.kinds[i] == ADD_KIND) else OK_STATUS
    if has_types(source) or work.kinds[i] >= ADD_KIND:
        view_set(source, work.flushed_at[i], work.now_ms, False, view)
        if (
            work.kinds[i] == ADD_KIND
            and (view.expires >= 0 or has_types(source))
            and meets_expiry(work, i, source, view)
        ):
            return AGAIN_STATUS
        return AGAIN_STATUS if view.kind and work.kinds[i] not in (KEY_KIND, MAKE_KIND) else OK_STATUS
    view.kind, view.counts, view.cleared_at, view.expires = 0, False, work.flushed_at[i], -1
    view.value = newest_head(source, work.flushed_at[i], &view.body_start)
    if view.value != NULL:
        view.expires = expires_of(view.value)
        if not is_live(view.value, work.now_ms):
            view.value = NULL
    return OK_STATUS


cdef inline bint is_blocked(const Work* work, Py_ssize_t i) noexcept nogil:
    """Whether an earlier operation on this key or its elements must be retried.

    This one must then be retried too, to keep their order. The test has rare false positives, which cost only
    time.
    """
    cdef int key_hash = load16(work.digests + 16 * i + 4)
    return work.has_blocked and work.blocked[key_hash >> 6] >> (key_hash & 63) & 1


cdef inline void block(Work* work, Py_ssize_t i) noexcept nogil:
    cdef int key_hash = load16(work.digests + 16 * i + 4)
    if not work.has_blocked:
        memset(work.blocked, 0, sizeof(work.blocked))
        work.has_blocked = True
    work.blocked[key_hash >> 6] |= <uint64_t>1 << (key_hash & 63)


cdef inline int write_one(Work* work, Py_ssize_t i, Set* source, const View* view) except -1 nogil:
    cdef bint exists = view.value != NULL or view.counts
    cdef int kind = work.kinds[i]
    if kind == ADD_KIND:
        return add_one(work, i, source, view)
    if kind == APPEND_KIND:
        return append_one(work, i, source, view)
    if kind == SCORE_KIND:
        return score_one(work, i, source, view)
    # The collection exists already. If the key has another type, the KEY operation has reported that.
    if (
        (kind == DELETE_KIND and not exists)
        or (kind == CLAIM_KIND and exists)
        or (kind == MAKE_KIND and (exists or view.kind))
    ):
        return NOTHING_STATUS
    return replace_one(work, i, source, view)


cdef inline int call_back(
    Work* work, Py_ssize_t i, const Set* source, bint is_readable, run_context, list answers
) except -1:
    """Run an operation with a context. Its answer waits in `answers`, because `values` must not move yet."""
    cdef bytes text, new_set
    cdef Set result
    cdef Py_ssize_t at
    cdef bint grows = work.kinds[i] == CONTEXT_PUT_KIND or work.previous[i] >= 0
    if run_context is None or (grows and work.appended >= APPENDED_MAX):
        return AGAIN_STATUS
    outcome = run_context(i, (<const char*>source.base)[:source.length] if is_readable else None)
    if outcome is None:
        return AGAIN_STATUS
    text, new_set = outcome
    if work.kinds[i] == CONTEXT_PUT_KIND:
        if (
            len(new_set) > work.slots[i].bytes_max
            or open_checked(new_set, len(new_set), &result) != FAULT_NONE
        ):
            raise ValueError("a put produced an invalid version set, or one larger than expected")
        memcpy(work.sets + work.set_offsets[i], <const char*>new_set, len(new_set))
        work.set_offsets[i + 1] += len(new_set)
        work.timestamp_last = max(work.timestamp_last, greatest_timestamp(result.entries, result.entry_count))
        work.due[i] = due_after(first_expiry(&result, -1), source, work.now_ms)
        work.flags[i] = FLAG_DEAD_
        for at in range(result.value_count):
            if not flags_of(result.heads + at * HEAD_BYTES) & FLAG_TOMBSTONE:
                work.flags[i] = 0
    if grows:
        work.appended += len(new_set) + len(text)
    answers.append((i, text))
    return OK_STATUS


cdef inline bint has_make(const Work* work, Py_ssize_t i) noexcept nogil:
    """Whether a MAKE follows the KEY i."""
    return i + 1 < work.count and work.kinds[i + 1] == MAKE_KIND


cdef inline int run(Work* work, run_context, list answers) except -1:
    cdef Py_ssize_t i, origin, before
    cdef Set source
    cdef View view
    cdef int status
    cdef Updated asking
    asking.some = False
    work.set_offsets[0] = 0
    work.key_status = AGAIN_STATUS
    work.has_blocked = False
    for i in range(work.count):
        status = OK_STATUS
        work.set_offsets[i + 1] = work.set_offsets[i]
        before = work.previous[i]
        origin = work.slots[before].origin if before >= 0 else -1
        if origin >= 0:
            open_trusted(
                work.sets + work.set_offsets[origin],
                work.set_offsets[origin + 1] - work.set_offsets[origin],
                &source,
            )
        elif work.stored_status[i] == IS_ABSENT:
            open_trusted(work.stored, 0, &source)
        elif work.stored_status[i] == IS_ERROR or open_checked(
            work.stored + work.stored_offsets[i], work.stored_offsets[i + 1] - work.stored_offsets[i], &source
        ) != FAULT_NONE:
            status = AGAIN_STATUS
            open_trusted(work.stored, 0, &source)
        work.before[i] = work.after[before] if before >= 0 else fingerprint_of(work.digests + 16 * i, &source)
        work.after[i] = work.before[i]
        work.due[i] = -1
        if work.routing[i] == AT_HERE and is_updated(&asking, work.digests + 16 * i) and not is_blocked(work, i):
            work.routing[i] = AT_ASKING
        if work.routing[i] != AT_HERE:
            # Later operations on this address see the version set that this one would have seen.
            work.slots[i].origin = origin
            continue
        if is_blocked(work, i):
            status = AGAIN_STATUS
        elif work.kinds[i] & CONTEXT_BIT:
            status = call_back(work, i, &source, status == OK_STATUS, run_context, answers)
        elif status == OK_STATUS:
            status = see(work, i, &source, &view)
        if work.kinds[i] == KEY_KIND:
            if status == OK_STATUS and not view.kind:
                status = NOTHING_STATUS if view.value == NULL and not view.counts else AGAIN_STATUS
            if status == OK_STATUS and view.expires >= 0 and has_make(work, i) and may_expire_fields(&source):
                # A hash whose fields have all expired is created anew, without its old expiry.
                status = AGAIN_STATUS
            if status == NOTHING_STATUS and work.asks and has_make(work, i):
                if not asking.some:
                    memset(asking.marks, 0, sizeof(asking.marks))
                mark(&asking, work.digests + 16 * i)
                work.routing[i] = AT_ASKING
            work.slots[i].origin = origin
            work.key_status = status
            work.key_token = load64(work.digests + 16 * i)
            work.key = view
        elif not work.kinds[i] & WRITE_BITS:
            if status == OK_STATUS and work.kinds[i] != CONTEXT_GET_KIND:
                status = read_one(work, i, &source, &view, &work.slots[origin] if origin >= 0 else NULL)
        else:
            if status == OK_STATUS and work.kinds[i] != CONTEXT_PUT_KIND:
                status = write_one(work, i, &source, &view)
                if status == NOTHING_STATUS and work.kinds[i] == DELETE_KIND and origin >= 0:
                    # The earlier delete of this batch may still miss its quorum.
                    status = AGAIN_STATUS
            work.slots[i].origin = i if status == OK_STATUS else origin
            if status == OK_STATUS:
                open_trusted(
                    work.sets + work.set_offsets[i], work.set_offsets[i + 1] - work.set_offsets[i], &source
                )
                work.after[i] = fingerprint_of(work.digests + 16 * i, &source)
                if work.kinds[i] == MAKE_KIND and work.key_status == NOTHING_STATUS:
                    work.key_status = OK_STATUS
                    work.key.kind = work.data[work.payload_starts[i]]
                    work.key.expires = expires_of(source.heads)
        work.status[i] = <uint8_t>status
        if status > NOTHING_STATUS:
            block(work, i)
    return 0
