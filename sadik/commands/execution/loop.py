"""The optimistic transaction loop, which executes every data command: run, ask, commit, tell.

``Executor`` creates one ``TransactionLoop`` for a group of commands in the same turn and bucket. The steps
that involve other nodes are delegated to the bucket's ``Replication``.

1. **Run** the handlers in order, in one transaction. A run has no side effects on the node.
2. **Ask** (validate): read from the replicas everything that the run has read. If they have newer data,
   rerun. Each item is requested only once. Forwarded commands may carry their sender's response.
3. **Commit** if the data that the run has read is unchanged on the local replica. Otherwise rerun.
4. **Tell** (replicate): send the writes to the replicas, and reply once a quorum has stored them.

A script's keys may depend on its data, such as the id of a job, so under contention it could rerun forever. A
loop that must validate a second time therefore *holds* (locks) the keys that it writes, until its commit.
Other loops that write these keys move their commands to the holder's *backlog*. Commands that exceed the size
or time limit of a run go there too. After the commit, the backlog is rerouted and runs together.

A handler that cannot finish yet raises an exception, which ``interruptions.py`` handles.

This module is compiled (``loop.pxd``).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

from sadik.commands.core.call import run_command
from sadik.commands.core.command import Interruption, Partial
from sadik.commands.core.error_replies import failures_in, refusal, refusal_of_parts, reply_of
from sadik.commands.core.job import REPLIES_BYTES, Job, Pipeline, Run
from sadik.commands.core.services import Services
from sadik.commands.core.values import NOT_RUN, Failure, Reply, size_of
from sadik.commands.execution.commit_order import OrderedCommit
from sadik.commands.execution.interruptions import TIMED_OUT, handle_interruption
from sadik.commands.execution.memory_limit import check_growth
from sadik.commands.monitoring.events import JobEvents, report_noloop_writes
from sadik.env.clock import monotonic_ns
from sadik.env.tracebacks import drop_traceback
from sadik.errors import MemoryFull, Misrouted, SadikError, Unavailable
from sadik.features.collections.remote_copies import RemoteCopies, SentFingerprints, Unloaded, Unread
from sadik.features.transactions.interface import COORDINATOR, CommitOutcome
from sadik.features.transactions.transaction import Transaction
from sadik.node.load import LoadMonitor, describe_key
from sadik.node.quorums.options import RequestOptions
from sadik.storage.cold_reads import WAITS_MAX, ColdRead

_CHANGES_MAX: Final = 2048
"""A run with more changes than this takes no further command, so that other clients get a turn."""
_RUN_NS: Final = 10_000_000
"""A run ends after this time if its last command is a script or a transaction, and else after twice that."""
_SAMPLED_RUNS: Final = 64
_AHEAD_KEYS: Final = 64
"""About this many keys are read ahead together, so that their data stays in the CPU cache."""
_AHEAD_KEYS_OF_COMMAND: Final = 4
"""The limit per command for reading ahead. A script may name many keys, and use few."""
_WAITS_MAX: Final = WAITS_MAX
_COORDINATOR: Final = COORDINATOR


class TransactionLoop:
    """Takes a group of commands in one bucket through the steps run, ask, commit and tell.

    Args:
        holders: The lock table: the loop that holds each key, by key digest. All loops of a node share it.
        resume: Called with each pipeline when the loop has ended. Unanswered commands must be rerouted.

    Attributes:
        runs: The commands, grouped by pipeline.
    """

    def __init__(
        self,
        server: Services,
        bucket: bytes,
        options: RequestOptions,
        holders: dict[bytes, TransactionLoop],
        resume: Callable[[Pipeline], None],
    ) -> None:
        self.runs: list[Run] = []
        self._server = server
        self._services = server.node
        services = self._services
        self._batches, self._store = services.batches, services.store
        self._bucket = bucket
        self._options = options
        self._holders = holders
        self._resume = resume
        self._replication = services.replication_of(bucket)
        self._state = self._replication.routing_token(self._store.bucket(bucket))
        self._copies = RemoteCopies()
        self._sent: SentFingerprints | None = None
        self._transaction: Transaction = None  # type: ignore[assignment]
        # The commands of the latest run, and the pipeline of each.
        self._ran: list[Job] = []
        self._ran_in: list[Pipeline] = []
        self._ran_max = 0
        self._held: list[bytes] = []
        # The commands that wait for this loop's commit, the oldest first.
        self._backlog: list[Run] = []
        self._deadline_ns = 0
        self._is_deadline_extended = self._is_ended = self._has_authors = self._has_messages = False
        self._is_update = self._has_polled = False
        self._ordered: OrderedCommit | None = None
        self._has_events = services.events.has_command_events

    def start(self) -> None:
        deadline_ns = self._batches.deadline_ns(self._options)
        pipeline = self.runs[0][0]
        self._sent = pipeline.sent
        for pipeline, jobs in self.runs:
            for job in jobs:
                self._is_update |= job.writes and job.need >= _COORDINATOR
            if pipeline.sent is not self._sent:
                # Piggybacked fingerprints count only for commands that began before the sender read its
                # replica.
                self._sent = None
            pipeline.deadline_ns = pipeline.deadline_ns or deadline_ns
            self._deadline_ns = max(self._deadline_ns, pipeline.deadline_ns)
        self._advance(False)

    def _advance(self, is_confirmed: bool) -> None:
        """Advance the loop until it has to wait for another node, or has ended.

        Args:
            is_confirmed: The replicas have confirmed the data that the latest run has read.
        """
        try:
            if is_confirmed and self._is_valid():
                self._commit()
                return
            while self._is_routed():
                self._run()
                if self._wait_for_holder():
                    return
                transaction = self._transaction
                if transaction.unconfirmed_records or transaction.unconfirmed_collections:
                    if self._sent is not None:
                        self._replication.apply_fingerprints(transaction, self._options, self._sent)
                    if transaction.unconfirmed_records or transaction.unconfirmed_collections:
                        self._ask()
                        return
                    if transaction.is_guessed:
                        continue
                if self._commit_or_note_refusal():
                    return
            self._end()
        except Exception as bug:  # noqa: BLE001  A bug must not leave clients without an answer.
            self._fail(bug)

    def _fail(self, bug: Exception) -> None:
        if self._is_ended:
            raise bug
        reply = reply_of("a transaction", bug)
        for _, jobs in self.runs:
            for job in jobs:
                if job.reply is NOT_RUN:
                    job.reply = reply
        self._end()

    def _is_routed(self) -> bool:
        """Whether the routing state is unchanged since the loop began, so the commands still belong here."""
        if self._services.replication_of(self._bucket) is not self._replication:
            return False
        state = self._replication.routing_token(self._store.bucket(self._bucket))
        return state is self._state or state == self._state

    # Run.

    def _run(self) -> None:
        if self._transaction is not None:
            self._transaction.release()
        bucket = self._store.bucket(self._bucket)
        transaction = self._transaction = self._replication.begin(bucket, self._options, self._copies)
        self._ran, self._ran_in = [], []
        self._store.cold_reads.defers = True
        try:
            self._run_jobs(transaction)
        finally:
            self._store.cold_reads.defers = False
            transaction.close()

    def _run_jobs(self, transaction: Transaction) -> None:
        bytes_max, replies_max, size, ahead = self._server.limits.batch_bytes_max, REPLIES_BYTES, 0, 0
        begun_ns = now_ns = monotonic_ns(self._store.clock)
        for number, (pipeline, jobs) in enumerate(self.runs):
            if number == ahead and (len(jobs) > 1 or len(self.runs) > 1):
                ahead = self._read_ahead(transaction, number)
            for job in jobs:
                is_long = job.command.is_script or job.inner is not None
                self._step(transaction, pipeline, job)
                before_ns, now_ns = now_ns, monotonic_ns(self._store.clock)
                job.took_ns = max(job.took_ns, now_ns - before_ns)
                if is_long and self._holder_of(job.log_first) is not None:
                    # All commands will move to the holder's backlog, so running the others is wasted work.
                    return
                self._ran.append(job)
                self._ran_in.append(pipeline)
                size += 0 if job.is_interrupted else size_of(job.result)
                is_full = (
                    size > replies_max or transaction.size > bytes_max or len(transaction.log) > _CHANGES_MAX
                )
                if (
                    is_full
                    or len(self._ran) == self._ran_max
                    or now_ns - begun_ns > (_RUN_NS if is_long else 2 * _RUN_NS)
                ):
                    # A rerun takes no more commands than this run, because they would need another
                    # validation.
                    self._ran_max = len(self._ran)
                    self._backlog[:0] = self.runs[number + 1 :]
                    del self.runs[number + 1 :]
                    return
                if (type(job.result) is Partial or job.is_interrupted) or (
                    job.later is not None and _deletes_later(job)
                ):
                    break

    def _read_ahead(self, transaction: Transaction, number: int) -> int:
        """Prefetch the keys of ``runs`` from index ``number`` on. Returns the first index not covered."""
        keys: list[bytes] = []
        while number < len(self.runs) and len(keys) < _AHEAD_KEYS:
            for job in self.runs[number][1]:
                for at in range(min(len(job.keys), _AHEAD_KEYS_OF_COMMAND)):
                    keys.append(job.keys[at])
            number += 1
        try:
            if keys:
                transaction.read_ahead(keys)
        except ColdRead:
            # Each command that needs a cold key will wait for it.
            pass
        return number

    def _step(self, transaction: Transaction, pipeline: Pipeline, job: Job) -> None:
        """Run one client command. ``job.result`` becomes its reply, or the exception that aborted it."""
        savepoint = job.log_first = transaction.begin_step()
        job.used_first = len(transaction.used)
        job.later, job.calls, job.is_interrupted = None, None, False
        transaction.loaded = job.loaded
        if job.events is not None:
            job.events.undo(0)
        elif self._has_events:
            job.events = JobEvents(self._services.events, job)
        if pipeline.session.origin is not None and pipeline.session.origin.client:
            self._has_authors = True
        hits, misses = transaction.hits, transaction.misses
        if job.disk_waits >= _WAITS_MAX:
            self._store.cold_reads.defers = False
        try:
            job.result = run_command(self._server, pipeline, pipeline.session, transaction, job, job)
            if transaction.copies.refused and (failure := transaction.refusal_of(savepoint)) is not None:
                raise failure if isinstance(failure, Misrouted) else Unread(failure)
            if len(transaction.log) > savepoint:
                memory = self._store.memory
                if memory.is_full or memory.full_terms:
                    check_growth(job, transaction.log[savepoint:], memory)
        except Exception as error:  # noqa: BLE001  One command must not fail the others.
            transaction.undo(savepoint)
            transaction.hits, transaction.misses = hits, misses
            job.later = None
            if isinstance(error, Unread):
                job.result = refusal(error.failure)
            elif isinstance(error, MemoryError):
                job.result = refusal(
                    MemoryFull("the node ran out of memory for this command; nothing was done")
                )
            elif isinstance(error, (Interruption, Unloaded, Misrouted, ColdRead)):
                job.result, job.is_interrupted = drop_traceback(error), True
            else:
                job.result = reply_of(job.command.name, error)
        if job.disk_waits >= _WAITS_MAX:
            self._store.cold_reads.defers = True
        self._has_messages |= job.later is not None
        job.log_stop, job.used_stop = len(transaction.log), len(transaction.used)

    # Ask.

    def _holder_of(self, savepoint: int) -> TransactionLoop | None:
        """Another loop that holds a key which the run has written since ``savepoint``, or None."""
        if self._holders:
            for record in self._transaction.keys_written(savepoint, len(self._transaction.log)):
                holder = self._holders.get(record.digest, self)
                if holder is not self:
                    return holder
        return None

    def _wait_for_holder(self) -> bool:
        """If another loop holds a key that the run writes, move all commands to its backlog."""
        holder = self._holder_of(0)
        if holder is None:
            return False
        holder._backlog += self.runs + self._backlog
        self.runs, self._backlog = [], []
        self._end()
        return True

    def _ask(self) -> None:
        """Request validation from the replicas. On a repeat, or with a backlog, lock the written keys."""
        transaction, copies = self._transaction, self._copies
        if copies.read_rounds or self._backlog:
            for record in transaction.keys_written(0, len(transaction.log)):
                if record.digest not in self._holders:
                    self._holders[record.digest] = self
                    self._held.append(record.digest)
        copies.read_rounds += 1
        self._replication.ask(
            transaction, self._options, self._deadline_ns, self._on_answers, self._is_update
        )

    def _on_answers(self, is_confirmed: bool) -> None:
        copies = self._copies
        if copies.failed:
            for failure in copies.failed.values():
                drop_traceback(failure)
        if monotonic_ns(self._store.clock) >= self._deadline_ns:
            if (
                copies.failed
                and (copies.confirmed_records or copies.confirmed_collections)
                and not self._is_deadline_extended
            ):
                # Unresponsive replicas of some keys have used up the time of the other keys. Extend it once.
                self._is_deadline_extended, self._deadline_ns = True, self._batches.deadline_ns(self._options)
            elif copies.deadline_error is None:
                copies.deadline_error = Unavailable(TIMED_OUT)
        if copies.read_rounds > 2:
            # Responses may arrive synchronously, and other clients must get a turn between the reruns.
            asyncio.get_running_loop().call_soon(self._advance, is_confirmed)
        else:
            self._advance(is_confirmed)

    def _is_valid(self) -> bool:
        """Whether the latest run is still valid. A run without writes is valid as of the time it ran."""
        transaction = self._transaction
        if transaction.is_guessed:
            return False
        if not (transaction.log or transaction.changes_guards):
            return True
        return self._holder_of(0) is None and self._is_routed() and transaction.is_valid()

    # Commit and tell.

    def _commit(self) -> None:
        if not self._commit_or_note_refusal():
            self._advance(False)

    def _commit_or_note_refusal(self) -> bool:
        """Commit the latest run. Returns False if it is rejected; the rerun then fails those commands."""
        if (
            self._is_update
            and not self._has_polled
            and monotonic_ns(self._store.clock) > self._batches.awake_until_ns
        ):
            # The process was paused. Wait two turns, until it has read the messages that may report a
            # takeover.
            self._has_polled, call_soon = True, asyncio.get_running_loop().call_soon
            if not self._services.resume_guard.hold_if_needed(partial(self._advance, True)):
                call_soon(call_soon, self._advance, True)
            return True
        transaction, done = self._transaction, self._on_replicated
        if self._has_messages or (self._has_events and transaction.log):
            keys = {record.digest: None for record in transaction.used}
            self._ordered = self._server.executor.commit_order.add(keys, done)
            done = self._ordered.on_replicated
        # WATCH, UNWATCH and SADIK.MARK share a loop with no other command, so the first job tells. They
        # commit like an update without changes, so that later reads see the state that has been marked.
        _, jobs = self.runs[0]
        is_watch_loop = jobs[0].command.is_watch_command
        is_update = self._is_update or is_watch_loop
        refused = self._replication.commit(transaction, self._options, self._deadline_ns, done, is_update)
        if refused is not None:
            self._leave_order()
            self._copies.refused.update(refused)
            return False
        transaction.on_commit()
        self._release()
        return True

    def _leave_order(self) -> None:
        ordered, self._ordered = self._ordered, None
        if ordered is not None:
            ordered.cancel()

    def _on_replicated(self, outcome: CommitOutcome) -> None:
        """Reply to the commands of the committed run, once the outcome of its replication is known."""
        try:
            transaction = self._transaction
            transaction.on_commit()
            if transaction.hits or transaction.misses:
                instruments = self._server.instruments
                instruments.count_lookups(transaction.bucket, transaction.hits, transaction.misses)
            if self._has_authors:
                report_noloop_writes(
                    self._services.notices, transaction, zip(self._ran_in, self._ran, strict=True)
                )
            has_failures = bool(outcome.of_writes)
            for at, job in enumerate(self._ran):
                pipeline = self._ran_in[at]
                failure = self._failure_of(job, outcome) if has_failures else None
                if job.events is not None:
                    job.events.announce(self._bucket, job, failure is None)
                self._answer(pipeline, job, job.result if failure is None else refusal(failure))
        except Exception as bug:  # noqa: BLE001  A bug must not leave clients without an answer.
            self._fail(bug)
            return
        self._end()

    def _failure_of(self, job: Job, outcome: CommitOutcome) -> SadikError | None:
        """The replication error that affects a command, or None."""
        written = self._transaction.keys_written(job.log_first, job.log_stop)
        for record in written:
            if record.digest in outcome.of_writes:
                return outcome.of_writes[record.digest]
        for record in self._transaction.used[job.used_first : job.used_stop]:
            if record.digest in outcome.of_reads:
                return (outcome.of_writes if written else outcome.of_reads)[record.digest]
            has_failed = record.digest in outcome.of_writes
            if has_failed and _depends_on_writes(job) and not self._transaction.changes_guards:
                # The command may have changed nothing only because of the write that has failed.
                return outcome.of_writes[record.digest]
        return None

    def _answer(self, pipeline: Pipeline, job: Job, result: Reply) -> None:
        if job.is_interrupted and isinstance(result, Exception):
            handle_interruption(self._server, pipeline, job, result)
            return
        pipeline.budget.left -= size_of(result)
        if type(result) is not Failure or not isinstance(result.cause, Unavailable):
            pipeline.deadline_ns = 0
        if type(result) is Partial:
            job.advance_to_rest(result, job.log_stop > job.log_first)
        elif job.later is None or result is not job.result:
            job.finish(result)
        elif _deletes_later(job):
            job.wait = partial(_run_later, self._server, pipeline, job, result)
        else:
            executor = self._server.executor
            for words in job.later:
                executor.run_keyless(pipeline.session, executor.admit(pipeline.session.for_parts(), words))
            job.finish(result)

    # The end.

    def _release(self) -> None:
        """Unlock the held keys, and reroute the backlog so that its commands run together."""
        for key_digest in self._held:
            del self._holders[key_digest]
        if self._held:
            self._held = []
        if self._backlog:
            backlog, self._backlog = self._backlog, []
            _report_backlog(self._services.load, backlog)
            for pipeline, _ in backlog:
                pipeline.has_waited = True
                self._resume(pipeline)

    def _end(self) -> None:
        self._is_ended = True
        self._leave_order()
        self._release()
        for pipeline, _ in self.runs:
            self._resume(pipeline)
        # The replies have been sent, so no client waits for this cleanup.
        if self._transaction is not None:
            self._transaction.release()


def _depends_on_writes(job: Job) -> bool:
    """Return True for writes, and for WATCH, UNWATCH and SADIK.MARK."""
    # GETEX has the flag of a write, but without an option it only reads.
    is_read = job.command.name == "getex" and len(job.arguments) == 2
    return job.command.is_watch_command or (job.writes and not is_read)


def _deletes_later(job: Job) -> bool:
    return any(words[0] == b"DEL" for words in job.later or ())


def _report_backlog(load: LoadMonitor, backlog: list[Run]) -> None:
    """Mark the node as busy if a backlog is old, and report a hot key if most of its commands share one."""
    oldest = backlog[0][0]
    if 2 * (monotonic_ns(load.clock) - oldest.begun_ns) > load.target_ns:
        load.note_backlog()
        keys = Counter([key for _, jobs in backlog[:_SAMPLED_RUNS] for key in jobs[0].keys[:1]])
        for key, count in keys.most_common(1):
            if 2 * count > _SAMPLED_RUNS:
                load.note("hot_key", describe_key(oldest.bucket, key))


async def _run_later(server: Services, pipeline: Pipeline, job: Job, reply: Reply) -> None:
    """Run the commands that a job has deferred until after its commit, and then finish the job."""
    replies = await server.executor.execute(pipeline.session.for_parts(), job.later or (), is_part=True)
    failed = failures_in(replies)
    job.finish(refusal_of_parts(failed, whole=False) if failed else reply)
