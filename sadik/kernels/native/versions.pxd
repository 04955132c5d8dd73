# The functions that compiled modules call directly. Their contract is ../reference/versions.py.

from libc.stdint cimport int64_t, uint64_t


cpdef uint64_t timestamp_max(data) except? 0
cpdef int64_t all_gone_at(data) except? -2
cpdef int64_t next_expiry(data, int64_t after_ms) except? -2
cpdef ephemeral(actor)
cpdef bytes replace(
    bytes current, uint64_t actor, uint64_t timestamp, int flags, int kind, expires_at_ms, metadata, payload
)
cpdef bytes forget(data, horizon)
cpdef uint64_t fingerprint(digest, data) except? 0
