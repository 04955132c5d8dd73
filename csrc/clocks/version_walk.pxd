# Inline algorithms on encoded version sets: finding the newest value, merging, expiry and fingerprints.
#
# They scan entries and heads in order, and allocate nothing. The caller provides any output buffer.
# sadik/kernels/reference/versions.py explains the rules.

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcmp, memcpy

from clock_walk cimport LEFT_MORE, compare_clocks, merge_clocks
from version_set cimport (
    ENTRY_BYTES,
    FLAG_TOMBSTONE,
    HEAD_BYTES,
    Set,
    actor_of,
    body_bytes,
    expires_of,
    flags_of,
    is_ephemeral,
    is_typed,
    load64,
    timestamp_of,
    store64,
)


cdef inline bint is_live(const uint8_t* head, int64_t now_ms) noexcept nogil:
    return not flags_of(head) & FLAG_TOMBSTONE and (expires_of(head) == -1 or expires_of(head) > now_ms)


cdef inline bint has_types(const Set* source) noexcept nogil:
    """Whether a version set has a total or a head."""
    cdef Py_ssize_t i
    for i in range(source.value_count):
        if is_typed(source.heads + i * HEAD_BYTES):
            return True
    return False


cdef inline const uint8_t* newest_head(
    const Set* source, uint64_t visible_after, Py_ssize_t* body_start
) noexcept nogil:
    """The head of the newest untyped value above `visible_after` by (timestamp, actor), or NULL.

    Its body begins at `bodies + body_start`.
    """
    cdef Py_ssize_t i, offset = 0
    cdef uint64_t best = visible_after
    cdef const uint8_t* head = source.heads
    cdef const uint8_t* winner = NULL
    for i in range(source.value_count):
        # Values are sorted by actor, so of equal timestamps the later value wins.
        if timestamp_of(head) > visible_after and timestamp_of(head) >= best and not is_typed(head):
            best = timestamp_of(head)
            winner = head
            body_start[0] = offset
        offset += body_bytes(head)
        head += HEAD_BYTES
    return winner


cdef inline int by_actor(const uint8_t* left, const uint8_t* right) noexcept nogil:
    return -1 if actor_of(left) < actor_of(right) else actor_of(left) > actor_of(right)


cdef inline int by_timestamp(const uint8_t* left, const uint8_t* right) noexcept nogil:
    return -1 if timestamp_of(left) < timestamp_of(right) else timestamp_of(left) > timestamp_of(right)


cdef inline Py_ssize_t unite(
    const uint8_t* left, Py_ssize_t left_count, const uint8_t* right, Py_ssize_t right_count, uint8_t* out
) noexcept nogil:
    """Merge two arrays of entries into `out`, and return the count. `out=NULL` only counts."""
    cdef int relation
    return merge_clocks(
        left, left_count, right, right_count, ENTRY_BYTES, by_actor, by_timestamp, out, &relation
    )


cdef inline uint64_t seen_by(
    const uint8_t* entries, Py_ssize_t count, Py_ssize_t* cursor, uint64_t actor
) noexcept nogil:
    """The timestamp seen of `actor`, or 0. Successive calls must name actors in ascending order."""
    while cursor[0] < count and actor_of(entries + cursor[0] * ENTRY_BYTES) < actor:
        cursor[0] += 1
    if cursor[0] < count and actor_of(entries + cursor[0] * ENTRY_BYTES) == actor:
        return timestamp_of(entries + cursor[0] * ENTRY_BYTES)
    return 0


cdef inline Py_ssize_t mark_uncovered(
    Set* source, const uint8_t* covers, Py_ssize_t cover_count, uint8_t* keep
) noexcept nogil:
    """Mark the values that `covers` has not seen; returns how many."""
    cdef Py_ssize_t i, kept = 0, cursor = 0
    cdef const uint8_t* head = source.heads
    for i in range(source.value_count):
        keep[i] = timestamp_of(head) > seen_by(covers, cover_count, &cursor, actor_of(head))
        kept += keep[i]
        head += HEAD_BYTES
    return kept


cdef inline Py_ssize_t put_entries(
    uint8_t* out, const Set* source, uint64_t actor, uint64_t timestamp
) noexcept nogil:
    """Copy the entries of `source`, setting that of `actor` to `timestamp`. Returns the number written."""
    cdef Py_ssize_t before = 0, after
    while before < source.entry_count and actor_of(source.entries + before * ENTRY_BYTES) < actor:
        before += 1
    after = before
    if after < source.entry_count and actor_of(source.entries + after * ENTRY_BYTES) == actor:
        after += 1
    memcpy(out, source.entries, before * ENTRY_BYTES)
    out += before * ENTRY_BYTES
    store64(out, actor)
    store64(out + 8, timestamp)
    memcpy(out + ENTRY_BYTES, source.entries + after * ENTRY_BYTES, (source.entry_count - after) * ENTRY_BYTES)
    return source.entry_count + 1 - (after - before)


cdef inline uint64_t greatest_timestamp(const uint8_t* entries, Py_ssize_t count) noexcept nogil:
    cdef uint64_t greatest = 0
    cdef Py_ssize_t i
    for i in range(count):
        if timestamp_of(entries + i * ENTRY_BYTES) > greatest:
            greatest = timestamp_of(entries + i * ENTRY_BYTES)
    return greatest


