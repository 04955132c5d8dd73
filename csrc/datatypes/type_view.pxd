# Inline functions that read and increment version sets with typed values: the totals of counters, and the
# heads of collections.
#
# sadik/kernels/reference/typed.py states the rules and defines the terms. A first pass finds `cleared_at`,
# the timestamp up to which all values are hidden. A second pass reads the values above it. A variable named
# `head` is the fixed-width header of any value (version_set.pxd), whereas `is_head` tests for a value of the
# kind HEAD.

cimport cython
from libc.stdint cimport INT64_MAX, UINT64_MAX, int64_t, uint8_t, uint64_t
from libc.string cimport memcpy

from version_set cimport (
    ENTRY_BYTES, FLAG_TOMBSTONE, HEAD_BYTES, HEADER_BYTES, KIND_HEAD, KIND_TOTAL, Set, actor_of, body_bytes,
    expires_of, flags_of, kind_of, load64, metadata_bytes, payload_bytes, timestamp_of, store64, write_head,
    write_header,
)
from version_walk cimport greatest_timestamp, is_live, mix, put_entries

cdef extern from *:
    """
    typedef __int128 int128;
    /* Ten days, as a timestamp difference. A series of increments that is idle for longer is not extended. */
    #define QUIET_TIMESTAMPS (((uint64_t)864000000) << 16)
    #define UNIT ((int128)100000000000000000ll)     /* units of a total in one */
    """
    ctypedef long long int128
    const uint64_t QUIET_TIMESTAMPS
    const int128 UNIT

cdef enum:
    KIND_EXPIRED = 1        # a tombstone that replaces an expired value, and keeps its expiry
    KIND_SORTED = 3         # a sorted set
    KIND_LAST = 5
    TOTAL_BYTES = 24        # since 8, total 16
    # The bytes that a first increment adds: an entry, a head, a total, and the header of an empty set.
    FIRST_INCREMENT_BYTES = 78
    HEAD_PAYLOAD = 17       # clear timestamp 8, created 8, kind 1
    FIELD_METADATA = 17     # field head: `visible_after` 8, reach 8, has a value 1; a dead head adds its expiry, 8
    TIMESTAMP_SHIFT = 16        # the bits of a timestamp above these are Unix milliseconds
    SERIES_GAP = 128        # timestamps that stay free below a backdated series
    FOLD = 0                # the actor of the total that sums up all ended series


cdef struct View:
    int kind                # of the elements; 0: no collection
    int64_t expires
    uint64_t cleared_at         # values that began at or below this timestamp are hidden
    const uint8_t* value    # head of the string that is shown, or NULL
    Py_ssize_t body_start
    uint64_t written        # of an element: the timestamp at which that value was first written
    bint counts             # some totals are visible
    int128 total


cdef inline bint is_total(const uint8_t* head) noexcept nogil:
    return kind_of(head) == KIND_TOTAL and not flags_of(head) & FLAG_TOMBSTONE and payload_bytes(head) == TOTAL_BYTES


cdef inline bint is_head(const uint8_t* head) noexcept nogil:
    return kind_of(head) == KIND_HEAD and not flags_of(head) & FLAG_TOMBSTONE and payload_bytes(head) == HEAD_PAYLOAD


cdef inline uint64_t since_of(const uint8_t* head, const uint8_t* body) noexcept nogil:
    """The timestamp at which a series starts."""
    return load64(body + metadata_bytes(head))


cdef inline int kind_above(const Set* source, uint64_t cleared_at) noexcept nogil:
    """The kind of the newest collection above `cleared_at`, or 0.

    The greater kind wins a tie. An unknown kind is no collection.
    """
    cdef Py_ssize_t i, offset = 0
    cdef uint64_t created = 0
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* body
    cdef int kind = 0
    for i in range(source.value_count):
        if is_head(head):
            body = source.bodies + offset + metadata_bytes(head)
            if 0 < body[16] <= KIND_LAST and load64(body + 8) > cleared_at and (
                load64(body + 8) > created or (load64(body + 8) == created and body[16] > kind)
            ):
                created = load64(body + 8)
                kind = body[16]
        offset += body_bytes(head)
        head += HEAD_BYTES
    return kind


