cimport cython
from libc.stdint cimport int64_t

from sadik.env.clock cimport monotonic_ns


@cython.final
cdef class RequestQueue:
    cdef readonly object waiting
    cdef object _load, _clock, _node, _owner, _loop
    cdef dict _in_flight_entries
    cdef int64_t _busy_count, _uncongested_count, _bytes_max, _count, _bytes, _shed
    cdef int64_t _triggered_ns, _dequeued_ns, _shedding_until_ns, _decayed_ns
    cdef double _completed, _share, _dequeued, _abandoned, _departures
    cdef bint _is_due, _is_polling

    cpdef bint is_open(self) except -1
    @cython.locals(now_ns=int64_t, age_ns=int64_t, target_ns=int64_t, is_late=bint, is_congested=bint, window=double)
    cpdef bint has_room(self) except -1
    cpdef enter(self, entry, int64_t count, int64_t size)
    @cython.locals(now_ns=int64_t)
    cpdef leave(self, entry)
    @cython.locals(count=int64_t, size=int64_t, begun_ns=int64_t, lateness=double)
    cdef int64_t _remove(self, entry, int64_t now_ns) except -1
    @cython.locals(elapsed_ns=int64_t)
    cdef _decay(self, int64_t now_ns)
    @cython.locals(recent_ns=double, kept=double, work=int64_t)
    cdef int64_t _dequeue(self, request, int64_t now_ns) except -1
    cpdef add(self, request)
    @cython.locals(now_ns=int64_t)
    cpdef take(self)
    @cython.locals(since_ns=int64_t, is_old=bint)
    cpdef bint shed(self, request, int64_t now_ns) except -1
