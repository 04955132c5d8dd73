cimport cython
from libc.stdint cimport int64_t

from sadik.commands.core.command cimport Command
from sadik.commands.core.session cimport Session


@cython.final
cdef class Job:
    cdef public Command command
    cdef public object options, operation, reply, node, wait, handler, done, then, begun_ms, seed, result
    cdef public object arguments, first_arguments, calls, events, undelivered_reply
    cdef public list keys, written, earlier, inner, later
    cdef public dict watched, answers, loaded
    cdef public int need, disk_waits
    cdef public int64_t took_ns
    cdef public bint writes, is_blind, is_awaited, is_interrupted, has_tried
    cdef public Py_ssize_t log_first, log_stop, used_first, used_stop

    cpdef finish(self, reply)


@cython.final
cdef class ReplyBudget:
    cdef public Py_ssize_t left
    cdef public object on_spent


@cython.final
cdef class Pipeline:
    cdef public Session session
    cdef public object bucket, done, send, owner, sent, refusers, queue
    cdef public int64_t begun_ns, ended_ns, deadline_ns
    cdef public ReplyBudget budget
    cdef public list jobs
    cdef public Py_ssize_t at, shown, open, returns
    cdef public bint is_admitted, has_queued, has_waited
    cdef public bint may_wait, is_sent, is_part, is_ordered, is_held, is_closed, is_pending, has_watches

    @cython.locals(job=Job)
    cpdef Job next_job(self)
