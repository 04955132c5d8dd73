# Native key hashing, documented in sadik/kernels/reference/digest.py. The BLAKE3 arithmetic is in blake3.h.
# This file checks buffers and bounds, builds names, and applies the buckets' key placement.
#
# This file is over 600 lines, because hashing names and placing them share the code that parses names.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memcpy

from buffers cimport Py_buffer, PyBuffer_Release, acquire, acquire_writable
from hasher cimport call_hasher, hash_into
from keys cimport acquire_text, digest_text

from sadik.errors import InvalidRequest

cdef extern from "blake3.h" nogil:
    int B3_DIGEST
    const char* B3_NAME_OF_4_LANES
    int b3_width
    int b3_width_max()
    void b3_digest(const uint8_t* data, size_t length, uint8_t* out)
    ctypedef struct b3_batch:
        pass
    void b3_batch_start(b3_batch* batch, const uint8_t* stop)
    void b3_batch_add(b3_batch* batch, const uint8_t* data, size_t length, uint8_t* out)
    void b3_batch_finish(b3_batch* batch)

cdef extern from "placement.h" nogil:
    void fill_crc_table()
    unsigned slot_of_key(const uint8_t* key, Py_ssize_t length)
    void shuffle(uint8_t* digest, int bits, unsigned generation)

cdef extern from *:
    """
    #define swap_bytes64(word) __builtin_bswap64(word)
    """
    uint64_t swap_bytes64(uint64_t word) nogil

cdef enum:
    BUCKET_MAX = 255
    KEY_MAX = 65535
    # Names up to this length are put together on the stack.
    STACK_NAME = 1024
    # The leading bytes of a digest that contain the partition.
    TAG_BYTES = 2
    GENERATION_BYTES = 2
    # Redis Cluster has 2**14 slots.
    SLOT_BITS = 14
    # `digest_each` copies its inputs to the stack in groups of at most this many items and bytes.
    GROUP_ITEMS = 256
    GROUP_BYTES = 32768
    # The bytes of the partition number that follows the name of a single-partition bucket.
    PARTITION_BYTES = 2

cdef enum:
    BY_DIGESTS
    BY_TAGS
    BY_SLOTS
    TOGETHER

cdef Py_ssize_t COUNT_MAX = <Py_ssize_t>1 << 48
# The result if all slices are valid. A result of 0 or more is the index of the first invalid one.
cdef Py_ssize_t NONE_BAD = -1

DIGEST_BYTES = 16
SLOTS = 1 << SLOT_BITS
cdef dict path_widths = {"avx512": 16, "avx2": 8, B3_NAME_OF_4_LANES.decode("ascii"): 4, "portable": 1}
b3_width = b3_width_max()
PATHS = tuple(name for name, width in path_widths.items() if width <= b3_width)


def use_path(str name not None):
    global b3_width
    if name not in PATHS:
        raise ValueError(f"unsupported BLAKE3 implementation {name!r}; available: {', '.join(PATHS)}")
    b3_width = path_widths[name]


cdef inline bytes digest_by(hasher, const uint8_t* data, Py_ssize_t length):
    cdef bytes out = PyBytes_FromStringAndSize(NULL, B3_DIGEST)
    hash_into(hasher, data, length, <uint8_t*>PyBytes_AS_STRING(out))
    return out