cdef inline bint sets_expiry(
    const uint8_t* head, const uint8_t* body, int kind, uint64_t cleared_at
) noexcept nogil:
    """Whether a head sets the expiry of a key of this kind.

    A head that only creates a collection does not, because other replicas may know an expiry.
    """
    cdef uint64_t created = load64(body + 8)
    if body[16] != kind or timestamp_of(head) <= cleared_at:
        return False
    return kind == 0 or (created > cleared_at and (created != timestamp_of(head) or expires_of(head) >= 0))


cdef inline uint64_t end_of(const uint8_t* head) noexcept nogil:
    """The timestamp up to which a value's expiry clears its key."""
    return max(
        min(<uint64_t>expires_of(head), UINT64_MAX >> TIMESTAMP_SHIFT) << TIMESTAMP_SHIFT, timestamp_of(head)
    )


cdef inline bint is_renewed(const Set* source, const uint8_t* dead) noexcept nogil:
    """Return True if a newer head renews the counter whose expiry left this tombstone."""
    cdef Py_ssize_t i
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* body = source.bodies
    cdef const uint8_t* payload
    if kind_of(dead) != KIND_EXPIRED or metadata_bytes(dead) != 8 or expires_of(dead) < 0:
        return False
    for i in range(source.value_count):
        payload = body + metadata_bytes(head)
        if (
            is_head(head)
            and payload[16] == 0
            and timestamp_of(head) > timestamp_of(dead)
            and load64(payload + 8) <= end_of(dead)
        ):
            return True
        body += body_bytes(head)
        head += HEAD_BYTES
    return False


cdef inline uint64_t end_before_creation(
    const Set* source, const uint8_t* expired, int kind, uint64_t cleared_at
) noexcept nogil:
    """A value's expiry as a timestamp if the key was created again after it, and not renewed; else 0.

    A newer head renews the key if it sets an expiry, and its creation timestamp is not after this expiry.
    """
    cdef Py_ssize_t i
    cdef uint64_t end = end_of(expired), result = 0
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* body = source.bodies
    cdef const uint8_t* payload
    for i in range(source.value_count):
        payload = body + metadata_bytes(head)
        if is_head(head) and payload[16] == kind and timestamp_of(head) > timestamp_of(expired):
            if load64(payload + 8) > end:
                result = end
            elif sets_expiry(head, payload, kind, cleared_at):
                return 0
        body += body_bytes(head)
        head += HEAD_BYTES
    return result


cdef inline uint64_t earlier_end(
    const Set* source, const uint8_t* value, int kind, uint64_t cleared_at, int64_t now_ms
) noexcept nogil:
    """Return the latest expiry that passed before the key was created again, among the heads and `value` (or NULL)."""
    cdef Py_ssize_t i
    cdef uint64_t result = 0
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* body = source.bodies
    for i in range(source.value_count):
        if 0 <= expires_of(head) <= now_ms and (
            head == value or (
                is_head(head) and sets_expiry(head, body + metadata_bytes(head), kind, cleared_at)
            )
        ):
            result = max(result, end_before_creation(source, head, kind, cleared_at))
        body += body_bytes(head)
        head += HEAD_BYTES
    return result


cdef inline bint may_expire_fields(const Set* source) noexcept nogil:
    """Whether the head of a hash says that all fields may expire before the key does."""
    cdef Py_ssize_t i
    for i in range(source.value_count):
        if is_head(source.heads + i * HEAD_BYTES) and metadata_bytes(source.heads + i * HEAD_BYTES):
            return True
    return False


cdef inline bint is_field_head(const uint8_t* head) noexcept nogil:
    return kind_of(head) == KIND_HEAD and metadata_bytes(head) == FIELD_METADATA + 8 * (flags_of(head) & FLAG_TOMBSTONE)


cdef inline bint has_times(const Set* source) noexcept nogil:
    """Whether the set of an element has an expiry or a head."""
    cdef Py_ssize_t i
    for i in range(source.value_count):
        if expires_of(source.heads + i * HEAD_BYTES) >= 0 or kind_of(source.heads + i * HEAD_BYTES) == KIND_HEAD:
            return True
    return False


