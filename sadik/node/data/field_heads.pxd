from sadik.kernels.native cimport typed, versions

cpdef bytes with_expiry(bytes stored, view, actor, stamp, expires_at_ms, forgotten)
cdef _metadata_of(value, reach)