cdef inline int64_t all_gone_at(const Set* source) noexcept nogil:
    """The expiry of the set's last value: 0 without values, -1 if one never expires or an actor is not ephemeral."""
    cdef Py_ssize_t i
    cdef int64_t last = 0
    for i in range(source.entry_count):
        if not is_ephemeral(actor_of(source.entries + i * ENTRY_BYTES)):
            return -1
    for i in range(source.value_count):
        if expires_of(source.heads + i * HEAD_BYTES) < 0:
            return -1
        last = max(last, expires_of(source.heads + i * HEAD_BYTES))
    return last


cdef inline int64_t first_expiry(const Set* source, int64_t after_ms) noexcept nogil:
    """The earliest expiry after `after_ms` among the set's values; -1 for none."""
    cdef Py_ssize_t i
    cdef int64_t first = -1, expires
    for i in range(source.value_count):
        expires = expires_of(source.heads + i * HEAD_BYTES)
        if expires > after_ms and (first < 0 or expires < first):
            first = expires
    return first


cdef inline int64_t due_after(int64_t expires, const Set* met, int64_t now_ms) noexcept nogil:
    """The deadline to add for a set whose first value expires at `expires`.

    It is -1 if nothing expires, or if the previous set `met` has a pending deadline that is no later.
    """
    cdef int64_t known
    if expires < 0:
        return -1
    known = first_expiry(met, now_ms)
    return -1 if 0 <= known <= expires else expires


cdef struct Walk:
    # The size of a merge's result, and whether each side's values differ from it.
    Py_ssize_t value_count
    Py_ssize_t body_total
    bint left_differs
    bint right_differs


cdef inline bint is_below(Set* left, Set* right) noexcept nogil:
    """Whether the vector clock of `right` descends from that of `left`."""
    return left.entry_count <= right.entry_count and not LEFT_MORE & compare_clocks(
        left.entries, left.entry_count, right.entries, right.entry_count, ENTRY_BYTES, by_actor, by_timestamp
    )


cdef inline void walk_values(Set* left, Set* right, Walk* walk, uint8_t* out_head, uint8_t* out_body) noexcept nogil:
    """Merge the values of both sides in dot order, and update `walk`. `out_head=NULL` only counts."""
    cdef Py_ssize_t i = 0, j = 0, left_cursor = 0, right_cursor = 0
    cdef const uint8_t* left_head = left.heads
    cdef const uint8_t* right_head = right.heads
    cdef const uint8_t* left_body = left.bodies
    cdef const uint8_t* right_body = right.bodies
    cdef const uint8_t* head
    cdef const uint8_t* body
    cdef uint64_t left_actor, right_actor
    cdef int order, content
    while i < left.value_count or j < right.value_count:
        if j == right.value_count:
            order = -1
        elif i == left.value_count:
            order = 1
        else:
            left_actor = actor_of(left_head)
            right_actor = actor_of(right_head)
            order = (left_actor > right_actor) - (left_actor < right_actor)
            if order == 0:
                order = (
                    timestamp_of(left_head) > timestamp_of(right_head)
                ) - (timestamp_of(left_head) < timestamp_of(right_head))
        head = NULL
        if order < 0:
            if timestamp_of(left_head) > seen_by(
                right.entries, right.entry_count, &right_cursor, actor_of(left_head)
            ):
                head = left_head
                body = left_body
                walk.right_differs = True
            else:
                walk.left_differs = True
        elif order > 0:
            if timestamp_of(right_head) > seen_by(
                left.entries, left.entry_count, &left_cursor, actor_of(right_head)
            ):
                head = right_head
                body = right_body
                walk.left_differs = True
            else:
                walk.right_differs = True
        else:
            # A dot should name one value. If it ever names two, all replicas must still keep the same one.
            content = memcmp(left_head, right_head, HEAD_BYTES)
            if content == 0:
                content = memcmp(left_body, right_body, body_bytes(left_head))
            if content < 0:
                walk.left_differs = True
            elif content > 0:
                walk.right_differs = True
            head = left_head if content >= 0 else right_head
            body = left_body if content >= 0 else right_body
        if head != NULL:
            if out_head != NULL:
                memcpy(out_head, head, HEAD_BYTES)
                memcpy(out_body, body, body_bytes(head))
                out_head += HEAD_BYTES
                out_body += body_bytes(head)
            walk.value_count += 1
            walk.body_total += body_bytes(head)
        if order <= 0:
            left_body += body_bytes(left_head)
            left_head += HEAD_BYTES
            i += 1
        if order >= 0:
            right_body += body_bytes(right_head)
            right_head += HEAD_BYTES
            j += 1


@cython.overflowcheck(False)
cdef inline uint64_t mix(uint64_t word) noexcept nogil:
    """A bijection in which each input bit moves each output bit (splitmix64's last steps)."""
    word ^= word >> 30
    word *= <uint64_t>0xBF58476D1CE4E5B9
    word ^= word >> 27
    word *= <uint64_t>0x94D049BB133111EB
    return word ^ (word >> 31)


@cython.overflowcheck(False)
cdef inline uint64_t fingerprint_of(const uint8_t* digest, Set* source) noexcept nogil:
    cdef uint64_t state = mix(load64(digest) + <uint64_t>0x9E3779B97F4A7C15)
    cdef Py_ssize_t i
    if source.value_count == 0:
        return 0
    state = mix((state ^ load64(digest + 8)) + <uint64_t>0x9E3779B97F4A7C15)
    for i in range(source.value_count):
        state = mix((state ^ actor_of(source.heads + i * HEAD_BYTES)) + <uint64_t>0x9E3779B97F4A7C15)
        state = mix((state ^ timestamp_of(source.heads + i * HEAD_BYTES)) + <uint64_t>0x9E3779B97F4A7C15)
    return state if state else 1
