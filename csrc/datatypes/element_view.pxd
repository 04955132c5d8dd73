# Computes the visible value of an element, with its timestamps and fingerprint. These functions are inline,
# for collection_index.pyx.

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint64_t

from type_view cimport View, is_total, since_of, view_set
from version_set cimport FLAG_TOMBSTONE, HEAD_BYTES, Set, actor_of, body_bytes, flags_of, timestamp_of
from version_walk cimport mix

cdef extern from *:
    """
    /* In C because sums of hashes are meant to overflow, which the debug build would report. */
    static inline uint64_t step(uint64_t state) { return state + 0x9E3779B97F4A7C15ull; }
    static inline uint16_t checksum_of(const char* value, size_t length) {
        uint64_t state = 0, word;
        for (; length >= 8; value += 8, length -= 8) {
            memcpy(&word, value, 8);
            state = (state ^ state >> 32 ^ word) * 0x9E3779B97F4A7C15ull;
        }
        word = 0;
        memcpy(&word, value, length);
        return (uint16_t)((state ^ state >> 32 ^ word) * 0x9E3779B97F4A7C15ull >> 48);
    }
    """
    uint64_t step(uint64_t state) nogil
    uint16_t checksum_of(const char* value, size_t length) nogil

# The visible state of an element.
cdef struct Shown:
    View view
    uint64_t newest     # a clear at or above this timestamp hides the element
    uint64_t oldest     # a clear below this timestamp changes nothing
    uint64_t print      # fingerprint


cdef inline bint look_at(
    const Set* source, uint64_t low, uint64_t visible_after, int64_t now_ms, Shown* out
) noexcept nogil:
    """Read an element's version set above the clear timestamp `visible_after`. False if nothing is visible."""
    cdef Py_ssize_t i, offset = 0
    cdef uint64_t since
    cdef const uint8_t* head = source.heads
    view_set(source, visible_after, now_ms, True, &out.view)
    if out.view.value == NULL and not out.view.counts:
        return False
    out.newest = out.oldest = out.view.written if out.view.value != NULL else 0
    out.print = low
    for i in range(source.value_count):
        if not flags_of(head) & FLAG_TOMBSTONE:
            # Tombstones are left out of the fingerprint, because replicas purge them at different times.
            out.print = mix(step(out.print ^ actor_of(head)))
            out.print = mix(step(out.print ^ timestamp_of(head)))
            since = since_of(head, source.bodies + offset) if is_total(head) else 0
            if since > out.view.cleared_at:
                out.oldest = since if out.newest == 0 else min(out.oldest, since)
                out.newest = max(out.newest, since)
        offset += body_bytes(head)
        head += HEAD_BYTES
    return True


cdef inline uint64_t print_of(const Set* source) noexcept nogil:
    """Fingerprint of a key's own record; not 0."""
    cdef Py_ssize_t i
    cdef uint64_t state = 1
    for i in range(source.value_count):
        state = mix(step(state ^ actor_of(source.heads + i * HEAD_BYTES)))
        state = mix(step(state ^ timestamp_of(source.heads + i * HEAD_BYTES)))
    return state if state else 1
