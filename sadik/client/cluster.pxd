cimport cython

from sadik.client.pool cimport Pool
from sadik.client.routes cimport Routes


cdef object ErrorReply, Lost, get_running_loop, _get_running_loop
cdef double inf


cdef class Operation:
    cdef public object digest, request, key, hint, options, reply, failure
    cdef public bint writes, may_be_stale, was_stale
    cdef readonly list tried


cdef class Cluster:
    cdef readonly object limits, _loop, _refresh_requested
    cdef readonly Routes _routes
    cdef readonly dict _pools
    cdef readonly list _seeds, _usable
    cdef public object ttl_ms_min, _entropy
    cdef public bint is_strong, has_resolver
    cdef public Py_ssize_t stale, _refreshes_failed
    cdef object _greeting, _site, _refresher, _names, _retired, _clones
    cdef Cluster _original
    cdef Py_ssize_t _requests, _retries, _unknown, _refreshes

    cdef bint _is_own_loop(self) except -1
    cdef _check_open(self)
    @cython.locals(first=Operation, operation=Operation, requests=list)
    cdef _send(self, Pool pool, group, until)
    cdef _record_replies(self, group, list replies, until)
    @cython.locals(owner=Cluster)
    cpdef _record_reply(self, Operation operation, reply, until)
    cpdef Pool _choose(self, Operation operation)
    @cython.locals(routes=Routes, pool=Pool, best=Pool, cost=double, least=double)
    cdef Pool _best_preferred(self, Operation operation, bint is_local, double now)
