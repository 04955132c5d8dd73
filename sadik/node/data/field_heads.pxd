from sadik.kernels.native cimport typed, versions

cpdef bytes with_expiry(bytes stored, view, actor, timestamp, expires_at_ms, forgotten)
cpdef metadata_of(value, reach)