def digest(data, /):
    cdef Py_buffer view
    # Most arguments are bytes. Using them directly saves 40 ns for the buffer protocol.
    if type(data) is bytes:
        return digest_by(None, <const uint8_t*>PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
    acquire(data, &view, 0, "data")
    try:
        return digest_by(None, <const uint8_t*>view.buf, view.len)
    finally:
        PyBuffer_Release(&view)


cdef inline int64_t item(const char* array, Py_ssize_t index) noexcept nogil:
    # Use memcpy, because a caller's slice of a buffer need not be aligned.
    cdef int64_t value
    memcpy(&value, array + 8 * index, 8)
    return value


cdef Py_ssize_t digest_slices(
    Py_ssize_t count, const uint8_t* data, int64_t size, const char* starts, const char* lengths, uint8_t* out
) noexcept nogil:
    # Each start and length is read only once, because `out` may overlap `starts`: a second read could see a
    # value that was never checked.
    cdef b3_batch batch
    cdef int64_t start, length
    cdef Py_ssize_t i
    b3_batch_start(&batch, data + size)
    for i in range(count):
        start = item(starts, i)
        length = item(lengths, i)
        if start < 0 or length < 0 or length > size or start > size - length:
            return i
        b3_batch_add(&batch, data + start, <size_t>length, out + B3_DIGEST * i)
    b3_batch_finish(&batch)
    return NONE_BAD


cdef Py_ssize_t digest_slices_by(
    hasher, Py_ssize_t count, const uint8_t* data, int64_t size, const char* starts, const char* lengths, uint8_t* out
) except -2:
    cdef int64_t start, length
    cdef Py_ssize_t i
    for i in range(count):
        start = item(starts, i)
        length = item(lengths, i)
        if start < 0 or length < 0 or length > size or start > size - length:
            return i
        call_hasher(hasher, data + start, length, out + B3_DIGEST * i)
    return NONE_BAD


cdef inline int check_count(Py_ssize_t count) except -1:
    # The upper bound keeps 16 * count from overflowing; no buffer is that long.
    if count < 0 or count > COUNT_MAX:
        raise ValueError(f"count {count} is out of range")
    return 0


def digest_many(Py_ssize_t count, data, starts, lengths, out, hasher=None):
    cdef Py_buffer data_view, starts_view, lengths_view, out_view
    cdef Py_ssize_t bad
    check_count(count)
    acquire(data, &data_view, 0, "data")
    try:
        acquire(starts, &starts_view, 8 * count, "starts")
        try:
            acquire(lengths, &lengths_view, 8 * count, "lengths")
            try:
                acquire_writable(out, &out_view, 16 * count, "out")
                try:
                    if hasher is None:
                        bad = digest_slices(
                            count, <const uint8_t*>data_view.buf, data_view.len,
                            <const char*>starts_view.buf, <const char*>lengths_view.buf, <uint8_t*>out_view.buf,
                        )
                    else:
                        bad = digest_slices_by(
                            hasher, count, <const uint8_t*>data_view.buf, data_view.len,
                            <const char*>starts_view.buf, <const char*>lengths_view.buf, <uint8_t*>out_view.buf,
                        )
                    if bad != NONE_BAD:
                        raise ValueError(
                            f"slice {bad} ({item(<const char*>starts_view.buf, bad)}, "
                            f"{item(<const char*>lengths_view.buf, bad)}) is out of bounds for "
                            f"{data_view.len} bytes"
                        )
                finally:
                    PyBuffer_Release(&out_view)
            finally:
                PyBuffer_Release(&lengths_view)
        finally:
            PyBuffer_Release(&starts_view)
    finally:
        PyBuffer_Release(&data_view)


def digest_each(items, str what not None, bytes prefixes=None):
    cdef tuple inputs = tuple(items)
    cdef Py_ssize_t count = len(inputs), prefix_length = 0 if prefixes is None else B3_DIGEST
    if prefixes is not None and len(prefixes) != B3_DIGEST * count:
        raise ValueError(f"{len(prefixes)} bytes of prefixes (16 each) do not match {count} items")
    cdef bytes digests = PyBytes_FromStringAndSize(NULL, B3_DIGEST * count)
    cdef uint8_t* out = <uint8_t*>PyBytes_AS_STRING(digests)
    cdef const uint8_t* prefix = <const uint8_t*>PyBytes_AS_STRING(prefixes or b"")
    cdef uint8_t group[GROUP_BYTES]
    cdef int64_t starts[GROUP_ITEMS]
    cdef int64_t lengths[GROUP_ITEMS]
    cdef Py_ssize_t i, length, waiting = 0, used = 0
    cdef Py_buffer view
    for i in range(count):
        acquire_text(inputs[i], &view, what)
        length = prefix_length + view.len
        # An oversized item also flushes the group, which keeps `out` in order. A group's slices are valid.
        if waiting == GROUP_ITEMS or used + length > GROUP_BYTES:
            digest_slices(waiting, group, GROUP_BYTES, <const char*>starts, <const char*>lengths, out)
            out += B3_DIGEST * waiting
            waiting = used = 0
        if length > GROUP_BYTES:
            PyBuffer_Release(&view)
            digest_text(prefix, prefix_length, inputs[i], what, out)
            out += B3_DIGEST
        else:
            if prefix_length:
                memcpy(group + used, prefix, B3_DIGEST)
            memcpy(group + used + prefix_length, view.buf, view.len)
            PyBuffer_Release(&view)
            starts[waiting], lengths[waiting] = used, length
            waiting += 1
            used += length
        prefix += prefix_length
    digest_slices(waiting, group, GROUP_BYTES, <const char*>starts, <const char*>lengths, out)
    return digests


cdef inline Py_ssize_t key_bytes(const uint8_t* name, Py_ssize_t length) noexcept nogil:
    """The length of the key's part of a name; -1 if the name is malformed."""
    cdef Py_ssize_t bytes
    if length < 3 or name[0] == 0 or length < 3 + <Py_ssize_t>name[0]:
        return -1
    bytes = 3 + <Py_ssize_t>name[0] + (<Py_ssize_t>name[1 + name[0]] << 8 | name[2 + name[0]])
    return bytes if bytes <= length else -1


cdef inline int move_to_key(hasher, const uint8_t* name, Py_ssize_t own, uint8_t* out, uint8_t* key) except -1:
    """Turn the hash in `out` into an element's digest, by prefixing half of its key's digest.

    The key's name is the first `own` bytes of `name`. Its digest is also written to `key`.
    """
    hash_into(hasher, name, own, key)
    memcpy(out + 8, out, 8)
    memcpy(out, key, 8)
    return 0


cdef struct Rules:
    # The sections of the `buckets` argument of `apply_tags`: hash tags, slots, single partition, and
    # generations.
    const uint8_t* known
    Py_ssize_t tags_end, slots_start, slots_end, together_start, together_end, total
    int bits
    # A cache of the last lookup: the name, its bucket's placement (`way`), partition and generation.
    const uint8_t* last
    int way
    unsigned partition, generation


cpdef bytes name_digest(name, bytes buckets=b"", hasher=None):
    cdef Py_buffer view
    cdef uint8_t key[16]
    cdef Py_ssize_t own
    cdef bytes out
    cdef Rules rules
    acquire(name, &view, 0, "name")
    try:
        own = key_bytes(<const uint8_t*>view.buf, view.len)
        if own < 0:
            raise InvalidRequest("invalid record name: cannot decode the bucket and key")
        out = digest_by(hasher, <const uint8_t*>view.buf, view.len)
        if own < view.len:
            move_to_key(hasher, <const uint8_t*>view.buf, own, <uint8_t*>PyBytes_AS_STRING(out), key)
        if buckets:
            open_rules(buckets, &rules)
            place_by_rules(hasher, &rules, <const uint8_t*>view.buf, view.len, <uint8_t*>PyBytes_AS_STRING(out))
        return out
    finally:
        PyBuffer_Release(&view)


cpdef bytes key_digests(list names, bytes buckets=b"", hasher=None):
    cdef Py_ssize_t i, count = len(names), at = 0
    for i in range(count):
        at += len(<bytes?>names[i])
    cdef bytes data = PyBytes_FromStringAndSize(NULL, at), out = PyBytes_FromStringAndSize(NULL, 16 * count)
    cdef bytes columns = PyBytes_FromStringAndSize(NULL, 16 * count)
    cdef int64_t* starts = <int64_t*>PyBytes_AS_STRING(columns)
    cdef int64_t* lengths = starts + count
    cdef const uint8_t* text = <const uint8_t*>PyBytes_AS_STRING(data)
    cdef uint8_t* digests = <uint8_t*>PyBytes_AS_STRING(out)
    cdef Rules rules
    at = 0
    for i in range(count):
        starts[i], lengths[i] = at, len(<bytes>names[i])
        memcpy(<uint8_t*>text + at, PyBytes_AS_STRING(names[i]), lengths[i])
        if key_bytes(text + at, lengths[i]) != lengths[i]:
            raise InvalidRequest("invalid record name: expected a top-level key")
        at += lengths[i]
    if hasher is None:
        digest_slices(count, text, at, <const char*>starts, <const char*>lengths, digests)
    else:
        digest_slices_by(hasher, count, text, at, <const char*>starts, <const char*>lengths, digests)
    if buckets:
        open_rules(buckets, &rules)
        for i in range(count):
            place_by_rules(hasher, &rules, text + starts[i], lengths[i], digests + 16 * i)
    return out


cpdef name_digests(Py_ssize_t count, data, starts, lengths, out, hasher=None):
    cdef Py_buffer data_view, starts_view, lengths_view, out_view
    cdef uint8_t key[16]
    cdef const uint8_t* name
    cdef const uint8_t* last = NULL     # name of the key whose digest is in `key`
    cdef uint8_t* digests
    cdef Py_ssize_t i, own, last_own = 0
    digest_many(count, data, starts, lengths, out, hasher)
    acquire(data, &data_view, 0, "data")
    acquire(starts, &starts_view, 8 * count, "starts")
    acquire(lengths, &lengths_view, 8 * count, "lengths")
    acquire_writable(out, &out_view, 16 * count, "out")
    digests = <uint8_t*>out_view.buf
    try:
        for i in range(count):
            name = <const uint8_t*>data_view.buf + item(<const char*>starts_view.buf, i)
            own = key_bytes(name, item(<const char*>lengths_view.buf, i))
            if own < 0:
                continue
            if own == item(<const char*>lengths_view.buf, i):
                # The elements of a key mostly follow the key itself.
                memcpy(key, digests + 16 * i, 16)
                last, last_own = name, own
            elif last != NULL and own == last_own and memcmp(name, last, own) == 0:
                memcpy(digests + 16 * i + 8, digests + 16 * i, 8)
                memcpy(digests + 16 * i, key, 8)
            else:
                move_to_key(hasher, name, own, digests + 16 * i, key)
                last, last_own = name, own
    finally:
        PyBuffer_Release(&out_view)
        PyBuffer_Release(&lengths_view)
        PyBuffer_Release(&starts_view)
        PyBuffer_Release(&data_view)


cdef void swap_tokens(Py_ssize_t count, const char* digests, char* out) noexcept nogil:
    cdef Py_ssize_t i
    cdef uint64_t token
    for i in range(count):
        memcpy(&token, digests + 16 * i, 8)
        token = swap_bytes64(token)
        memcpy(out + 8 * i, &token, 8)


def tokens(Py_ssize_t count, digests, out):
    cdef Py_buffer digests_view, out_view
    check_count(count)
    acquire(digests, &digests_view, 16 * count, "digests")
    try:
        acquire_writable(out, &out_view, 8 * count, "out")
        swap_tokens(count, <const char*>digests_view.buf, <char*>out_view.buf)
        PyBuffer_Release(&out_view)
    finally:
        PyBuffer_Release(&digests_view)


cdef inline int check_address(Py_ssize_t bucket_length, Py_ssize_t key_length) except -1:
    if not 1 <= bucket_length <= BUCKET_MAX:
        raise InvalidRequest(f"a bucket name must be 1 to {BUCKET_MAX} bytes, not {bucket_length}")
    if key_length > KEY_MAX:
        raise InvalidRequest(f"a key must be at most {KEY_MAX} bytes, not {key_length}")
    return 0


cdef inline void put_name(
    uint8_t* name, const void* bucket, Py_ssize_t bucket_length, const void* key, Py_ssize_t key_length
) noexcept nogil:
    name[0] = <uint8_t>bucket_length
    memcpy(name + 1, bucket, bucket_length)
    name[1 + bucket_length] = <uint8_t>(key_length >> 8)
    name[2 + bucket_length] = <uint8_t>(key_length & 255)
    memcpy(name + 3 + bucket_length, key, key_length)


cdef bytes name_of(const void* bucket, Py_ssize_t bucket_length, const void* key, Py_ssize_t key_length):
    check_address(bucket_length, key_length)
    cdef bytes name = PyBytes_FromStringAndSize(NULL, 3 + bucket_length + key_length)
    put_name(<uint8_t*>PyBytes_AS_STRING(name), bucket, bucket_length, key, key_length)
    return name


cdef bytes digest_of_name(const void* bucket, Py_ssize_t bucket_length, const void* key, Py_ssize_t key_length):
    cdef uint8_t stack[STACK_NAME]
    cdef Py_ssize_t length = 3 + bucket_length + key_length
    check_address(bucket_length, key_length)
    if length <= STACK_NAME:
        put_name(stack, bucket, bucket_length, key, key_length)
        return digest_by(None, stack, length)
    cdef uint8_t* heap = <uint8_t*>malloc(length)
    if heap is NULL:
        raise MemoryError
    put_name(heap, bucket, bucket_length, key, key_length)
    try:
        return digest_by(None, heap, length)
    finally:
        free(heap)


cpdef bytes address_name(bucket, key):
    cdef Py_buffer bucket_view, key_view
    if type(bucket) is bytes and type(key) is bytes:
        return name_of(
            PyBytes_AS_STRING(bucket), PyBytes_GET_SIZE(bucket), PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)
        )
    acquire(bucket, &bucket_view, 0, "bucket")
    try:
        acquire(key, &key_view, 0, "key")
        try:
            return name_of(bucket_view.buf, bucket_view.len, key_view.buf, key_view.len)
        finally:
            PyBuffer_Release(&key_view)
    finally:
        PyBuffer_Release(&bucket_view)


