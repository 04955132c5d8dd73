# C declarations of the in-memory collections, for the compiled modules that call them directly. They are
# documented in ../reference/collection_index.py.

cimport cython
from cpython.ref cimport PyObject
from libc.stdint cimport int64_t, uint8_t, uint64_t

from ranking cimport Element, Order
from sadik.kernels.native.batch cimport Batch
from version_set cimport Set


cdef struct Slot:
    uint64_t number         # the first half of a digest
    PyObject* members       # NULL in a free slot


# One bound of a lexicographical range.
cdef struct Limit:
    const char* name
    Py_ssize_t length
    int side                # 1 for a lower bound, -1 for an upper bound
    bint is_open
    bint is_beyond          # unbounded: every name satisfies it


@cython.final
@cython.no_gc
cdef class CollectionIndex:
    cdef readonly bytes key
    cdef readonly int kind
    cdef readonly uint64_t cleared_at
    cdef readonly uint64_t fingerprint
    cdef Py_ssize_t size        # bytes of memory, not counting `order`
    cdef readonly uint64_t record_print
    cdef object record_, add_up
    cdef readonly object hasher
    cdef public bint is_whole
    cdef public object holder
    cdef Element** buckets
    cdef int bits               # the hash table has 2**bits buckets
    cdef Element** halves       # during a rehash: the doubled table, used for buckets below `split`
    cdef Py_ssize_t split
    cdef Element** all
    cdef Py_ssize_t count, capacity
    cdef Order order
    cdef bint has_order, has_scores, has_expiries, is_marked
    cdef bint is_sorted         # `all` is in the order of names
    cdef bint must_reload_to_clear    # a later clear might cancel a field's expiry and revive its increments
    cdef readonly int64_t expired_at_ms
    cdef uint64_t* notes        # ring buffer of the `low` of recent changes; NULL until one follows a mark
    cdef uint64_t changes, history_start
    cdef object read
    cdef Py_ssize_t long_bytes, spare_bytes_max, read_bytes_max, disk_bytes
    cdef readonly Py_ssize_t spare_bytes
    cdef readonly bint is_outdated
    cdef bytes sought_name      # the name that the last lookup read from disk, and its `low`
    cdef uint64_t sought_low

    cpdef Py_ssize_t bytes_whole(self) noexcept
    cdef inline uint8_t flags_for(self, Py_ssize_t name_length, Py_ssize_t value_length) noexcept
    cdef inline void account(self, const Element* element, int sign) noexcept
    cdef tuple stored(self, const Element* element)
    cdef int fail(self) except -1
    cdef inline bytes name(self, const Element* element)
    cdef bytes value_on_disk(self, const Element* element)
    cdef int check_read(self, Element** elements, Py_ssize_t count, int part) except -1
    cdef int check_size(self, Py_ssize_t size) except -1
    cdef list load_from_disk(self, Element** elements, Py_ssize_t count, int part)
    cdef inline void locate(self, const Element* element, Py_ssize_t* block, Py_ssize_t* index) noexcept
    cdef inline void unrank(self, const Element* element) noexcept
    cdef inline Element** find(self, uint64_t low) noexcept
    cdef inline Element* half(self, Py_ssize_t number) noexcept
    cdef Element* find_name(self, name) except? NULL
    cdef int grow(self) except -1
    cdef int clear(self) except -1
    cdef int reinsert(self, Element* element) except -1
    cdef inline bint is_own_element(self, const uint8_t* name, Py_ssize_t length) noexcept
    cdef int take(
        self, uint64_t low, const char* name, Py_ssize_t name_length, const Set* source, bint is_stored
    ) except -1
    cdef int replace(
        self, Element** link, Element* old, uint64_t low, const char* name, Py_ssize_t name_length, double score,
        Py_ssize_t value_length, uint8_t flags
    ) except -1
    cdef int drop(self, Element** link) except -1
    cpdef Py_ssize_t bytes_used(self) noexcept
    cpdef put(self, digest, name, stored)
    cpdef uint64_t mark(self) except? 0
    cpdef remove(self, digest)
    cpdef advance_cleared_at(self, uint64_t cleared_at)
    cpdef int64_t next_expiry(self) noexcept
    cpdef Py_ssize_t count_expired(self, int64_t now_ms) noexcept
    cpdef expire(self, int64_t now_ms)
    cdef int sort_small(self) except -1
    cdef bytes value(self, const Element* element)
    cpdef bytes encode(self, int part, int protocol)
    cdef int check_sorted(self) except -1
    cdef Py_ssize_t rank_of_name(self, name, bint behind) except -1
    cdef tuple run_of_names(self, const Limit* start_bound, const Limit* stop_bound, bint reverse)
    cdef Element** ranked(self, Py_ssize_t* first, Py_ssize_t* stop) except? NULL
    cpdef list entries(self, Py_ssize_t first, Py_ssize_t stop)
    cpdef list names(self)
    cpdef list values(self)
    cpdef score(self, name)
    cpdef rank(self, name)
    cpdef list range(self, Py_ssize_t first, Py_ssize_t stop, bint reverse=*)
    cpdef tuple by_score(self, double low, double high, bint low_open=*, bint high_open=*)
    cpdef list random(self, Py_ssize_t count, uint64_t seed, bint repeats=*)
    cpdef bytes name_at(self, Py_ssize_t rank)
    cpdef bytes encode_range(self, Py_ssize_t first, Py_ssize_t stop, bint reverse, bint scores, int protocol)
    cpdef bytes get(self, name)
    cpdef tuple by_name(self, low, high, bint low_open=*, bint high_open=*, bint reverse=*)


@cython.final
cdef class Index:
    cdef Slot* slots            # 2**bits, with linear probing; at least half of them are free
    cdef int bits
    cdef uint64_t factor
    cdef Py_ssize_t count

    cdef Slot* find(self, uint64_t number) noexcept
    cdef int resize(self, int bits) except -1
    cdef uint64_t number(self, digest) except? 0
    cpdef CollectionIndex get(self, digest)
    cpdef update(self, Batch batch)
    cdef int forget(self, uint64_t number) except -1
    cpdef prefetch(self, bytes digests)
    cdef void prefetch_window(self, const uint8_t* digests, Py_ssize_t count) noexcept


cpdef bytes score_text(double score)
