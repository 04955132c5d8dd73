cpdef encode(reply, protocol)
