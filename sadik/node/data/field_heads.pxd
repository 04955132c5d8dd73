from sadik.kernels.native cimport typed, versions

cpdef bytes with_expiry(bytes stored, view, actor, timestamp, expires_at_ms, purged_before)
cpdef metadata_of(value, survived_through)
