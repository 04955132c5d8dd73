from sadik.kernels.native cimport typed, versions

cpdef bytes with_expiry(bytes stored, view, actor, stamp, expires_at_ms, forgotten)
cpdef metadata_of(value, reach)
