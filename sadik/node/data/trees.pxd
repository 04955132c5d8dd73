cdef class Trees:
    # Only the attributes that writes use are declared.
    cdef dict __dict__
    cdef readonly dict forests
    cdef readonly object scan

    cpdef forest(self, n)