def address_digest(bucket, key, /):
    cdef Py_buffer bucket_view, key_view
    if type(bucket) is bytes and type(key) is bytes:
        return digest_of_name(
            PyBytes_AS_STRING(bucket), PyBytes_GET_SIZE(bucket), PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key)
        )
    acquire(bucket, &bucket_view, 0, "bucket")
    try:
        acquire(key, &key_view, 0, "key")
        try:
            return digest_of_name(bucket_view.buf, bucket_view.len, key_view.buf, key_view.len)
        finally:
            PyBuffer_Release(&key_view)
    finally:
        PyBuffer_Release(&bucket_view)


def element_name(bucket, key, int kind, element, /):
    if not 1 <= kind <= 255:
        raise InvalidRequest(f"an element kind must be 1 to 255, not {kind}")
    return address_name(bucket, key) + bytes((kind,)) + bytes(element)


cpdef bytes name_under(bytes key_name, unsigned char kind, bytes element):
    cdef Py_ssize_t length = len(key_name)
    cdef bytes name = PyBytes_FromStringAndSize(NULL, length + 1 + len(element))
    cdef char* out = PyBytes_AS_STRING(name)
    memcpy(out, PyBytes_AS_STRING(key_name), length)
    out[length] = <char>kind
    memcpy(out + length + 1, PyBytes_AS_STRING(element), len(element))
    return name


