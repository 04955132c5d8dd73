"""Runs one turn of the Redis interface: turns the input of all connections into batches, and replies.

``batch_window.py`` decides when a turn starts, and calls ``Batcher._turn``. A turn has up to
``_ROUNDS_PER_TURN`` *rounds*. In each round:

1. A kernel parses the *fast-path* commands (such as GET and SET) at the head of each connection's input into
   one shared batch. The consecutive operations that one connection contributes are a *run*.
2. The batch goes to the coordinator (``node/coordinator/batches.py``). It calls ``_answer`` when runs are
   complete, possibly in a later turn, and another kernel writes their replies. Operations that the batch
   could not execute go to their command handlers (``slow_path.py``).
3. Any other command at the head of a connection's input goes to the executor (``pipelines.py``).

A connection *waits* until its commands are answered, and contributes nothing more until then. This preserves
each connection's order. There is no order between connections.

Admission control: while too many operations are in flight, connections queue with their input unparsed
(``commands/execution/request_queue.py``). Their sockets are then read only up to a limit, so TCP flow control
slows the clients. ``Batcher`` is the queue's ``QueueOwner``.

In the kernels' interface, a *lane* is the ``ClientBuffer`` of a run, and ``buffer.owner`` is its
``RespConnection``.

This module is compiled (``batcher.pxd``).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from sadik.api.resp.batching import bottlenecks, metering
from sadik.api.resp.batching.batch_window import BatchWindow
from sadik.api.resp.batching.pipelines import Pipelines, ReceivedCommand
from sadik.api.resp.batching.slow_path import UnfinishedRun
from sadik.api.resp.connection import RespConnection
from sadik.api.resp.pubsub.subscriptions import PubSub
from sadik.commands.core.replies import encode
from sadik.commands.core.values import Failure, Reply
from sadik.commands.execution.executor import Executor
from sadik.commands.execution.request_queue import RequestQueue
from sadik.commands.monitoring.instruments import RespInstruments
from sadik.comms.peers import Peers
from sadik.config import NodeConfig
from sadik.env.clock import Clock, monotonic_ns, wall_ms
from sadik.env.tracebacks import drop_traceback
from sadik.errors import ProtocolError
from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.readiness import Readiness
from sadik.node.coordinator.resume_guard import STALL_NS, ResumeGuard
from sadik.node.data.store import Store
from sadik.node.load import LoadMonitor

log = logging.getLogger("sadik.resp")

_ROUNDS_PER_TURN: Final = 8
_WINDOW_CONGESTED: Final = 4096
_WINDOW_UNCONGESTED: Final = 12_288
"""The admission window with and without congestion, in operations (see ``RequestQueue``)."""
_ADMITTED_BYTES: Final = 128 * 1024
"""A round admits queued connections until their input adds up to this many bytes."""
_LEFT_OVER_MAX: Final = 64
"""If more connections than this still have input at the end of a turn, they join the admission queue."""
_STALL_US: Final = STALL_NS // 1000
_NEED_INPUT: Final = resp.NEED_INPUT
_COMMAND: Final = resp.COMMAND
_SKIPPED: Final = resp.SKIPPED

OtherInputs = list[tuple[RespConnection, int | ProtocolError]]
"""Connections whose next input is no fast-path command, each with the parser's result."""


class BatchRuns(resp.Runs):
    """The runs of one batch. A run is the operations of one connection.

    Attributes:
        arrived_ns: Monotonic time at which the turn's first input came.
        unanswered: The number of runs without an answer.
        in_flight: The turn has ended before the last answer.
        is_cross_site: Some operations wait for another site.
    """

    def __init__(self) -> None:
        super().__init__()
        self.arrived_ns = self.unanswered = 0
        self.in_flight = self.is_cross_site = False


