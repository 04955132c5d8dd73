cimport cython
from libc.stdint cimport int64_t

from sadik.commands.core.call cimport run_command
from sadik.commands.core.command cimport Command
from sadik.commands.monitoring.instruments cimport RespInstruments
from sadik.commands.core.job cimport Job, Pipeline
from sadik.commands.core.session cimport Session
from sadik.commands.core.values cimport size_of
from sadik.env.clock cimport monotonic_ns
from sadik.node.coordinator.batches cimport BatchCoordinator
from sadik.node.data.batch_store cimport BatchStore
from sadik.node.data.records cimport Record
from sadik.features.collections.remote_copies cimport RemoteCopies
from sadik.features.transactions.transaction cimport Transaction
from sadik.node.data.memory cimport MemoryLimit


cdef Py_ssize_t _CHANGES_MAX, _AHEAD_KEYS, _AHEAD_KEYS_OF_COMMAND
cdef int _COORDINATOR, _WAITS_MAX
cdef int64_t _RUN_NS


@cython.final
cdef class TransactionLoop:
    cdef public list runs
    cdef object _server, _bucket, _options, _resume, _replication, _state, _sent
    cdef object _ordered
    cdef BatchCoordinator _batches
    cdef BatchStore _store
    cdef int64_t _deadline_ns
    cdef dict _holders
    cdef RemoteCopies _copies
    cdef Transaction _transaction
    cdef list _ran, _ran_in, _held
    cdef list _backlog
    cdef Py_ssize_t _ran_max
    cdef bint _is_deadline_extended, _is_ended, _has_authors, _has_events, _has_messages, _is_update, _has_polled
    cdef object _services

    @cython.locals(pipeline=Pipeline, job=Job, jobs=list, deadline_ns=int64_t)
    cpdef start(self)
    @cython.locals(transaction=Transaction)
    cpdef _advance(self, bint is_confirmed)
    cdef bint _is_routed(self) except -1
    @cython.locals(transaction=Transaction)
    cdef _run(self)
    @cython.locals(transaction=Transaction, copies=RemoteCopies)
    cdef _ask(self)
    @cython.locals(transaction=Transaction)
    cdef bint _is_valid(self) except -1
    cdef _commit(self)
    @cython.locals(transaction=Transaction)
    cdef bint _commit_or_note_refusal(self) except -1
    @cython.locals(pipeline=Pipeline, job=Job, jobs=list, size=Py_ssize_t, bytes_max=Py_ssize_t, replies_max=Py_ssize_t, is_long=bint, is_full=bint, number=Py_ssize_t, begun_ns=int64_t, before_ns=int64_t, now_ns=int64_t, ahead=Py_ssize_t)
    cdef _run_jobs(self, Transaction transaction)
    @cython.locals(holder=TransactionLoop)
    cdef TransactionLoop _holder_of(self, Py_ssize_t savepoint)
    @cython.locals(holder=TransactionLoop)
    cdef bint _wait_for_holder(self) except -1
    @cython.locals(transaction=Transaction, pipeline=Pipeline, job=Job, has_failures=bint, instruments=RespInstruments, at=Py_ssize_t)
    cpdef _on_replicated(self, outcome)
    @cython.locals(savepoint=Py_ssize_t, memory=MemoryLimit)
    cdef _step(self, Transaction transaction, Pipeline pipeline, Job job)
    cdef _answer(self, Pipeline pipeline, Job job, result)
    @cython.locals(pipeline=Pipeline)
    cdef _release(self)
    cdef _leave_order(self)
    cdef _end(self)
    @cython.locals(keys=list, job=Job, at=Py_ssize_t)
    cdef Py_ssize_t _read_ahead(self, Transaction transaction, Py_ssize_t number) except -1
