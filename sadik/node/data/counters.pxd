from sadik.kernels.native cimport typed, versions

cpdef bytes within_limits(bytes counter)
cpdef list live_parts(values, view)
cpdef created_at(parts)
cpdef bytes with_head(entries, parts, head)
