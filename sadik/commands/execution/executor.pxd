cimport cython
from libc.stdint cimport int64_t

from sadik.commands.execution.admission cimport Admission, note_outcome
from sadik.commands.core.call cimport Call
from sadik.commands.core.command cimport Command
from sadik.commands.execution.admission_control cimport AdmissionControl
from sadik.commands.execution.forwarding cimport Forwarding
from sadik.commands.core.job cimport Job, Pipeline, ReplyBudget
from sadik.commands.execution.loop cimport TransactionLoop
from sadik.commands.execution.router cimport Router
from sadik.commands.core.session cimport Session
from sadik.commands.monitoring.statistics cimport CommandStatistics, SlowLog
from sadik.commands.core.values cimport size_of
from sadik.env.clock cimport monotonic_ns, wall_ms
from sadik.metrics.children cimport CounterChild

cdef Py_ssize_t _JOBS_MAX
cdef int64_t _STALL_NS


@cython.final
cdef class Executor:
    cdef public Admission admission
    cdef public object commit_order
    cdef public list taps
    cdef object _server, _instruments, _command_stats, _clock, _loop, _seed
    cdef SlowLog _slow_log
    cdef CounterChild _ok_replies
    cdef list _queue
    cdef bint _is_due
    cdef dict _holders
    cdef AdmissionControl _admission_control
    cdef set _tasks
    cdef object _services
    cdef public Forwarding forwarding

    cpdef Job admit(self, Session session, arguments)
    @cython.locals(job=Job, session=Session, command=Command)
    cpdef bint add(self, Pipeline pipeline, arguments, bint is_new=*, bint loading=*) except -1
    @cython.locals(runs_alone=bint, command=Command)
    cdef _prepare(self, Pipeline pipeline, Job job)
    cdef _order_events(self, Job job)
    cdef _run_keyless(self, Pipeline pipeline, Session session, Job job)
    cpdef submit(self, Pipeline pipeline)
    cpdef enqueue(self, Pipeline pipeline)
    cpdef resume(self, Pipeline pipeline)
    @cython.locals(
        pipeline=Pipeline, loops=dict, remote_runs=dict, loop=TransactionLoop, router=Router, job=Job,
        stage=dict
    )
    cpdef flush(self)
    @cython.locals(job=Job)
    cdef dict _stage(self, Router router, Pipeline pipeline)
    @cython.locals(job=Job, writes=bint, is_blind=bint, loop=TransactionLoop)
    cdef TransactionLoop _loop_of(self, Pipeline pipeline, list jobs, dict loops)
    @cython.locals(now_ns=int64_t)
    cdef bint _is_returned_late(self, Pipeline pipeline, Job job) except -1
    @cython.locals(job=Job)
    cdef _finish(self, Pipeline pipeline)
    @cython.locals(job=Job, count=Py_ssize_t, succeeded=Py_ssize_t, command=Command, last=Command)
    cdef _count(self, Pipeline pipeline, list jobs, long long took_us)
    @cython.locals(stats=CommandStatistics)
    cdef _count_runs(self, Command command, Py_ssize_t count, long long took_us)
    @cython.locals(budget=ReplyBudget, begun_ns=int64_t)
    cdef _run_within_budget(self, Pipeline pipeline, Job job)


cdef bint _runs_alone(Command command, arguments) except -1
