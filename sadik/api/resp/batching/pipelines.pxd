cimport cython
from libc.stdint cimport int64_t

from sadik.node.coordinator.batches cimport BatchCoordinator
from sadik.api.resp.batching.batch_window cimport BatchWindow
from sadik.commands.core.command cimport Command
from sadik.commands.execution.executor cimport Executor
from sadik.commands.core.job cimport Job, Pipeline, ReplyBudget
from sadik.commands.core.replies cimport encode
from sadik.commands.core.session cimport Session
from sadik.env.clock cimport monotonic_ns, wall_ms
from sadik.kernels.native.resp cimport ClientBuffer
from sadik.metrics.children cimport CounterChild, HistogramChild


cdef Py_ssize_t _FAST_PATH_MAX, _COMMANDS_MAX, _SINGLE_NODE_COMMANDS_MAX
cdef int _COMMAND


@cython.final
cdef class PipelineRound:
    cdef public bint in_flight, is_awaited
    cdef public list buffers
    cdef public Py_ssize_t unanswered
    cdef public BatchWindow window
    cdef public int64_t arrived_ns


@cython.final
cdef class PipelineClient:
    cdef public object connection
    cdef ClientBuffer buffer
    cdef public PipelineRound round
    cdef public Py_ssize_t sent
    cdef public bint is_awaited, is_answered, subscribes


@cython.final
cdef class Pipelines:
    cdef object _pubsub, _clock, _done, _on_spent
    cdef dict _publishers
    cdef Executor _executor
    cdef HistogramChild _latency
    cdef CounterChild _bytes_out
    cdef Py_ssize_t _reply_bytes_max
    cdef BatchCoordinator _batches

    @cython.locals(
        pipeline=Pipeline, client=PipelineClient, round_=PipelineRound, pipelines=list, session=Session,
        count=Py_ssize_t, flush_count=Py_ssize_t, commands_each=Py_ssize_t
    )
    cpdef run(self, list commands, BatchWindow window, int64_t arrived_ns, bint loading)
    @cython.locals(fast_count=Py_ssize_t, job=Job, command=Command, first=Command)
    cdef _fill(self, Pipeline pipeline, connection, ClientBuffer buffer, Py_ssize_t commands_max)
    @cython.locals(job=Job, at=Py_ssize_t, parts=list, is_on=bint, session=Session, now_ns=int64_t)
    cdef bytes _encoded(self, Pipeline pipeline, PipelineClient client)
    cdef bint _is_long(self, Pipeline pipeline, bytes data) except -1
    @cython.locals(round_=PipelineRound, session=Session, buffer=ClientBuffer)
    cdef _end(self, Pipeline pipeline, PipelineClient client)
    @cython.locals(client=PipelineClient, data=bytes, sent=Py_ssize_t)
    cpdef _answer(self, Pipeline pipeline)


cdef _next_command(connection, ClientBuffer buffer)
cdef bint _may_take_long(Job job) except -1
cdef bint _confirms(Command command) except -1
@cython.locals(pipeline=Pipeline)
cdef list _unanswered(list pipelines)
@cython.locals(job=Job)
cdef bint _ends_blocking(Pipeline pipeline) except -1