cpdef bytes element_digest(bytes name, bytes key_digest, hasher=None):
    if name is None or len(key_digest) != B3_DIGEST:
        raise ValueError("invalid arguments: expected a record name and a 16-byte digest")
    cdef bytes out = digest_by(hasher, <const uint8_t*>PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
    memcpy(PyBytes_AS_STRING(out) + 8, PyBytes_AS_STRING(out), 8)
    memcpy(PyBytes_AS_STRING(out), PyBytes_AS_STRING(key_digest), 8)
    return out


cdef int find_tag(const uint8_t* name, Py_ssize_t length, uint8_t* tagged, Py_ssize_t* size) noexcept nogil:
    """Write the address name of a key's hash tag to `tagged`, and its length to `size`; returns 0 without a tag.

    The tag lies between the first opening brace and the next closing one. A tag whose name would exceed STACK_NAME
    bytes is ignored.
    """
    cdef Py_ssize_t head, stop, first, last
    if length < 3 or length < 3 + <Py_ssize_t>name[0]:
        return 0
    head = 1 + <Py_ssize_t>name[0]
    stop = head + 2 + (<Py_ssize_t>name[head] << 8 | name[head + 1])
    if stop > length:
        return 0
    first = head + 2
    while first < stop and name[first] != c"{":
        first += 1
    first += 1
    last = first
    while last < stop and name[last] != c"}":
        last += 1
    if last >= stop or last == first or head + 2 + last - first > STACK_NAME:
        return 0
    memcpy(tagged, name, head)
    tagged[head] = <uint8_t>((last - first) >> 8)
    tagged[head + 1] = <uint8_t>((last - first) & 255)
    memcpy(tagged + head + 2, name + first, last - first)
    size[0] = head + 2 + last - first
    return 1


fill_crc_table()


def key_slot(bytes key not None, /):
    return slot_of_key(<const uint8_t*>PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))


