"""The executor: dispatches the commands of all clients to a local transaction or to another node.

The RESP and HTTP front ends, and ``forwarding.py``, submit each client's commands as a ``Pipeline`` of jobs.
The router splits a pipeline into *stages*: groups of commands that may be in flight together. All stages that
start in one turn of the event loop share their transactions (``loop.py``) and their messages
(``forwarding.py``). A command that has no reply after its stage is routed again in the next one. A pipeline
must pass admission control (``admission_control.py``) before its first stage.

A command without keys runs as soon as it is added. A command that blocks, or that is built from subcommands,
runs in an asyncio task.

A node *returns* a forwarded command by answering ``NOT_RUN``, after a process pause or a long wait. The
sender, which knows whether the client is still waiting, then routes the command again.

This module is compiled (``executor.pxd``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any, Final

from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.error_replies import refusal, reply_of
from sadik.commands.core.job import JOBS_MAX, Job, Pipeline, ReplyBudget, Run
from sadik.commands.core.reply_limit import output_limit
from sadik.commands.core.services import Services
from sadik.commands.core.session import Session
from sadik.commands.core.values import NOT_RUN, Failure, Reply, size_of
from sadik.commands.execution.admission import Admission, note_outcome
from sadik.commands.execution.admission_control import AdmissionControl
from sadik.commands.execution.commit_order import CommitOrder
from sadik.commands.execution.context_batches import ContextBatches
from sadik.commands.execution.first_try import try_first
from sadik.commands.execution.forwarding import Forwarding
from sadik.commands.execution.interruptions import TIMED_OUT, may_return
from sadik.commands.execution.loop import TransactionLoop
from sadik.commands.execution.parts import is_long, run_in_parts
from sadik.commands.execution.router import Router
from sadik.commands.handlers import sadik_commands, transactions, watching
from sadik.commands.handlers.transactions import run_as_one_step
from sadik.commands.monitoring.events import run_composed
from sadik.config import NodeConfig
from sadik.env.clock import Clock, monotonic_ns, wall_ms
from sadik.env.entropy import random_uint64
from sadik.errors import LimitReached, Unavailable
from sadik.features.transactions.interface import COORDINATOR
from sadik.ids import NodeId
from sadik.node.coordinator.resume_guard import STALL_NS
from sadik.node.load import describe_key
from sadik.node.quorums.options import DEFAULT

_JOBS_MAX: Final = JOBS_MAX
_STALL_NS: Final = STALL_NS
# Knuth's linear congruential generator of 64 bits.
_MULTIPLIER: Final = 6364136223846793005
_INCREMENT: Final = 1442695040888963407
_UINT64_MAX: Final = (1 << 64) - 1


class Executor:
    """Executes the commands of a command table for one server.

    Attributes:
        commit_order: Keeps the pub/sub messages and events of each key in the order of its commits.
        forwarding: Sends commands to other nodes, and receives theirs.
        taps: Callbacks for traces and MONITOR. Each is called with a client's pipeline once all its replies
            are known, and before one of its commands runs in a task.
    """

    def __init__(
        self, server: Services, commands: Mapping[bytes, Command], config: NodeConfig, clock: Clock
    ) -> None:
        self.admission = Admission(commands, config.resp.request_bytes_max)
        self.taps: list[Callable[[Pipeline], None]] = []
        self.commit_order = CommitOrder()
        self._seed = 0
        self._server = server
        self._services = server.node
        self._instruments = server.instruments
        self._command_stats, self._slow_log = server.instruments.command_stats, server.instruments.slow_log
        self._ok_replies = server.instruments.ok_replies
        self._clock = clock
        # Asking for the loop costs a system call.
        self._loop = asyncio.get_running_loop()
        self._queue: list[Pipeline] = []
        self._admission_control = AdmissionControl(server, config, self.submit)
        self._is_due = False
        self._holders: dict[bytes, TransactionLoop] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self.forwarding = Forwarding(server, self, config.limits)

    # Admission.

    def admit(self, session: Session, arguments: list[bytes]) -> Job:
        """Check a subcommand that another command issues, and create its job."""
        return self.admission.admit(session, self.admission.find(arguments), arguments, False, False)

    def is_allowed(self, session: Session, arguments: Sequence[bytes]) -> bool | None:
        """Whether a user may run a command. None if there is no such command."""
        command = self.admission.find(arguments)
        return None if command is None else session.user.may(command.right, session.bucket)

    def add(
        self, pipeline: Pipeline, arguments: list[bytes], is_new: bool = False, loading: bool = False
    ) -> bool:
        """Add a command to a pipeline; False if the command must wait until the pipeline has ended.

        Args:
            is_new, loading: See ``Admission.admit``.
        """
        session, command = pipeline.session, self.admission.find(arguments)
        if command is not None and pipeline.jobs and (session.queue is None or not command.is_queued):
            runs_now = not (command.uses_data or command.is_stateless)
            if _runs_alone(command, arguments) and not _joins_subscriptions(command, pipeline):
                return False
            if pipeline.is_pending and (runs_now or command.is_watch_command != pipeline.has_watches):
                return False
        job = self.admission.admit(session, command, arguments, is_new, loading)
        pipeline.jobs.append(job)
        if job.command is None:
            if isinstance(job.reply, Failure):
                self._instruments.rejected(session.last_command.decode(), job.reply, is_sent=bool(session.id))
        else:
            self._prepare(pipeline, job)
        if len(pipeline.jobs) == _JOBS_MAX:
            pipeline.is_closed = True
        return True

    def _prepare(self, pipeline: Pipeline, job: Job) -> None:
        """Decide how an admitted job runs: immediately, in a task, in a fast-path batch or in a stage."""
        command = job.command
        runs_alone = _runs_alone(command, job.arguments)
        pipeline.is_closed |= runs_alone
        if command.handler is None:
            job.is_awaited = True
        elif not command.uses_data:
            if command.is_stateless:
                # The reply is no longer than the request.
                job.reply = self._run_keyless(pipeline, pipeline.session, job)
            else:
                job.reply = self._run_within_budget(pipeline, job)
            return
        elif command.blocks:
            job.is_awaited = pipeline.may_wait and runs_alone
            if job.is_awaited and command.tries_first:
                try_first(self._server.waiting, pipeline.session, job)
        elif command.is_watch_command:
            watching.prepare(self._server, pipeline, job)
        elif not command.is_for_scripts and command.handler is run_as_one_step:
            transactions.prepare(self._server, pipeline, job)
        elif len(job.arguments) > _JOBS_MAX:
            job.is_awaited = is_long(job)
        elif job.options is not DEFAULT:
            job.operation = sadik_commands.operation_of(self._server, job)
        if job.is_blind:
            self._order_events(job)
        elif pipeline.session.watched and not job.writes:
            watching.read_at_coordinator(self._server, pipeline.session, job)
        if job.reply is NOT_RUN:
            pipeline.is_pending = True

    def _order_events(self, job: Job) -> None:
        """Route a blind write that emits events to its key's coordinator, so that one node orders them."""
        if job.writes and self._services.events.has_fast_write_events:
            job.need = COORDINATOR

    def _run_within_budget(self, pipeline: Pipeline, job: Job) -> Reply:
        """Run a keyless command and charge its reply to the budget. A spent budget closes the pipeline."""
        budget = pipeline.budget
        if budget.left <= 0 and budget.on_spent is None:
            return self._not_run()
        begun_ns = monotonic_ns(self._clock)
        reply = self._run_keyless(pipeline, pipeline.session, job)
        job.took_ns = monotonic_ns(self._clock) - begun_ns
        budget.left -= size_of(reply)
        if budget.left <= 0:
            pipeline.is_closed = True
        return reply

    def _not_run(self) -> Reply:
        limit = output_limit(self._server.limits.output_bytes_max)
        return refusal(LimitReached(f"not run: the replies to this request exceed {limit}"))

    def run_keyless(self, session: Session, job: Job) -> Reply:
        """The reply of a command that needs no transaction."""
        if job.command is None:
            return job.reply
        return self._run_keyless(Pipeline(session, ReplyBudget(0, None), _ignore, 0), session, job)

    def _run_keyless(self, pipeline: Pipeline, session: Session, job: Job) -> Reply:
        try:
            reply: Reply = job.command.handler(Call(self._server, pipeline, session, None, job, job))  # type: ignore[misc]
        except Exception as failure:  # noqa: BLE001  A bug must not leave its client without an answer.
            return reply_of(job.command.name, failure)
        return reply

    def draw_seed(self) -> int:
        """64 random bits for one command. Only the first call takes entropy, which costs a system call."""
        seed = self._seed or random_uint64(self._services.entropy)
        self._seed = (seed * _MULTIPLIER + _INCREMENT) & _UINT64_MAX
        return self._seed

    # Pipelines.

    def submit(self, pipeline: Pipeline) -> None:
        """Queue a pipeline's unanswered commands for the next ``flush``. ``done`` may be called at once."""
        if (
            pipeline.session.from_node
            and pipeline.next_job() is not None
            and self._return_after_pause(pipeline)
        ):
            return
        self.enqueue(pipeline)
        if self._queue and not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._flush_due)

    def _return_after_pause(self, pipeline: Pipeline) -> bool:
        """Return forwarded writes to their sender if this process was paused since they arrived.

        Returns False if the commands stay on this node.
        """
        resume_guard, on_spent = self._services.resume_guard, pipeline.budget.on_spent
        if not (pipeline.session.from_node and on_spent and resume_guard.has_paused_since(pipeline.begun_ns)):
            return False
        if pipeline.returns:
            # They were returned before. They may cause the pause themselves, and would bounce forever.
            return False
        jobs = [job for job in pipeline.jobs if job.reply is NOT_RUN]
        if any(map(_has_begun, jobs)) or not [job for job in jobs if job.writes]:
            return False
        on_spent(pipeline)
        return True

    def _is_abandoned(self, pipeline: Pipeline, job: Job) -> bool:
        """Whether a command must not begin, because its client may have retried it at another node."""
        is_in_exec = pipeline.is_ordered and pipeline.session.id
        if is_in_exec or _has_begun(job):
            return False
        return self._server.drop_if_timed_out(pipeline.session, pipeline.begun_ns)

    def enqueue(self, pipeline: Pipeline) -> None:
        """Like ``submit``, for a caller that calls ``flush`` itself. This saves a turn of the event loop."""
        if pipeline.next_job() is None:
            self._finish(pipeline)
        else:
            self._queue.append(pipeline)

    def resume(self, pipeline: Pipeline) -> None:
        """Record that one node has finished its share of a stage. After the last, resubmit the pipeline."""
        pipeline.open -= 1
        if not pipeline.open:
            self.submit(pipeline)

    def _flush_due(self) -> None:
        self._is_due = False
        self.flush()

    def flush(self) -> None:
        """Start the next stage of every queued pipeline."""
        if not self._queue:
            return
        is_late = monotonic_ns(self._clock) > self._services.batches.awake_until_ns
        if is_late and self._services.resume_guard.hold_if_needed(self.flush):
            self._queue = [pipeline for pipeline in self._queue if not self._return_after_pause(pipeline)]
            return
        queue, self._queue = self._queue, []
        loops: dict[tuple[object, ...], TransactionLoop] = {}
        remote_runs: dict[NodeId, list[Run]] = {}
        router, batches = Router(self._server), None
        for pipeline in queue:
            stage = self._stage(router, pipeline)
            job = pipeline.next_job() if stage else None
            if job is not None and job.operation is not None:
                batches = batches or ContextBatches(self._server, self.resume)
                if batches.add(pipeline, stage):
                    continue
            for node, jobs in stage.items():
                pipeline.open += 1
                if node is None:
                    self._loop_of(pipeline, jobs, loops).runs.append((pipeline, jobs))
                elif node in remote_runs:
                    remote_runs[node].append((pipeline, jobs))
                else:
                    remote_runs[node] = [(pipeline, jobs)]
        if batches is not None:
            batches.submit()
        if not remote_runs:
            for loop in loops.values():
                loop.start()
            return
        # Coalesce the loops' validation requests and the forwarded commands into the same frames.
        self._services.peers.hold()
        try:
            for node, runs in remote_runs.items():
                self._server.pubsub.before_forward(node)
                self.forwarding.send(node, runs)
            for loop in loops.values():
                loop.start()
        finally:
            self._services.peers.flush()

    def _stage(self, router: Router, pipeline: Pipeline) -> dict[NodeId | None, list[Job]]:
        """The next stage of a pipeline, by node. Empty if it has finished, waits, or moves to a task."""
        while (job := pipeline.next_job()) is not None:
            if pipeline.budget.left <= 0 and job.earlier is None and job.wait is None:
                if pipeline.budget.on_spent is not None:
                    pipeline.is_held = True
                    self._admission_control.leave(pipeline)
                    pipeline.budget.on_spent(pipeline)
                    return {}
                job.finish(self._not_run())
            elif pipeline.session.has_ended and self._is_abandoned(pipeline, job):
                job.finish(Failure("ERR the client has closed its connection; nothing was done"))
            elif job.wait is not None or job.is_awaited:
                if job.wait is not None or job.command.blocks or not job.keys:
                    self._admission_control.leave(pipeline)
                elif not self._admission_control.passes(pipeline, job):
                    return {}
                pipeline.has_waited = False
                self.spawn(self._run_task(pipeline, job))
                return {}
            elif pipeline.has_waited and job.earlier is None:
                if self._is_returned_late(pipeline, job):
                    return {}
            else:
                try:
                    stage = router.next_stage(pipeline)
                    if stage:
                        return stage if self._admission_control.passes(pipeline, job) else {}
                except Exception as failure:  # noqa: BLE001  A bug must not leave its client without an answer.
                    job.finish(reply_of(job.command.name, failure))
        self._finish(pipeline)
        return {}

    def _is_returned_late(self, pipeline: Pipeline, job: Job) -> bool:
        """After a wait, fail a command that is past its deadline, or return it to its sender if late.

        The result is True if the pipeline was returned.
        """
        now_ns, on_spent = monotonic_ns(self._clock), pipeline.budget.on_spent
        pipeline.has_waited = 0 < pipeline.deadline_ns <= now_ns
        if pipeline.has_waited:
            self._services.load.note_shed()
            job.finish(refusal(Unavailable(TIMED_OUT)))
        elif (
            on_spent
            and 2 * (now_ns - pipeline.begun_ns) > 5 * self._services.load.target_ns
            and may_return(pipeline)
            and not any(map(_has_begun, [other for other in pipeline.jobs if other.reply is NOT_RUN]))
        ):
            on_spent(pipeline)
            return True
        return False

    def _loop_of(
        self, pipeline: Pipeline, jobs: list[Job], loops: dict[tuple[object, ...], TransactionLoop]
    ) -> TransactionLoop:
        """The transaction loop for some commands. Reads, WATCH, blind writes and updates never share one."""
        writes, is_blind = False, True
        for job in jobs:
            writes |= job.writes
            is_blind &= job.is_blind
        job = jobs[0]
        options, is_watch = job.options, job.command.is_watch_command
        kind = pipeline.bucket, None if options is DEFAULT else options, writes, is_blind, is_watch
        loop = loops.get(kind)
        if loop is None:
            loop = TransactionLoop(self._server, pipeline.bucket, options, self._holders, self.resume)
            loops[kind] = loop
        return loop

    def _finish(self, pipeline: Pipeline) -> None:
        self._admission_control.leave(pipeline)
        if pipeline.has_watches:
            watching.note_failures(pipeline)
        for job in pipeline.jobs:
            if job.command is not None and job.command.runs_alone:
                note_outcome(pipeline.session, job.command, job.reply)
            if job.took_ns > _STALL_NS or self._slow_log.is_slow(job.took_ns // 1000):
                self._log_slow(pipeline, job)
        if not (pipeline.is_part or pipeline.session.from_node):
            pipeline.ended_ns = monotonic_ns(self._clock)
            self._count(pipeline, pipeline.jobs, (pipeline.ended_ns - pipeline.begun_ns) // 1000)
        if self.taps:
            self._tap(pipeline)
        pipeline.done(pipeline)

    def _log_slow(self, pipeline: Pipeline, job: Job) -> None:
        """Add a command to the slow log of the node that ran it.

        With the threshold 0, a node logs only the commands of its own clients.
        """
        if job.command is None:
            return
        is_inner, took_us = pipeline.is_part or pipeline.session.from_node, job.took_ns // 1000
        if self._slow_log.is_slow(took_us) and (self._slow_log.slower_than_us or not is_inner):
            words = job.first_arguments or job.arguments
            self._slow_log.add(pipeline.session, words, took_us, wall_ms(self._clock))
        if job.took_ns > _STALL_NS and job.keys:
            key_text = describe_key(pipeline.bucket, job.keys[0])
            self._services.load.note(
                "large_command", f"{took_us // 1000} ms by {job.command.name.upper()} on {key_text}"
            )

    def _tap(self, pipeline: Pipeline) -> None:
        if not (pipeline.is_part or pipeline.session.from_node):
            # A trace that reaches its limit removes its tap.
            for tap in tuple(self.taps):
                tap(pipeline)

    def _count(self, pipeline: Pipeline, jobs: list[Job], took_us: int) -> None:
        """Count commands that have run, all with the same latency."""
        last, count, succeeded = None, 0, 0
        for job in jobs:
            command = job.command
            if command is None or job.reply is NOT_RUN:
                continue
            if command is not last:
                self._count_runs(last, count, took_us)
                last, count = command, 0
            count += 1
            if type(job.reply) is Failure:
                self._instruments.failed(command.name, job.reply, is_sent=bool(pipeline.session.id))
            else:
                succeeded += 1
            if job.inner is not None:
                self._count(pipeline, job.inner, took_us)
        self._count_runs(last, count, took_us)
        self._ok_replies.value += succeeded

    def _count_runs(self, command: Command | None, count: int, took_us: int) -> None:
        if command is not None:
            stats = self._command_stats[command.name]
            # Time spent blocked on an element does not count as latency.
            stats.observe(0 if command.blocks else took_us, count)

    # Commands from HTTP requests, and subcommands of other commands.

    async def execute(
        self, session: Session, commands: Sequence[list[bytes]], *, is_part: bool = False
    ) -> list[Reply]:
        """Run commands in order and return their replies. Other clients' commands may interleave."""
        budget, at = ReplyBudget(self._server.limits.output_bytes_max, None), 0
        replies: list[Reply] = []
        while at < len(commands):
            pipeline = Pipeline(session, budget, _ignore, monotonic_ns(self._clock))
            pipeline.is_ordered, pipeline.is_part, pipeline.is_admitted = True, is_part, is_part
            pipeline.may_wait = session.is_gone is not None
            while at < len(commands) and not pipeline.is_closed and self.add(pipeline, commands[at]):
                at += 1
            replies += await self._replies_of(pipeline)
        return replies

    async def run_jobs(
        self, session: Session, jobs: Sequence[Job], *, is_admitted: bool = True
    ) -> list[Reply]:
        """Run the subcommands of a command and return their replies. Different keys run in parallel."""
        pipeline = Pipeline(session, ReplyBudget(self._server.limits.output_bytes_max, None), _ignore, 0)
        pipeline.is_part, pipeline.begun_ns = True, monotonic_ns(self._clock)
        pipeline.is_admitted = is_admitted
        pipeline.jobs += jobs
        for job in jobs:
            if job.is_blind:
                self._order_events(job)
        return await self._replies_of(pipeline)

    async def _replies_of(self, pipeline: Pipeline) -> list[Reply]:
        ended: asyncio.Future[None] = self._loop.create_future()
        pipeline.done = partial(_set_ended, ended)
        self.submit(pipeline)
        try:
            await ended
        except asyncio.CancelledError:
            if not pipeline.session.id:
                # An HTTP client has timed out.
                pipeline.session.end(is_lost=True)
            raise
        return pipeline.replies()

    # Tasks.

    async def _run_task(self, pipeline: Pipeline, job: Job) -> None:
        wait, job.wait = job.wait, None
        try:
            if wait is not None:
                await wait()
            else:
                if job.options is not DEFAULT:
                    self._services.routing.check_options(pipeline.bucket, job.options)
                job.then = None
                if self.taps:
                    self._tap(pipeline)
                call = Call(self._server, pipeline, pipeline.session, None, job, job)
                handler, has_events = (
                    job.command.awaited or run_in_parts,
                    self._services.events.has_command_events,
                )
                begun_ns = monotonic_ns(self._clock)
                job.finish(await (run_composed(call, handler) if has_events else handler(call)))
                if not (job.keys or job.command.blocks):
                    # KEYS and its like have no run that could be timed.
                    job.took_ns = monotonic_ns(self._clock) - begun_ns
                pipeline.budget.left -= size_of(job.reply)
                pipeline.deadline_ns = 0
        except Exception as failure:  # noqa: BLE001  A bug must not leave its client without an answer.
            job.finish(reply_of(job.command.name, failure))
        self.submit(pipeline)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task that is cancelled when the server stops."""
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def stop(self) -> None:
        """Cancel all tasks, because their clients are gone."""
        self.forwarding.stop()
        self._admission_control.stop()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _has_begun(job: Job) -> bool:
    """Whether a command may have had effects that it must complete or undo."""
    return job.earlier is not None or job.wait is not None or (job.is_awaited and job.command.blocks)


def _runs_alone(command: Command, arguments: list[bytes]) -> bool:
    return command.runs_alone or (command.waits is not None and command.waits(arguments))


def _joins_subscriptions(command: Command, pipeline: Pipeline) -> bool:
    """Whether a command and the pipeline both change subscriptions, so that they may run together."""
    first = pipeline.jobs[0].command
    return command.changes_subscriptions and first is not None and first.changes_subscriptions


def _ignore(pipeline: Pipeline) -> None:
    """Do nothing with a pipeline that has ended."""


def _set_ended(ended: asyncio.Future[None], pipeline: Pipeline) -> None:
    # The server's stop may have cancelled the waiting task.
    if not ended.done():
        ended.set_result(None)
