cimport cython

from sadik.commands.core.command cimport Command
from sadik.commands.core.job cimport Job, Pipeline, ReplyBudget
from sadik.commands.core.replies cimport is_reply
from sadik.commands.core.session cimport Session
from sadik.commands.core.values cimport Encoded, size_of
from sadik.env.clock cimport monotonic_ns


cdef Py_ssize_t _FINGERPRINTED_KEYS_MAX


@cython.final
cdef class ForwardedCommands:
    cdef object _payload_of, _answer
    cdef list jobs
    cdef Py_ssize_t left

    cpdef count(self, pipeline)


@cython.final
cdef class Forwarding:
    cdef object _server, _executor, _timeout_ms
    cdef object _add_command, _enqueue, _flush, _resume, _message_bytes_max
    cdef bint _is_stopped
    cdef object _services
    cdef readonly object service

    @cython.locals(job=Job, messages=dict)
    cpdef send(self, node, list runs)
    cdef _send(self, node, list runs)
    cpdef _request(self, node, list clients, timeout_ms, fingerprints, done)
    @cython.locals(pipeline=Pipeline, job=Job, jobs=list, session=Session, commands=list, clients=list)
    cdef list _clients_of(self, list runs, timeout_ms)
    @cython.locals(pipeline=Pipeline, job=Job, jobs=list, answers=list, first=Py_ssize_t, at=Py_ssize_t)
    cdef _take_replies(self, node, list runs, list replies, bint may_retry, bint is_lost)
    @cython.locals(pipeline=Pipeline, job=Job, jobs=list, keys=dict, by_bucket=dict, fingerprints=list)
    cdef list _fingerprints_of(self, node, list runs)
    cdef _words_of(self, Job job, set scripts)
    @cython.locals(pipeline=Pipeline, pipelines=list, sessions=dict, message=ForwardedCommands)
    cpdef _run_calls(self, list clients, sent, answer)
    cdef _add(self, Pipeline pipeline, words)


@cython.locals(job=Job, replies=list, size=Py_ssize_t)
cpdef bytes _packed(clients, Py_ssize_t bytes_max, list jobs)
@cython.locals(replies=list)
cdef list _replies_in(node, Py_ssize_t count, payload)
cdef _checked_and_decoded(node, reply)
@cython.locals(job=Job, is_lengthy=bint)
cdef bint _is_lengthy(list jobs) except -1
