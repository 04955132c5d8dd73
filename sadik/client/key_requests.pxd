cimport cython

from sadik.client.cluster cimport Cluster, Operation
from sadik.client.contexts cimport Contexts, seen_in, stale_until_ms
from sadik.client.replies cimport encode


cdef object _NOT_RUN, as_bytes, _address_digest, Reply, Sibling, SadikError


@cython.final
cdef class _Read(Operation):
    cdef public object seen, result, stale_until_ms


@cython.final
cdef class KeyRequests:
    cdef Cluster _cluster
    cdef object _bucket
    cdef Contexts _contexts
    cdef bint _monotonic

    cdef bint _checks_staleness(self, Operation operation) except -1
    @cython.locals(read=_Read)
    cdef _new_read(self, name, extra, may_be_stale)
    @cython.locals(words=list)
    cdef bytes _get_command(self, name, extra)
    cdef bint _record_attempt(self, _Read read) except -1
    cdef _finish_read(self, _Read read)
    @cython.locals(write=Operation)
    cdef _new_write(self, name, payload, context, extra)
    cdef _finish_write(self, Operation write, is_delete, ttl_ms)


cdef list _arguments(options)
cpdef read_reply(reply)
cdef _sibling(value)
cpdef write_reply(reply)
cdef _unwrap(result)
