"""The slow path of the Redis interface: passes commands to the executor, and sends their replies.

``batcher.py`` calls ``Pipelines.run`` once per round with the commands that are not on the fast path. A
*pipeline* consists of all commands at the head of one connection's input that may be in flight together. A
long series of fast-path commands ends the pipeline, because a batch runs those faster.

This module is compiled (``pipelines.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from sadik.api.resp.batching import metering
from sadik.api.resp.batching.batch_window import BatchWindow
from sadik.api.resp.connection import RespConnection
from sadik.api.resp.pubsub.subscriptions import PubSub
from sadik.commands.core.command import Command
from sadik.commands.core.job import REPLIES_BYTES, Job, Pipeline, ReplyBudget
from sadik.commands.core.replies import encode
from sadik.commands.core.session import Session
from sadik.commands.core.values import Failure, Reply
from sadik.commands.execution.executor import Executor
from sadik.commands.monitoring.instruments import RespInstruments
from sadik.config import NodeConfig
from sadik.env.clock import Clock, monotonic_ns, wall_ms
from sadik.errors import ProtocolError
from sadik.kernels import resp
from sadik.node.coordinator.batches import BatchCoordinator

_COMMANDS_MAX: Final = 2048
"""The most commands of all connections in one round. They take about ten milliseconds."""
_SINGLE_NODE_COMMANDS_MAX: Final = 512
"""The most commands in one transaction of a single node.

