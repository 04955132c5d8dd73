cdef class MessageOrder:
    # Only the attribute that each forwarded command uses is declared.
    cdef dict __dict__
    cdef readonly dict _latest
