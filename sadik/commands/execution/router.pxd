cimport cython

from sadik.commands.core.command cimport Command
from sadik.commands.core.job cimport Job, Pipeline
from sadik.node.buckets.bucket cimport Bucket


cdef int _STAGE_KEYS_MAX, _REPLICA, _COORDINATOR


@cython.final
cdef class KeyRoutes:
    cdef dict bound, loose
    cdef set foreign


@cython.final
cdef class Router:
    cdef object _server, _name, _replication, _route
    cdef bint _is_local, _is_paused, _is_undecided
    cdef object _services
    cdef Bucket _bucket

    @cython.locals(key_count=Py_ssize_t, job=Job, at=Py_ssize_t, is_local=bint, taken=list, routes=KeyRoutes, stage=dict)
    cpdef dict next_stage(self, Pipeline pipeline)
    cdef _open(self, name)
    @cython.locals(may_cross=bint)
    cdef _wait_of(self, Pipeline pipeline, Job job)
    @cython.locals(together=list, need=int, is_transaction=bint, is_chosen=bint, command=Command)
    cdef _node_of(self, Pipeline pipeline, Job job)


cdef bint _may_share_stage(Job first, Job job, bint is_local) except -1
cdef bint _bind(Pipeline pipeline, list taken, Job job, KeyRoutes routes) except -1