More would save no messages, and their objects would not fit into the CPU cache.
"""
_FAST_PATH: Final = frozenset(resp.FAST_PATH)
_FAST_PATH_MAX: Final = 8
_SUBSCRIBES: Final = ("subscribe", "psubscribe", "ssubscribe")
_COMMAND: Final = resp.COMMAND

ReceivedCommand = tuple[RespConnection, list[bytes]]
"""A command and its connection."""


class PipelineRound:
    """The pipelines of one round of a turn.

    Attributes:
        in_flight: The round has ended, so the connections that are still unanswered must wait.
        is_awaited: The next turn waits for the answers.
        buffers: The buffers of the clients that the next turn waits for.
        unanswered: The number of these clients that have no answer yet.
    """

    def __init__(self, window: BatchWindow, arrived_ns: int) -> None:
        self.window = window
        self.arrived_ns = arrived_ns
        self.in_flight = self.is_awaited = False
        self.buffers: list[resp.ClientBuffer] = []
        self.unanswered = 0


class PipelineClient:
    """The connection that has sent a pipeline, and the state of its replies.

    Attributes:
        sent: The number of replies that have left.
        is_awaited: The next turn waits for the replies.
        is_answered: All replies have left.
        subscribes: The commands begin or end subscriptions.
    """

    def __init__(self, connection: RespConnection, round_: PipelineRound) -> None:
        self.connection, self.buffer = connection, connection.buffer
        self.round = round_
        self.sent = 0
        self.is_awaited = self.is_answered = self.subscribes = False


class Pipelines:
    """Runs the commands of one server that are not on the fast path."""

    def __init__(
        self,
        batches: BatchCoordinator,
        executor: Executor,
        pubsub: PubSub,
        instruments: RespInstruments,
        config: NodeConfig,
        clock: Clock,
    ) -> None:
        self._batches = batches
        self._executor = executor
        self._pubsub, self._publishers = pubsub, pubsub.publishers
        self._latency, self._bytes_out = instruments.latency, instruments.bytes_out
        self._clock = clock
        # A batch of GETs has the same limit. A client must not be dropped for a single reply.
        self._reply_bytes_max = config.resp.output_bytes_max // 2
        self._done, self._on_spent = self._answer, self._on_budget_spent

    def run(
        self, commands: Sequence[ReceivedCommand], window: BatchWindow, arrived_ns: int, loading: bool
    ) -> None:
        """Run one pipeline per connection: its given command, and the following ones that may join it."""
        round_, pipelines = PipelineRound(window, arrived_ns), []
        commands_each, now_ms = _COMMANDS_MAX // len(commands), wall_ms(self._clock)
        count, flush_count = 0, _COMMANDS_MAX if self._batches.has_others else _SINGLE_NODE_COMMANDS_MAX
        for connection, arguments in commands:
            session = connection.session
            session.last_command_ms = now_ms
            if session.reply_mode == "skip":
                session.reply_mode = "skipping"
            pipeline = Pipeline(session, ReplyBudget(REPLIES_BYTES, self._on_spent), self._done, arrived_ns)
            client = pipeline.owner = PipelineClient(connection, round_)
            pipeline.may_wait = True
            self._executor.add(pipeline, arguments, True, loading)
            client.subscribes = pipeline.is_closed and _confirms(pipeline.jobs[0].command)
            if session.reply_mode == "on" and not loading:
                if client.subscribes:
                    self._fill_subscriptions(pipeline, connection, client.buffer)
                else:
                    self._fill(pipeline, connection, client.buffer, commands_each)
            if client.buffer.arguments and not client.buffer.buffered():
                # The parser keeps its last command until the next pull, however long the client is idle.
                _next_command(connection, client.buffer)
            if (
                len(pipeline.jobs) == 1
                and pipeline.is_closed
                and session.reply_mode == "on"
                and not session.gets_pushes
            ):
                # Neither other replies nor a message to a subscriber may come between the parts of a reply.
                pipeline.send = connection.send_in_parts
            if connection.is_metered and _is_throttled(pipeline.jobs[-1]):
                metering.pause_throttled(connection)
            if session.tracker is not None:
                session.tracker.begin(pipeline.bucket, pipeline.jobs)
            pipelines.append(pipeline)
            self._executor.enqueue(pipeline)
            count += len(pipeline.jobs)
            if count >= flush_count:
                self._executor.flush()
                pipelines, count = _unanswered(pipelines), 0
        self._executor.flush()
        round_.in_flight = True
        for pipeline in pipelines:
            client = pipeline.owner
            if not client.is_answered:
                client.buffer.wait()
                if not (client.subscribes or _may_take_long(pipeline.jobs[-1])):
                    client.is_awaited = True
                    round_.buffers.append(client.buffer)
        round_.unanswered = len(round_.buffers)
        # No turn waits for these commands if they may need another site, or a disk.
        if round_.unanswered and not (self._batches.has_sites or self._batches.has_recent_cold_reads()):
            round_.is_awaited = True
            window.on_sent(round_)

    def _fill(
        self, pipeline: Pipeline, connection: RespConnection, buffer: resp.ClientBuffer, commands_max: int
    ) -> None:
        """Add the connection's next commands to a pipeline that has its first one."""
        fast_count, pending = 0, connection.pending
        job = pipeline.jobs[0]
        first = job.command
        while not pipeline.is_closed and len(pipeline.jobs) < commands_max and fast_count < _FAST_PATH_MAX:
            if pending:
                arguments: list[bytes] | None = pending.popleft()
            else:
                arguments = _next_command(connection, buffer)
            if arguments is None:
                return
            if not self._executor.add(pipeline, arguments, True, False):
                connection.defer([arguments], first=True)
                return
            job = pipeline.jobs[-1]
            command = job.command
            is_fast = command is not None and command is not first and command.name in _FAST_PATH
            fast_count = fast_count + 1 if is_fast and connection.uses_batch else 0

    def _fill_subscriptions(
        self, pipeline: Pipeline, connection: RespConnection, buffer: resp.ClientBuffer
    ) -> None:
        """Run all changes of subscriptions at the head of the input.

        A client may subscribe, and then read a key on another connection. If the read overtook the
        subscription, the client could miss both the value and the message that announces it.
        """
        pending = connection.pending
        while len(pipeline.jobs) < _COMMANDS_MAX:
            arguments = pending.popleft() if pending else _next_command(connection, buffer)
            if arguments is None:
                return
            if not _confirms(self._executor.admission.find(arguments)):
                connection.defer([arguments], first=True)
                return
            self._executor.add(pipeline, arguments, True, False)

    def run_parts(
        self, session: Session, commands: Sequence[list[bytes]], done: Callable[[list[Reply]], None]
    ) -> None:
        """Run the unfinished parts of one connection's fast-path commands. ``done`` gets the replies."""
        pipeline = Pipeline(session, ReplyBudget(self._reply_bytes_max, None), partial(_hand_over, done), 0)
        pipeline.is_part, pipeline.is_admitted, pipeline.begun_ns = True, True, monotonic_ns(self._clock)
        for words in commands:
            self._executor.add(pipeline, words, False, False)
        self._executor.submit(pipeline)

    # Replies.

    def _encoded(self, pipeline: Pipeline, client: PipelineClient) -> bytes:
        """Encode the unsent replies, up to the first command that has no reply yet."""
        session, parts = pipeline.session, []
        protocol, is_on = session.protocol, session.reply_mode == "on"
        for at in range(client.sent, pipeline.at):
            job = pipeline.jobs[at]
            if is_on or (
                job.command is not None
                and job.command.changes_subscriptions
                and not isinstance(job.reply, Failure)
            ):
                parts.append(encode(job.reply, protocol))
        job = pipeline.jobs[-1]
        if pipeline.at > client.sent and (job.command is None or not job.command.blocks):
            now_ns = pipeline.ended_ns or monotonic_ns(self._clock)
            self._latency.observe((now_ns - pipeline.begun_ns) / 1e9, pipeline.at - client.sent)
        client.sent = pipeline.at
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _is_long(self, pipeline: Pipeline, data: bytes) -> bool:
        """True if the replies are so long that the node sends them in parts.

        A subscriber gets no parts, because a published message could come between them. The reply of an EXEC
        is not sent in parts either: it holds many replies, so the output limit applies to it.
        """
        if len(data) <= self._reply_bytes_max or pipeline.session.gets_pushes:
            return False
        return pipeline.jobs[pipeline.at - 1].inner is None

    def _on_budget_spent(self, pipeline: Pipeline) -> None:
        """Send the replies so far, and run the remaining commands once the client has read them."""
        client = pipeline.owner
        data = self._encoded(pipeline, client)
        for job in pipeline.jobs[: pipeline.at]:
            if not isinstance(job.reply, Failure):
                job.reply = None
        self._executor.spawn(self._send_and_continue(pipeline, client.connection, data))

    async def _send_and_continue(self, pipeline: Pipeline, connection: RespConnection, data: bytes) -> None:
        if self._is_long(pipeline, data):
            await connection.send_in_parts(data)
        else:
            connection.send(data)
        await connection.until_unblocked()
        pipeline.budget.left = REPLIES_BYTES
        if connection.lost and connection.closing:
            del pipeline.jobs[pipeline.at :]
        self._executor.submit(pipeline)

    def _answer(self, pipeline: Pipeline) -> None:
        if self._publishers and pipeline.session.id in self._publishers:
            # Delay the reply until the client's published messages are delivered. A subscription that is made
            # after the reply must not receive them.
            self._pubsub.after_input(partial(self._done, pipeline))
            return
        client = pipeline.owner
        connection = client.connection
        try:
            data = self._encoded(pipeline, client)
        except Exception:
            connection.disconnect("internal error")
            self._end(pipeline, client)
            raise
        if client.subscribes and self._pubsub.is_announcing() and _begins_subscriptions(pipeline):
            connection.held = bytearray()
            self._executor.spawn(self._confirm(pipeline, client, data))
            return
        if self._is_long(pipeline, data):
            self._executor.spawn(self._send_long(pipeline, client, data))
            return
        # The replies of the turn's later rounds can share a TCP packet with these.
        has_more = not client.round.in_flight and client.buffer.buffered() > 0
        sent = client.buffer.send(data, has_more) if data else 0
        self._bytes_out.value += sent
        if sent < len(data):
            connection.send(data[sent:])
        self._end(pipeline, client)

    async def _confirm(self, pipeline: Pipeline, client: PipelineClient, data: bytes) -> None:
        """Send confirmations once the other nodes know that this one has subscribers."""
        await self._pubsub.until_announced(partial(self._run_later_subscriptions, client))
        connection = client.connection
        held, connection.held = connection.held, None
        connection.send(data + (held or b""))
        self._run_later_subscriptions(client)
        self._end(pipeline, client)

    def _run_later_subscriptions(self, client: PipelineClient) -> None:
        """Run the subscription changes that arrived while a connection waited for a confirmation."""
        connection = client.connection
        if connection.closing or connection.blocked or connection.session.reply_mode != "on":
            return
        later = Pipeline(
            connection.session,
            ReplyBudget(REPLIES_BYTES, None),
            self._push_replies,
            monotonic_ns(self._clock),
        )
        later.owner = PipelineClient(connection, client.round)
        self._fill_subscriptions(later, connection, connection.buffer)
        if later.jobs:
            self._executor.submit(later)

    def _push_replies(self, pipeline: Pipeline) -> None:
        pipeline.owner.connection.push(self._encoded(pipeline, pipeline.owner))

    async def _send_long(self, pipeline: Pipeline, client: PipelineClient, data: bytes) -> None:
        await client.connection.send_in_parts(data)
        self._end(pipeline, client)

    def _end(self, pipeline: Pipeline, client: PipelineClient) -> None:
        """Resume a connection after its replies are sent."""
        connection, session, round_ = client.connection, pipeline.session, client.round
        client.is_answered = True
        if session.tracker is not None:
            session.tracker.end(pipeline.jobs)
        if session.reply_mode == "skipping":
            session.reply_mode = "on"
        buffer = client.buffer
        if round_.in_flight:
            buffer.waiting = False
        if (
            (pipeline.is_closed and not _ends_blocking(pipeline))
            or not connection.uses_batch
            or session.queue is not None
            or session.watched
            or session.tracker is not None
            or session.failed_settings
        ):
            connection.apply_session()
        if client.is_awaited:
            round_.unanswered -= 1
            if not round_.unanswered:
                awaited = round_ if round_.is_awaited else None
                round_.window.on_answered(
                    awaited, round_.buffers, round_.arrived_ns, monotonic_ns(self._clock)
                )
        if session.has_ended and not _ends_blocking(pipeline):
            connection.server.drop_if_timed_out(session, pipeline.begun_ns)
        if session.close_after_reply:
            connection.close_after_replies()
        elif round_.in_flight and buffer.needs_attention:
            connection.resume()
        elif round_.in_flight:
            buffer.is_fast = True


