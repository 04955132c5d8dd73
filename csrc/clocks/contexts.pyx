# Causal contexts, and the operations that carry them. The contract is sadik/kernels/reference/contexts.py.

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from version_set cimport LIMIT_ENTRIES, load32, load64, store64

from sadik.errors import InvalidRequest

cdef extern from "blake3.h" nogil:
    int b3_width
    int b3_width_max()
    void b3_keyed(const uint8_t* key, const uint8_t* data, size_t length, uint32_t* out)

cdef enum:
    # A buffer holds the digest, the body, the MAC, and two bytes of padding for base64.
    BODY = 16
    MAC_BYTES = 8
    BUFFER_BYTES = 1072
    TEXT_BYTES_MAX = 1400
    PUT_HEADER_BYTES = 9
    SIBLING_BYTES = 31

cdef const char* ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
cdef uint8_t sextets[256]
cdef int code
memset(sextets, 255, 256)
for code in range(64):
    sextets[<uint8_t>ALPHABET[code]] = code
b3_width = b3_width_max()


@cython.overflowcheck(False)
cpdef bytes encode(entries, bytes digest, bytes key, hint, uint64_t cleared_at):
    cdef uint8_t raw[BUFFER_BYTES]
    cdef uint32_t mac[8]
    cdef Py_ssize_t i, at, end = BODY + 2
    cdef list pairs = list(entries)
    if len(pairs) > LIMIT_ENTRIES or len(digest) != 16 or len(key) != 32:
        raise ValueError("cannot encode context: too many entries, or invalid digest or key length")
    memcpy(raw, <const char*>digest, BODY)
    raw[BODY], raw[BODY + 1] = 1, <int>(hint is not None) + 2 * (cleared_at != 0)
    if hint is not None:
        store64(raw + end, hint)
        end += 8
    if cleared_at:
        store64(raw + end, cleared_at)
        end += 8
    for actor, timestamp in pairs:
        store64(raw + end, actor)
        store64(raw + end + 8, timestamp)
        end += 16
    b3_keyed(key, raw, end, mac)
    memcpy(raw + end, mac, MAC_BYTES)
    raw[end + MAC_BYTES] = 0
    cdef bytes text = PyBytes_FromStringAndSize(NULL, (4 * (end + MAC_BYTES - BODY) + 2) // 3)
    cdef char* out = PyBytes_AS_STRING(text)
    for i in range(len(text)):
        at = BODY + (6 * i >> 3)
        out[i] = ALPHABET[(raw[at] << 8 | raw[at + 1]) >> (10 - (6 * i & 7)) & 63]
    return text


cdef inline Py_ssize_t first_entry(const uint8_t* raw) noexcept:
    return BODY + 2 + 8 * (raw[BODY + 1] & 1) + 4 * (raw[BODY + 1] & 2)


cdef inline uint64_t cleared_at_in(const uint8_t* raw) noexcept:
    return load64(raw + first_entry(raw) - 8) if raw[BODY + 1] & 2 else 0


# Decodes the base64 into a buffer. Returns the offset of the MAC, or 0 if the context is malformed.
@cython.overflowcheck(False)
cdef Py_ssize_t unpack(bytes text, uint8_t* raw) except -1:
    cdef uint32_t bits = 0, count = 0
    cdef uint8_t letter
    cdef Py_ssize_t at, first, end = BODY
    if not 24 <= len(text) <= TEXT_BYTES_MAX:
        return 0
    for letter in text:
        if sextets[letter] > 63:
            return 0
        bits, count = bits << 6 | sextets[letter], count + 6
        if count >= 8:
            count -= 8
            raw[end] = <uint8_t>(bits >> count)
            end += 1
    end, first = end - MAC_BYTES, first_entry(raw)
    if count == 6 or bits & ((1 << count) - 1) or raw[BODY] != 1 or raw[BODY + 1] > 3:
        return 0
    if not 0 <= end - first <= 16 * LIMIT_ENTRIES or (end - first) % 16:
        return 0
    if not cleared_at_in(raw) and (raw[BODY + 1] & 2 or first == end):
        return 0
    for at in range(first, end, 16):
        if not load64(raw + at + 8) or (at > first and load64(raw + at) <= load64(raw + at - 16)):
            return 0
    return end


cpdef tuple decode(bytes text, bytes digest, bytes key):
    cdef uint8_t raw[BUFFER_BYTES]
    cdef uint32_t mac[8]
    cdef Py_ssize_t at, end = unpack(text, raw)
    cdef list entries = []
    if not end or len(digest) != 16 or len(key) != 32:
        return None
    memcpy(raw, <const char*>digest, BODY)
    b3_keyed(key, raw, end, mac)
    if memcmp(raw + end, mac, MAC_BYTES):
        return None
    for at in range(first_entry(raw), end, 16):
        entries.append((load64(raw + at), load64(raw + at + 8)))
    return entries, cleared_at_in(raw)


cpdef tuple peek(bytes text):
    cdef uint8_t raw[BUFFER_BYTES]
    cdef Py_ssize_t at, end = unpack(text, raw)
    cdef dict clock = {}
    if not end:
        return None
    for at in range(first_entry(raw), end, 16):
        clock[load64(raw + at)] = load64(raw + at + 8)
    return clock, cleared_at_in(raw), load64(raw + BODY + 2) if raw[BODY + 1] & 1 else None


cpdef tuple decode_put(bytes payload):
    cdef const uint8_t* data = payload
    cdef Py_ssize_t start = PUT_HEADER_BYTES, end = PUT_HEADER_BYTES, size = len(payload)
    if size >= PUT_HEADER_BYTES:
        start += <Py_ssize_t>load32(data)
        end = start + <Py_ssize_t>load32(data + 4)
    if end > size:
        raise InvalidRequest("truncated put payload")
    return data[PUT_HEADER_BYTES:start], None if data[8] else data[end:size], data[start:end]


cpdef bytes encode_siblings(list siblings, bytes context, uint8_t kind):
    cdef uint8_t fields[SIBLING_BYTES + 4]
    cdef tuple sibling
    store64(fields, len(context) | len(siblings) << 16)
    cdef list parts = [fields[:4], context]
    for value in siblings:
        sibling = value[:]
        actor, timestamp, _, _, expires_at_ms, metadata, payload = sibling
        store64(fields, actor)
        store64(fields + 8, timestamp)
        store64(fields + 16, <uint64_t><int64_t>expires_at_ms)
        store64(fields + 24, kind | len(metadata) << 8 | len(payload) << 24)
        parts += (fields[:SIBLING_BYTES], metadata, payload)
    return b"".join(parts)