cdef inline void put_in_partition(unsigned partition, int bits, uint8_t* digest) noexcept nogil:
    """Replace the first `bits` bits of a digest with the low bits of `partition`."""
    cdef unsigned head = (
        partition << (16 - bits) | (<unsigned>digest[0] << 8 | digest[1]) & 0xFFFF >> bits
    ) & 0xFFFF
    digest[0] = <uint8_t>(head >> 8)
    digest[1] = <uint8_t>(head & 255)


cdef Py_ssize_t end_of_buckets(
    const uint8_t* buckets, Py_ssize_t at, Py_ssize_t size, int number_bytes
) noexcept nogil:
    """Find the end of a list of buckets, each of which is followed by `number_bytes` bytes.

    Returns the offset of the terminating zero byte, or `size`, or more than `size` if an entry is truncated.
    """
    while at < size and buckets[at]:
        at += 1 + buckets[at] + number_bytes
    return at


cdef Py_ssize_t find_bucket(
    const uint8_t* buckets, Py_ssize_t at, Py_ssize_t stop, int number_bytes, const uint8_t* name
) noexcept nogil:
    """Find a name's bucket in a list of buckets; returns the offset after it, or 0."""
    while at < stop:
        if buckets[at] == name[0] and memcmp(buckets + at, name, 1 + buckets[at]) == 0:
            return at + 1 + buckets[at]
        at += 1 + buckets[at] + number_bytes
    return 0