cdef inline bint take_expiry(
    const uint8_t* head, const uint8_t* body, uint64_t began, int64_t now_ms, View* out
) noexcept nogil:
    """Give a field the expiry of a value. If it has passed, raise `cleared_at` instead, and return False."""
    cdef bint is_dead = flags_of(head) & FLAG_TOMBSTONE
    cdef uint64_t end = load64(body + FIELD_METADATA) if is_dead else <uint64_t>expires_of(head)
    end = min(end, UINT64_MAX >> TIMESTAMP_SHIFT) << TIMESTAMP_SHIFT
    if end:
        # A fast clock may have given the field timestamps after its expiry. The head's timestamp is above all
        # that it has seen.
        end = max(end, timestamp_of(head))
    if is_dead or (expires_of(head) >= 0 and (expires_of(head) <= now_ms or began > end)):
        out.cleared_at = max(out.cleared_at, end)
        return False
    out.expires = expires_of(head)
    return True


cdef inline void view_field(const Set* source, uint64_t visible_after, int64_t now_ms, View* out) noexcept nogil:
    """Find the value, the expiry and `cleared_at` of an element whose set has an expiry or a head."""
    cdef Py_ssize_t i
    cdef uint64_t deleted = 0, began = 0, written
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* body = source.bodies
    cdef const uint8_t* counter_head = NULL
    cdef const uint8_t* bare_body = NULL
    out.cleared_at, out.value = visible_after, NULL
    for i in range(source.value_count):
        if is_total(head):
            began = max(began, since_of(head, body))
        elif is_field_head(head):
            out.cleared_at = max(out.cleared_at, load64(body))
        else:
            out.cleared_at = max(out.cleared_at, timestamp_of(head))
            if flags_of(head) & FLAG_TOMBSTONE:
                deleted = max(deleted, timestamp_of(head))
        body += body_bytes(head)
        head += HEAD_BYTES
    head, body = source.heads, source.bodies
    for i in range(source.value_count):
        written = 0
        if not is_field_head(head):
            if not is_total(head) and not flags_of(head) & FLAG_TOMBSTONE:
                written = timestamp_of(head)
        elif not body[16]:
            if counter_head == NULL or timestamp_of(head) >= timestamp_of(counter_head):
                counter_head, bare_body = head, body
        elif load64(body + 8) >= deleted:
            written = load64(body)
        if written > visible_after and (
            out.value == NULL or written > out.written or (
                written == out.written and timestamp_of(head) >= timestamp_of(out.value)
            )
        ):
            out.value, out.written, out.body_start = head, written, body - source.bodies
        body += body_bytes(head)
        head += HEAD_BYTES
    if out.value != NULL and not take_expiry(out.value, source.bodies + out.body_start, began, now_ms, out):
        out.value = NULL
    if out.value == NULL and counter_head != NULL and load64(bare_body + 8) > out.cleared_at:
        take_expiry(counter_head, bare_body, began, now_ms, out)


