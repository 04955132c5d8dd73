cimport cython

from sadik.commands.core.job cimport Job, Pipeline
from sadik.commands.execution.request_queue cimport RequestQueue
from sadik.commands.core.session cimport Session


@cython.final
cdef class AdmissionControl:
    cdef object _server, _config, _submit
    cdef dict _queues

    @cython.locals(session=Session, queue=RequestQueue, kind=tuple)
    cpdef bint passes(self, Pipeline pipeline, Job job) except -1
    @cython.locals(queue=RequestQueue)
    cpdef leave(self, Pipeline pipeline)


cdef _enter(RequestQueue queue, Pipeline pipeline)
@cython.locals(job=Job, size=Py_ssize_t)
cdef Py_ssize_t _written_bytes(list jobs) except -1