def _next_command(connection: RespConnection, buffer: resp.ClientBuffer) -> list[bytes] | None:
    """The next command of the input; None if it has not come yet, or is malformed."""
    try:
        if buffer.pull(None, b"", 0) != _COMMAND:
            return None
    except ProtocolError:
        # Earlier commands run first. The parser will then report the error again.
        connection.ended = True
        connection.update_buffer()
        return None
    return buffer.arguments or connection.command()


def _confirms(command: Command | None) -> bool:
    return command is not None and command.changes_subscriptions


def _begins_subscriptions(pipeline: Pipeline) -> bool:
    return any(job.command is not None and job.command.name in _SUBSCRIBES for job in pipeline.jobs)


def _unanswered(pipelines: list[Pipeline]) -> list[Pipeline]:
    return [pipeline for pipeline in pipelines if not pipeline.owner.is_answered]


def _ends_blocking(pipeline: Pipeline) -> bool:
    """Whether a pipeline ends with a blocking command, which waits on purpose and changes no session."""
    job = pipeline.jobs[-1] if pipeline.jobs else None
    return job is not None and job.command is not None and job.command.blocks


def _may_take_long(job: Job) -> bool:
    return job.is_awaited or (job.command is not None and job.command.tries_first)


def _is_throttled(job: Job) -> bool:
    return isinstance(job.reply, Failure) and job.reply.code == "THROTTLED"


def _hand_over(done: Callable[[list[Reply]], None], pipeline: Pipeline) -> None:
    done(pipeline.replies())