@cython.overflowcheck(False)
cdef inline void view_set(
    const Set* source, uint64_t visible_after, int64_t now_ms, bint element, View* out
) noexcept nogil:
    """Compute the visible state of a key or an element above `visible_after`, like `typed.look`."""
    cdef Py_ssize_t i, offset = 0
    cdef uint64_t reset = visible_after, newest = 0, expiry_set_at = 0, folded = 0
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* body
    cdef const uint8_t* expiring = NULL
    cdef int128 part
    out.kind = 0
    out.expires = -1
    out.value = NULL
    out.body_start = 0
    out.counts = False
    out.total = 0
    for i in range(source.value_count):
        if timestamp_of(head) > visible_after:
            if is_head(head):
                reset = max(reset, load64(source.bodies + offset + metadata_bytes(head)))
            elif is_total(head):
                if actor_of(head) == FOLD:
                    folded = timestamp_of(head)
            elif not element and is_renewed(source, head):
                reset = max(reset, load64(source.bodies + offset))
            else:
                reset = max(reset, timestamp_of(head))
                # Values are sorted by actor, so of equal timestamps the later value wins. An element's
                # tombstones do not compete, so an add survives a remove that has not seen it.
                if timestamp_of(head) >= newest and not (element and flags_of(head) & FLAG_TOMBSTONE):
                    newest = timestamp_of(head)
                    out.value = head
                    out.body_start = offset
        offset += body_bytes(head)
        head += HEAD_BYTES
    out.written = newest
    if element and has_times(source):
        view_field(source, visible_after, now_ms, out)
    elif element:
        out.cleared_at = reset
    else:
        if out.value != NULL and timestamp_of(out.value) < reset:
            out.value = NULL
        out.kind = kind_above(source, reset)
        if out.value != NULL:
            if kind_of(out.value) == KIND_EXPIRED or (out.kind == 0 and not flags_of(out.value) & FLAG_TOMBSTONE):
                expiring = out.value
                if out.kind == 0:
                    out.expires = expires_of(out.value)
            if flags_of(out.value) & FLAG_TOMBSTONE:
                out.value = NULL
        head = source.heads
        offset = 0
        for i in range(source.value_count):
            if is_head(head) and timestamp_of(head) >= expiry_set_at and sets_expiry(
                head, source.bodies + offset + metadata_bytes(head), out.kind, reset
            ):
                expiry_set_at = timestamp_of(head)
                out.expires = expires_of(head)
            offset += body_bytes(head)
            head += HEAD_BYTES
        if source.value_count > 1:
            reset = max(reset, earlier_end(source, expiring, out.kind, reset, now_ms))
            if out.value != NULL and timestamp_of(out.value) < reset:
                out.value = NULL
        out.cleared_at = reset
        if 0 <= out.expires <= now_ms:
            # A fast clock may have given the key timestamps after its expiry. The head's timestamp is above
            # all that it has seen.
            out.cleared_at = max(reset, expiry_set_at, <uint64_t>out.expires << TIMESTAMP_SHIFT)
            out.expires = -1
            out.value = NULL
            out.kind = kind_above(source, out.cleared_at)
    head = source.heads
    offset = 0
    for i in range(source.value_count):
        body = source.bodies + offset
        if is_total(head):
            # The folded total already includes all series that ended before it.
            if since_of(head, body) > out.cleared_at and (
                timestamp_of(head) > folded or actor_of(head) == FOLD
            ):
                memcpy(&part, body + metadata_bytes(head) + 8, 16)
                out.total += part
                out.counts = True
        offset += body_bytes(head)
        head += HEAD_BYTES
    if out.value != NULL and not is_live(out.value, now_ms):
        out.value = NULL


cdef inline uint64_t series_name(uint64_t actor, uint64_t since) noexcept nogil:
    """The actor id of the series of increments that a node's `actor` began at `since`."""
    return mix(actor ^ since)


@cython.overflowcheck(False)
cdef inline Py_ssize_t own_series(
    const Set* source, uint64_t cleared_at, uint64_t actor, uint64_t timestamp, Py_ssize_t* body_start
) noexcept nogil:
    """The index of the value with the series that this actor may extend, or -1."""
    cdef Py_ssize_t i, offset = 0
    cdef uint64_t since
    cdef const uint8_t* head = source.heads
    for i in range(source.value_count):
        if is_total(head):
            since = since_of(head, source.bodies + offset)
            if since > cleared_at and actor_of(head) == series_name(
                actor, since
            ) and timestamp - timestamp_of(head) < QUIET_TIMESTAMPS:
                body_start[0] = offset + metadata_bytes(head)
                return i
        offset += body_bytes(head)
        head += HEAD_BYTES
    return -1


cdef inline Py_ssize_t increment_bytes_max(Py_ssize_t length) noexcept nogil:
    """The greatest length that a version set of `length` bytes can have after an increment."""
    return length + HEADER_BYTES + ENTRY_BYTES + HEAD_BYTES + TOTAL_BYTES