class Batcher:
    """Runs all input of all connections of one server.

    Args:
        may_gather: Returns False to begin turns without waiting for more input.
    Attributes:
        window: Begins the turns.
        on_answered: While a trace is recorded, called with the runs of each batch that are answered.
    """

    def __init__(
        self,
        batches: BatchCoordinator,
        peers: Peers,
        readiness: Readiness,
        store: Store,
        resume_guard: ResumeGuard,
        load: LoadMonitor,
        executor: Executor,
        pubsub: PubSub,
        instruments: RespInstruments,
        config: NodeConfig,
        clock: Clock,
        may_gather: Callable[[], bool] | None = None,
    ) -> None:
        self.window = BatchWindow(
            self._turn,
            lambda: self._batches.has_others and (may_gather is None or may_gather()),
            clock,
            peers.pause,
        )
        self.on_answered: Callable[[BatchRuns, columns.Batch, Sequence[int]], None] | None = None
        self._pipelines = Pipelines(batches, executor, pubsub, instruments, config, clock)
        self._batches, self._submit = batches, batches.submit
        self._readiness = readiness
        self._store = store
        self._resume_guard = resume_guard
        self._queue = RequestQueue(self, load, config, None, _WINDOW_CONGESTED, _WINDOW_UNCONGESTED)
        self._instruments = instruments
        self._clock = clock
        self._operations_max = config.resp.batch_operations_max
        self._bytes_max = config.resp.batch_bytes_max
        self._run_operations_max = config.resp.pipeline_operations_max
        self._value_bytes_max = config.limits.value_bytes_max
        self._loading = True
        # A batch that has stayed empty serves the next round.
        self._batch: columns.Batch | None = None
        self._runs: BatchRuns | None = None
        # The commands that this turn has refused, by name, and their encoded reply.
        self._refused: dict[str, int] = {}
        self._refusal = b""

    def is_loading(self) -> bool:
        """True until default quorums could be met once. After that, each request checks its own quorum."""
        if self._loading:
            self._loading = not self._readiness.was_ready()
        return self._loading

    def _turn(self) -> None:
        """Run the input of all connections in rounds: one batch, then the other commands."""
        taken = buffers = self.window.take()
        arrived_ns = self.window.arrived_ns
        # After the process was paused, hold the input until it is clear which clients have given up.
        is_late = monotonic_ns(self._clock) > self._batches.awake_until_ns
        if is_late and self._resume_guard.is_holding():
            for buffer in taken:
                buffer.owner.read_ahead()
                self._resume_guard.hold_if_needed(buffer.owner.wake)
            return
        try:
            for _ in range(_ROUNDS_PER_TURN):
                if not self._queue.is_open():
                    buffers = self._admit(buffers, buffers is taken, arrived_ns)
                    taken = taken + buffers
                batch, runs = self._batch, self._runs
                self._batch = self._runs = None
                if batch is None or runs is None:
                    batch, runs = columns.Batch(self._operations_max, self._bytes_max), BatchRuns()
                runs.arrived_ns = arrived_ns
                others, received = resp.take_fast(buffers, batch, self._run_operations_max, runs)
                self._instruments.bytes_in.value += received
                if not others:
                    if runs.lanes:
                        self._run_batch(runs, batch)
                    return
                buffers = self._run_mixed(runs, batch, others)
                if not batch.count:
                    self._batch, self._runs = batch, runs
                if not buffers:
                    return
        except BaseException:
            # After a bug, some clients would wait for ever, or match replies to the wrong requests. A closed
            # connection tells them correctly that the outcome is unknown.
            for buffer in taken:
                buffer.owner.disconnect("internal error")
            raise
        finally:
            for buffer in taken:
                buffer.uncork()
            if self._queue.waiting and self._queue.has_room():
                self._queue.admit_soon()
        # A deep pipeline continues in the next turn, after the new input of all clients. Its socket is not
        # read meanwhile, or the client could send faster than it is served.
        if len(buffers) > _LEFT_OVER_MAX:
            buffers = self._enqueue(buffers, arrived_ns)
            self._queue.admit_soon()
        for buffer in buffers:
            buffer.owner.limit_backlog()
            buffer.owner.wake()

    def _admit(
        self, buffers: list[resp.ClientBuffer], are_new: bool, arrived_ns: int
    ) -> list[resp.ClientBuffer]:
        """Choose a round's connections. Those of the previous round continue while the window allows."""
        if not are_new and self._queue.has_room():
            return buffers
        admitted, size = self._enqueue(buffers, arrived_ns), 0
        while size < _ADMITTED_BYTES and (buffer := self._queue.take()) is not None:
            admitted.append(buffer)
            buffer.owner.queued_bytes = buffer.buffered()
            size += buffer.buffered()
        return admitted

    def _enqueue(self, buffers: list[resp.ClientBuffer], arrived_ns: int) -> list[resp.ClientBuffer]:
        """Queue the connections whose input could run, and return the others."""
        others = []
        for buffer in buffers:
            if buffer in self._queue.waiting and self._queue.shed(buffer, arrived_ns):
                continue
            if buffer.buffered() and not (buffer.waiting or buffer.owner.closing):
                buffer.owner.note_input(arrived_ns)
                buffer.owner.limit_backlog()
                self._queue.add(buffer)
            elif buffer not in self._queue.waiting:
                others.append(buffer)
        return others

    def admit_from(self, queue: RequestQueue) -> None:
        next(iter(queue.waiting)).enlist()
        self.window.stop_waiting()

    def has_left(self, buffer: resp.ClientBuffer, since_ns: int) -> bool:
        connection: RespConnection = buffer.owner
        return connection.closing or (
            connection.ended and connection.server.drop_if_timed_out(connection.session, since_ns, True)
        )

    def work_of(self, buffer: resp.ClientBuffer) -> int:
        return buffer.buffered()

    def refuse(self, buffer: resp.ClientBuffer, reply: Failure) -> None:
        """Refuse the fast-path commands at the head of a connection's input. The rest queues again."""
        connection, count = buffer.owner, 0
        may_reply = connection.uses_batch and not (connection.closing or connection.blocked or buffer.waiting)
        while may_reply and not connection.pending and (name := buffer.drop_fast() or _pull_fast(buffer)):
            if not self._refused:
                self._refusal = encode(reply, 2)
                asyncio.get_running_loop().call_soon(self._count_refused, reply)
            self._refused[name] = self._refused.get(name, 0) + 1
            count += 1
        data = self._refusal * count
        sent = buffer.send(data, False) if data else 0
        self._instruments.bytes_out.value += sent
        if sent < len(data):
            connection.send(data[sent:])
        if buffer.buffered() or not buffer.is_fast:
            connection.wake()

    def _count_refused(self, reply: Failure) -> None:
        while self._refused:
            name, count = self._refused.popitem()
            self._instruments.rejected(name, reply, count)

    def _run_batch(self, runs: BatchRuns, batch: columns.Batch) -> None:
        """Hand a batch to the coordinator."""
        if batch.longest > self._value_bytes_max or self.is_loading():
            self._hand_back(runs, batch)
            return
        self._instruments.batch_operations.observe(batch.count)
        if self._queue.waiting:
            bottlenecks.note_backlog(runs, batch, next(iter(self._queue.waiting.values())))
        runs.unanswered = len(runs.lanes)
        runs.wait()
        begun_ns = monotonic_ns(self._clock)
        runs.is_cross_site = self._submit(batch, runs.stops, partial(self._answer, runs))
        took_us = (monotonic_ns(self._clock) - begun_ns) // 1000
        if self._instruments.slow_log.is_slow(took_us):
            self._log_slow(runs, batch, took_us)
        if took_us > _STALL_US:
            bottlenecks.note_stall(runs, batch, took_us)
        if runs.unanswered:
            runs.in_flight = True
            # Requests with local quorums must not queue behind those that wait for another site.
            if not runs.is_cross_site:
                self.window.on_sent(runs)
                self._queue.enter(runs, batch.count, batch.used + len(batch.values))

    def _answer(self, runs: BatchRuns, batch: columns.Batch, numbers: Sequence[int]) -> None:
        """Send the replies of the runs with the indexes ``numbers``. The coordinator calls this."""
        if self.on_answered is not None:
            self.on_answered(runs, batch, numbers)
        if len(batch.spans) == 1:
            span = batch.spans[0]
            self._answer_bucket(runs, batch, numbers, span.bucket)
            return
        by_bucket: dict[bytes, list[int]] = {}
        for number in numbers:
            by_bucket.setdefault(runs.lanes[number].owner.session.bucket, []).append(number)
        for name, bucket_numbers in by_bucket.items():
            try:
                self._answer_bucket(runs, batch, bucket_numbers, self._store.bucket(name))
            except Exception:
                log.exception("failed to send a batch's replies for one bucket")

    def _answer_bucket(
        self, runs: BatchRuns, batch: columns.Batch, numbers: Sequence[int], bucket: Bucket
    ) -> None:
        instruments = self._instruments
        try:
            commands, sent, unsent, needing_attention, unfinished = runs.answer(
                numbers, batch, wall_ms(self._clock)
            )
            instruments.bytes_out.value += sent
            for connection, data in unsent:
                connection.send(data)
            if unfinished:
                numbers = [number for number in numbers if number not in unfinished]
                self._answer_leftovers(runs, batch, unfinished)
            if numbers:
                counts, hits, misses = runs.take_counts()
                if hits or misses:
                    instruments.count_lookups(bucket, hits, misses)
                instruments.ok_replies.value += commands
                self._count(runs, counts)
                self._close(runs, numbers, needing_attention)
        except BaseException:
            self._disconnect_clients(runs, numbers)
            raise

    def _disconnect_clients(self, runs: BatchRuns, numbers: Sequence[int]) -> None:
        """Close the connections of some runs after a bug, so no client hangs or gets a wrong reply."""
        for number in numbers:
            runs.lanes[number].owner.disconnect("internal error")
        self._close(runs, numbers, ())

    def _count(self, runs: BatchRuns, counts: Sequence[tuple[str, int]]) -> None:
        """Count commands by name, all with the batch's latency."""
        instruments, total = self._instruments, 0
        took_ns = monotonic_ns(self._clock) - runs.arrived_ns
        took_us = took_ns // 1000
        for name, count in counts:
            statistics = instruments.command_stats[name]
            statistics.observe(took_us, count)
            total += count
        instruments.latency.observe(took_ns / 1e9, total)

    def _close(
        self, runs: BatchRuns, numbers: Sequence[int], needing_attention: Sequence[RespConnection]
    ) -> None:
        """Finish answered runs, and resume the connections that have more work waiting."""
        runs.unanswered -= len(numbers)
        if runs.in_flight and (runs.is_cross_site or not runs.unanswered):
            self._queue.leave(runs)
            is_all = len(numbers) == len(runs.lanes)
            buffers = runs.lanes if is_all else [runs.lanes[number] for number in numbers]
            awaited = None if runs.is_cross_site else runs
            self.window.on_answered(awaited, buffers, runs.arrived_ns, monotonic_ns(self._clock))
        for connection in needing_attention:
            if connection.queued_bytes and self._resume_guard.is_timeout(connection.waited_ns, True):
                self._queue.note_abandoned(connection.queued_bytes)
                connection.queued_bytes = 0
            if connection.ended and (connection.pending or connection.buffer.buffered()):
                connection.server.drop_if_timed_out(connection.session, runs.arrived_ns)
            connection.resume()

    # Fast-path commands that a batch does not finish.

    def _hand_back(self, runs: BatchRuns, batch: columns.Batch) -> None:
        """Return a batch's commands to their connections, so that each is checked and refused alone."""
        first = 0
        for buffer, stop in zip(runs.lanes, runs.stops, strict=True):
            buffer.owner.defer(words for _, _, words in resp.commands_of(batch, first, stop))
            first = stop

    def _answer_leftovers(self, runs: BatchRuns, batch: columns.Batch, numbers: Sequence[int]) -> None:
        for number in numbers:
            try:
                self._answer_run(runs, batch, number)
            except Exception:
                log.exception("failed to send a batch's replies to one client")
                self._disconnect_clients(runs, (number,))

    def _answer_run(self, runs: BatchRuns, batch: columns.Batch, number: int) -> None:
        """Send the replies of a run that has failed or unfinished operations."""
        first, stop = runs.stops[number - 1] if number else 0, runs.stops[number]
        buffer = runs.lanes[number]
        if buffer.owner.ended:
            buffer.owner.server.drop_if_timed_out(buffer.owner.session, runs.arrived_ns)
        unfinished = UnfinishedRun(batch, first, stop, resp3=buffer.resp3, now_ms=wall_ms(self._clock))
        if unfinished.rest:
            buffer.owner.defer(unfinished.rest, first=True)
            metering.refund(buffer.owner.session, unfinished.rest)

        def finish(replies: list[Reply]) -> None:
            answers = unfinished.answers(replies)
            if answers:
                protocol = buffer.owner.session.protocol
                buffer.owner.send(b"".join([encode(reply, protocol) for _, reply in answers]))
            self._count(runs, [(name, 1) for name, _ in answers])
            bucket = self._store.bucket(buffer.owner.session.bucket)
            self._instruments.count_lookups(bucket, unfinished.hits, unfinished.misses)
            for name, reply in answers:
                if isinstance(reply, Failure):
                    self._instruments.failed(name, reply)
                else:
                    self._instruments.ok_replies.value += 1
            self._close(runs, (number,), (buffer.owner,))

        if unfinished.parts:
            self._pipelines.run_parts(buffer.owner.session, unfinished.parts, finish)
        else:
            finish([])

    def _log_slow(self, runs: BatchRuns, batch: columns.Batch, took_us: int) -> None:
        """Put the first command of a batch into the slow log, for the whole batch."""
        # The entry of a command's first operation holds the command's number of operations, shifted left by 8
        # bits.
        buffer, operation_count = runs.lanes[0], memoryview(batch.commands).cast("i")[0] >> 8
        ((_, _, words),) = resp.commands_of(batch, 0, operation_count)
        self._instruments.slow_log.add(
            buffer.owner.session, words, took_us, wall_ms(self._clock), beside=batch.count - operation_count
        )

    # Rounds with other commands.

    def _run_mixed(
        self, runs: BatchRuns, batch: columns.Batch, others: OtherInputs
    ) -> list[resp.ClientBuffer]:
        """Run a batch, and the other commands of each connection. Returns the buffers with more to do."""
        commands: list[ReceivedCommand] = []
        again: list[resp.ClientBuffer] = []
        ended: list[tuple[RespConnection, str]] = []
        for connection, outcome in others:
            result, buffer = outcome, connection.buffer
            if result == _SKIPPED:
                if buffer.waiting:
                    buffer.needs_attention = True
                    connection.note_input(runs.arrived_ns)
                    connection.limit_backlog()
                    continue
                if connection.closing:
                    continue
                if connection.blocked or connection.is_throttled:
                    connection.limit_backlog()
                    continue
                if connection.pending:
                    commands.append((connection, connection.pending.popleft()))
                    again.append(buffer)
                    continue
                result = self._pull(connection, runs, batch)
                if result == _NEED_INPUT:
                    if connection.backlogged:
                        connection.end_backlog()
                    if connection.ended:
                        ended.append((connection, ""))
                    continue
            if isinstance(result, ProtocolError):
                ended.append((connection, str(result)))
                continue
            again.append(buffer)
            if result == _COMMAND:
                commands.append((connection, buffer.arguments or connection.command()))
        if runs.lanes:
            self._run_batch(runs, batch)
            waiting_ids = {
                buffer.owner.session.id for buffer in runs.lanes if buffer.waiting or buffer.owner.pending
            }
            for connection, arguments in commands:
                if connection.session.id in waiting_ids:
                    connection.defer([arguments])
            commands = [received for received in commands if received[0].session.id not in waiting_ids]
        if commands:
            self._pipelines.run(commands, self.window, runs.arrived_ns, self.is_loading())
        for connection, text in ended:
            if connection.pending or connection.buffer.waiting:
                # Earlier input comes first; the parser will report the same end again.
                connection.ended = True
                connection.update_buffer()
                again.append(connection.buffer)
            else:
                self._end(connection, text, runs.arrived_ns)
        return _buffers_with_work(again)

    def _pull(self, connection: RespConnection, runs: BatchRuns, batch: columns.Batch) -> int | ProtocolError:
        """Parse the input of a connection that the fast-path kernel has skipped.

        Its commands still join ``batch`` if the connection may use batches. In MULTI, for example, they are
        returned as ordinary commands.
        """
        buffer = connection.buffer
        before = batch.count
        operations_max = self._run_operations_max
        result: int | ProtocolError
        try:
            if connection.is_metered and connection.uses_batch:
                result = metering.pull(connection, batch, operations_max, self._instruments)
            else:
                result = buffer.pull(batch if connection.uses_batch else None, buffer.prefix, operations_max)
        except ProtocolError as error:
            result = drop_traceback(error)
        if batch.count > before:
            runs.add(buffer, batch.count)
        return result

    def _end(self, connection: RespConnection, text: str, arrived_ns: int) -> None:
        """Close a connection whose input has ended. ``text`` is its protocol error, if any."""
        if not text:
            connection.close_after_replies()
            return
        self._instruments.protocol_errors.value += 1
        if connection.session.reply_mode == "on":
            reply = Failure(f"ERR {text}")
            self._instruments.error(reply)
            connection.send(encode(reply, 2))
            self._instruments.latency.observe((monotonic_ns(self._clock) - arrived_ns) / 1e9, 1)
        connection.linger_after_replies(text)


def _pull_fast(buffer: resp.ClientBuffer) -> str:
    """Like ``drop_fast``, for input that needs the full parser. Any other command is deferred."""
    try:
        if buffer.pull(None, b"", 0) == _COMMAND:
            words: list[bytes] = buffer.owner.command()
            if words and (name := words[0][:16].decode("latin-1").lower()) in resp.FAST_PATH:
                return name
            buffer.owner.defer([words])
    except ProtocolError:
        # The parser reports the error again in the connection's next turn.
        buffer.owner.wake()
    return ""


def _buffers_with_work(buffers: list[resp.ClientBuffer]) -> list[resp.ClientBuffer]:
    """The client buffers that may have more to do in this turn."""
    return [
        buffer
        for buffer in buffers
        if buffer.buffered() or (buffer.needs_attention if buffer.waiting else not buffer.is_fast)
    ]
