cimport cython

from sadik.commands.command cimport Command
from sadik.commands.job cimport Job, Pipeline


@cython.final
cdef class Router:
    cdef object _coordinator, _name, _bucket, _replication
    cdef bint _is_local

    @cython.locals(job=Job, at=Py_ssize_t, is_local=bint, is_mixed=bint, taken=list, bound=dict, loose=dict, foreign=set, stage=dict)
    cpdef dict next_stage(self, Pipeline pipeline)
    cdef _open(self, name)
    @cython.locals(together=list, command=Command)
    cdef _node_of(self, Pipeline pipeline, Job job)


cdef bint _fits(Job first, Job job, bint is_local) except -1
cdef bint _bind(Pipeline pipeline, list taken, Job job, dict bound, dict loose, set foreign) except -1
