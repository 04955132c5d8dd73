cimport cython
from libc.stdint cimport int64_t

from sadik.comms.silence cimport Silence
from sadik.kernels.native cimport frames
from sadik.kernels.native.frames cimport Writer

cdef Py_ssize_t _DIRECT_BYTES_MAX


@cython.final
cdef class Link:
    cdef readonly Writer writer
    cdef readonly Silence silence
    cdef readonly Py_ssize_t unchecked_bytes
    cdef public object wire, stream, compression, counters, identity, lane
    cdef public bint has_request, dialled_by_us, up, ended, resting
    cdef public int64_t opened_ns, up_ns
    cdef object _owner, _clock, _greeting, _is_closing
    cdef int64_t _pings, _timed_ping, _timed_ping_ns, _pinged_ns, _bytes_in, _heard_ns, _frames_out, _sent_ns
    cdef int64_t _taken_bytes, _taken_ns, _used, _used_ns, _awake_ns
    cdef int _descriptor
    cdef bint _may_have_queue

    cdef _update_rest(self, int64_t now_ns)
    @cython.locals(sent=Py_ssize_t)
    cpdef write(self, bytes data)
