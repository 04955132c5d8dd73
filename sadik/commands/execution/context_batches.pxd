cimport cython

from sadik.commands.core.job cimport Job, Pipeline
from sadik.commands.core.session cimport Session


@cython.final
cdef class ContextBatches:
    cdef object _server, _resume
    cdef dict _runs

    @cython.locals(job=Job, jobs=list, session=Session)
    cpdef bint add(self, Pipeline pipeline, dict stage) except -1
    @cython.locals(pipeline=Pipeline, job=Job, jobs=list, stops=list)
    cdef _submit_some(self, bucket, options, list runs)
    @cython.locals(pipeline=Pipeline, job=Job, jobs=list)
    cpdef _answer(self, list runs, list stops, batch, numbers)
