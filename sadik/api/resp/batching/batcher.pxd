cimport cython
from libc.stdint cimport int64_t

from sadik.node.coordinator.batches cimport BatchCoordinator
from sadik.api.resp.batching.batch_window cimport BatchWindow
from sadik.api.resp.batching.pipelines cimport Pipelines
from sadik.commands.monitoring.instruments cimport RespInstruments
from sadik.commands.execution.request_queue cimport RequestQueue
from sadik.commands.monitoring.statistics cimport CommandStatistics
from sadik.env.clock cimport monotonic_ns, wall_ms
from sadik.kernels.native cimport resp
from sadik.kernels.native.batch cimport Batch
from sadik.kernels.native.resp cimport ClientBuffer, Runs
from sadik.node.data.batch_store cimport BatchSpan, BatchStore

cdef int _ROUNDS_PER_TURN
cdef object _NEED_INPUT, _COMMAND, _SKIPPED


@cython.final
cdef class BatchRuns(Runs):
    cdef public int64_t arrived_ns
    cdef public Py_ssize_t unanswered
    cdef public bint in_flight, is_cross_site


@cython.final
cdef class Batcher:
    cdef public BatchWindow window
    cdef public object on_answered, _clock, _operations_max, _bytes_max, _run_operations_max
    cdef public Py_ssize_t _value_bytes_max
    cdef public bint _loading
    cdef public BatchCoordinator _batches
    cdef public object _submit
    cdef BatchStore _store
    cdef object _readiness, _resume_guard
    cdef public RespInstruments _instruments
    cdef public Pipelines _pipelines
    cdef RequestQueue _queue
    cdef dict _refused
    cdef bytes _refusal
    cdef Batch _batch
    cdef BatchRuns _runs

    cpdef is_loading(self)
    @cython.locals(buffer=ClientBuffer)
    cdef list _enqueue(self, list buffers, int64_t arrived_ns)
    @cython.locals(count=Py_ssize_t)
    cpdef refuse(self, ClientBuffer buffer, reply)
    @cython.locals(begun_ns=int64_t, took_us=int64_t)
    cpdef _run_batch(self, BatchRuns runs, Batch batch)
    @cython.locals(instruments=RespInstruments)
    cpdef _answer_bucket(self, BatchRuns runs, Batch batch, numbers, bucket)
    @cython.locals(
        instruments=RespInstruments, statistics=CommandStatistics, took_ns=int64_t, took_us=int64_t,
        total=int64_t, count=int64_t
    )
    cpdef _count(self, BatchRuns runs, counts)
    cpdef _close(self, BatchRuns runs, numbers, needing_attention)
    @cython.locals(buffer=ClientBuffer, commands=list, again=list, ended=list)
    cpdef list _run_mixed(self, BatchRuns runs, Batch batch, list others)
    @cython.locals(runs=BatchRuns, batch=Batch, arrived_ns=int64_t, buffer=ClientBuffer)
    cpdef _turn(self)
    @cython.locals(span=BatchSpan)
    cpdef _answer(self, BatchRuns runs, Batch batch, numbers)


cdef str _pull_fast(ClientBuffer buffer)
@cython.locals(buffer=ClientBuffer)
cdef list _buffers_with_work(list buffers)
