from libc.stdint cimport int64_t


cdef class Log:
    # Only the attributes that requests use are declared.
    cdef dict __dict__
    cdef public object seq_next, losses


cdef class LogTail:
    cdef public object codec, handle, write_at
    cdef public int64_t tail, limit
    cdef public bint needs_space_check
