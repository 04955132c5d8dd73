cimport cython

from sadik.client.connection cimport Connection, PendingRequest


cdef object Lost
cdef double _SMOOTHING, _UNMEASURED_LATENCY_S, _BATCH_DISCOUNT
cdef Py_ssize_t _PIPELINE_MAX


@cython.final
cdef class Pool:
    cdef readonly object address
    cdef public object site
    cdef public Py_ssize_t in_flight, failures
    cdef public double latency_s, _backoff_until
    cdef readonly list _connections
    cdef object _greeting, _limits, _names, _queued, _opening, _timer
    cdef double _attempt_timeout_s, _heard_at, _busy_since, _timer_due
    cdef Py_ssize_t _granted
    cdef bint _retired
    cdef dict _shared

    cpdef bint should_avoid(self, double now) except -1
    @cython.locals(busy=Py_ssize_t, latency_s=double, connection=Connection)
    cpdef double read_cost(self) except -1
    @cython.locals(pending=PendingRequest)
    cdef _send(self, Connection connection, bytes request, double until, bint writes, bint pipelined)
    cpdef _on_reply(self, PendingRequest request, double now)
    cdef double _due(self, PendingRequest request, Connection connection) except? -1
    cdef _wake_at(self, double due)
    cdef bint _has_slot(self) except -1
    cdef _grant_slots(self)
    @cython.locals(shared=Connection)
    cdef Connection _current_pipeline(self, bint writes)
    @cython.locals(connection=Connection)
    cdef Connection _ready_connection(self, bint writes, bint pipelined)
