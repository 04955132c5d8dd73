cimport cython

from sadik.commands.command cimport Command
from sadik.commands.executor cimport Executor
from sadik.commands.job cimport Budget, Job, Pipeline
from sadik.commands.replies cimport encode
from sadik.commands.session cimport Session


@cython.final
cdef class Round:
    cdef public object gathering, arrived_ns
    cdef public bint in_flight
    cdef public list lanes
    cdef public Py_ssize_t unanswered


@cython.final
cdef class Asker:
    cdef public object connection
    cdef public Round round
    cdef public Py_ssize_t sent
    cdef public bint is_awaited, is_answered


@cython.final
cdef class Pipelines:
    cdef object _coordinator, _instruments, _clock, _done, _on_spent
    cdef Executor _executor
    cdef Py_ssize_t _reply_bytes_max

    @cython.locals(pipeline=Pipeline, asker=Asker, round_=Round, pipelines=list, session=Session, count=Py_ssize_t, together=Py_ssize_t)
    cpdef run(self, commands, gathering, arrived_ns, bint loading)
    @cython.locals(plain=Py_ssize_t, job=Job, command=Command)
    cdef _fill(self, Pipeline pipeline, connection, Py_ssize_t most)
    @cython.locals(job=Job, at=Py_ssize_t, parts=list, is_on=bint, session=Session)
    cdef bytes _encoded(self, Pipeline pipeline, Asker asker)
    cdef bint _is_long(self, Pipeline pipeline, bytes data) except -1
    @cython.locals(round_=Round, session=Session)
    cdef _end(self, Pipeline pipeline, Asker asker)
    @cython.locals(asker=Asker)
    cpdef _answer(self, Pipeline pipeline)


cdef _next_command(connection, lane)