cdef int open_rules(bytes buckets, Rules* rules) except -1:
    rules.known = <const uint8_t*>PyBytes_AS_STRING(buckets)
    rules.total = PyBytes_GET_SIZE(buckets)
    rules.slots_start = rules.slots_end = rules.together_start = rules.together_end = rules.total
    rules.tags_end = end_of_buckets(rules.known, 0, rules.total, 0)
    rules.bits = 0
    rules.last = NULL
    if rules.tags_end == rules.total:
        return 0
    rules.slots_start = rules.tags_end + 2
    rules.slots_end = end_of_buckets(rules.known, rules.slots_start, rules.total, 0)
    if rules.slots_end != rules.total:
        rules.together_start = rules.slots_end + 1
    rules.together_end = end_of_buckets(rules.known, rules.together_start, rules.total, PARTITION_BYTES)
    cdef Py_ssize_t end = rules.together_end
    if end + 1 < rules.total:
        end = end_of_buckets(rules.known, end + 1, rules.total, GENERATION_BYTES)
    if (
        end != rules.total
        or rules.slots_end + 1 == rules.total
        or rules.known[rules.tags_end + 1] > SLOT_BITS
    ):
        raise ValueError("the list of bucket placement rules is malformed")
    rules.bits = rules.known[rules.tags_end + 1]
    return 0