@cython.overflowcheck(False)
cdef inline Py_ssize_t put_increment(
    uint8_t* out, const Set* source, uint64_t cleared_at, uint64_t actor, uint64_t* dot, int128 delta,
    uint64_t earliest,
    uint64_t dot_earliest,
) noexcept nogil:
    """Write a copy of `source` after an increment, without its hidden totals; returns the length.

    `delta` is in units of 10**-17. A new series is backdated, but not below `earliest`, unless that is 0.
    `dot` passes in a fresh timestamp, and returns that of the increment's dot, which is backdated likewise
    according to `dot_earliest`.
    """
    cdef Py_ssize_t i, at = 0, own, offset = 0, entry_count, kept = 0
    cdef uint64_t timestamp = dot[0], since = dot[0], name
    cdef uint64_t known = max(greatest_timestamp(source.entries, source.entry_count), cleared_at)
    cdef const uint8_t* head
    cdef const uint8_t* body
    cdef uint8_t* out_head
    cdef uint8_t* out_body
    cdef int128 total
    cdef bint pending = True
    own = own_series(source, cleared_at, actor, timestamp, &at)
    if own >= 0:
        since = load64(source.bodies + at)
        memcpy(&total, source.bodies + at + 8, 16)
        delta += total
    elif earliest:
        since = max(known, earliest)
        since = since + SERIES_GAP if since < timestamp and timestamp - since > SERIES_GAP else timestamp
    if dot_earliest:
        dot[0] = timestamp = min(timestamp, max(known + 1, since, dot_earliest))
    name = series_name(actor, since)
    head = source.heads
    for i in range(source.value_count):
        kept += i != own and not (is_total(head) and since_of(head, source.bodies + offset) <= cleared_at)
        offset += body_bytes(head)
        head += HEAD_BYTES
    kept += 1
    entry_count = put_entries(out + HEADER_BYTES, source, name, timestamp)
    write_header(out, entry_count, kept)
    out_head = out + HEADER_BYTES + entry_count * ENTRY_BYTES
    out_body = out_head + kept * HEAD_BYTES
    head = source.heads
    body = source.bodies
    for i in range(source.value_count + 1):
        if pending and (i == source.value_count or actor_of(head) > name):
            pending = False
            write_head(out_head, name, timestamp, -1, TOTAL_BYTES, 0, 0, KIND_TOTAL)
            store64(out_body, since)
            memcpy(out_body + 8, &delta, 16)
            out_head += HEAD_BYTES
            out_body += TOTAL_BYTES
        if i == source.value_count:
            break
        if i != own and not (is_total(head) and since_of(head, body) <= cleared_at):
            memcpy(out_head, head, HEAD_BYTES)
            memcpy(out_body, body, body_bytes(head))
            out_head += HEAD_BYTES
            out_body += body_bytes(head)
        body += body_bytes(head)
        head += HEAD_BYTES
    return out_body - out


@cython.overflowcheck(False)
cdef inline bint total_whole(const View* view, int128* number) noexcept nogil:
    """Convert the sum of the totals to a whole number; False if it has a fraction."""
    number[0] = view.total // UNIT if view.counts else 0
    return not view.counts or view.total == number[0] * UNIT


@cython.overflowcheck(False)
cdef inline Py_ssize_t put_amount(uint8_t* out, int128 units, int64_t base) noexcept nogil:
    """Write `base` plus `units` in decimal, without trailing zeros in the fraction.

    Returns the length, or 0 if the sum is outside the range of int64.
    """
    cdef uint8_t digits[40]
    cdef Py_ssize_t count = 0, length = 0, i
    cdef int128 rest
    units += <int128>base * UNIT
    rest = -units if units < 0 else units
    # The smallest integer cannot be negated.
    if rest < 0 or rest // UNIT > INT64_MAX and not (units < 0 and rest == (<int128>INT64_MAX + 1) * UNIT):
        return 0
    if units < 0:
        out[0] = c'-'
        length = 1
    while rest or count < 18:
        digits[count] = <uint8_t>(48 + <int>(rest % 10))
        rest //= 10
        count += 1
    i = count
    while i > 17:
        i -= 1
        out[length] = digits[i]
        length += 1
    count = 0
    while count < 17 and digits[count] == 48:
        count += 1
    if count < 17:
        out[length] = c'.'
        length += 1
        while i > count:
            i -= 1
            out[length] = digits[i]
            length += 1
    return length
