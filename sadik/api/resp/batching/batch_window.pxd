cimport cython

from sadik.comms.gathering cimport Gathering
from sadik.env.clock cimport monotonic_ns
from sadik.kernels.native.resp cimport ReadyQueue

cdef double _GATHER_MAX_S
cdef long long _IDLE_NS, _PAUSE_MIN_NS, _PAUSE_MAX_NS
cdef int _PAUSE_CLIENTS_MIN, _SKIPPED_WAITS_MAX


@cython.final
cdef class BatchWindow:
    cdef public object _timer
    cdef public dict awaited
    cdef public double _average_latency_s
    cdef object _turn, _has_others, _clock, _loop, _pause
    cdef bint _waits, _is_gathered
    cdef double _until_s
    cdef long long _answered_ns, _client_gap_ns, _sample_start_ns, _sample_clients
    cdef int _waits_to_skip, _waits_to_skip_next
    cdef public ReadyQueue ready_queue
    cdef public long long arrived_ns
    cdef Gathering _gathering

    cpdef take(self)
    cpdef on_sent(self, requests)
    @cython.locals(took_s=double)
    cpdef on_answered(self, requests, buffers, long long arrived_ns, long long now_ns)
    cdef double _answer_wait_s(self) except? -1
    cdef bint _awaits(self, long long now_ns) except -1
    @cython.locals(missing=cython.longlong)
    cdef _wait_for_clients(self, long long now_ns)
    @cython.locals(missing=cython.longlong, pause_ns=cython.longlong)
    cpdef _pause_for_clients(self, long long missing_before)
    cdef _wait(self, double seconds)
    cdef _end_wait(self)