cdef inline void look_up(Rules* rules, const uint8_t* name) noexcept nogil:
    """Find the placement rule of a name's bucket. Neighbours in a batch mostly share their bucket."""
    cdef Py_ssize_t at
    if rules.last != NULL and rules.last[0] == name[0] and memcmp(rules.last, name, 1 + name[0]) == 0:
        return
    rules.last = name
    at = find_bucket(rules.known, rules.together_end + 1, rules.total, GENERATION_BYTES, name)
    rules.generation = <unsigned>rules.known[at] << 8 | rules.known[at + 1] if at else 0
    at = find_bucket(rules.known, rules.together_start, rules.together_end, PARTITION_BYTES, name)
    if at:
        rules.way = TOGETHER
        rules.partition = <unsigned>rules.known[at] << 8 | rules.known[at + 1]
    elif find_bucket(rules.known, rules.slots_start, rules.slots_end, 0, name):
        rules.way = BY_SLOTS
    else:
        rules.way = BY_TAGS if find_bucket(rules.known, 0, rules.tags_end, 0, name) else BY_DIGESTS


cdef int place_by_tag(hasher, const uint8_t* name, Py_ssize_t length, uint8_t* digest) except -1:
    # This is a separate function, because its large buffer would keep `place_by_rules` from being inlined.
    cdef uint8_t tagged[STACK_NAME]
    cdef uint8_t tag_digest[16]
    cdef Py_ssize_t size = 0
    if find_tag(name, length, tagged, &size):
        hash_into(hasher, tagged, size, tag_digest)
        memcpy(digest, tag_digest, TAG_BYTES)
    return 0


cdef inline int place_by_rules(hasher, Rules* rules, const uint8_t* name, Py_ssize_t length, uint8_t* digest) except -1:
    """Rewrite a digest according to its bucket's generation and key placement."""
    cdef Py_ssize_t own = key_bytes(name, length)
    if own < 0:
        return 0
    look_up(rules, name)
    if rules.generation:
        shuffle(digest, rules.bits, rules.generation)
    if rules.way == TOGETHER:
        put_in_partition(rules.partition, rules.bits, digest)
    elif rules.way == BY_SLOTS:
        put_in_partition(
            slot_of_key(name + 3 + name[0], own - 3 - name[0]) >> (SLOT_BITS - rules.bits), rules.bits, digest
        )
    elif rules.way == BY_TAGS:
        place_by_tag(hasher, name, length, digest)
    return 0


def apply_tags(Py_ssize_t count, data, starts, lengths, digests, bytes buckets not None, hasher=None):
    cdef Py_buffer data_view, starts_view, lengths_view, digests_view
    cdef int64_t start, length
    cdef Py_ssize_t i
    cdef Rules rules
    check_count(count)
    open_rules(buckets, &rules)
    acquire(data, &data_view, 0, "data")
    try:
        acquire(starts, &starts_view, 8 * count, "starts")
        try:
            acquire(lengths, &lengths_view, 8 * count, "lengths")
            try:
                acquire_writable(digests, &digests_view, 16 * count, "digests")
                try:
                    for i in range(count):
                        start = item(<const char*>starts_view.buf, i)
                        length = item(<const char*>lengths_view.buf, i)
                        if start < 0 or length < 0 or length > data_view.len or start > data_view.len - length:
                            continue
                        place_by_rules(
                            hasher, &rules, <const uint8_t*>data_view.buf + start, length,
                            <uint8_t*>digests_view.buf + 16 * i,
                        )
                finally:
                    PyBuffer_Release(&digests_view)
            finally:
                PyBuffer_Release(&lengths_view)
        finally:
            PyBuffer_Release(&starts_view)
    finally:
        PyBuffer_Release(&data_view)
