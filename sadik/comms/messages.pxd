cdef dict _DECODERS

cpdef decoded(payload, kind)
