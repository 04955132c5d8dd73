"""The input of a turn that is not ordinary. ``plain.py`` has the ordinary way, and calls these steps.

A turn goes in rounds. In each round every connection adds the plain commands at the head of its input to one
batch. Then comes at most one other command of each connection, with the commands behind it that may share
its group. ``execution.py`` runs these, and the operations that the batch could not do (``leftovers.py``).
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import Final

from sadik.api.resp import metering
from sadik.api.resp.admission import Admitted, Answered
from sadik.api.resp.connection import Connection
from sadik.api.resp.execution import Execution
from sadik.api.resp.instruments import RespInstruments
from sadik.api.resp.job import GROUP_MAX, Item
from sadik.api.resp.leftovers import Leftovers
from sadik.api.resp.list_ends import EndRun, ListEnds
from sadik.api.resp.plain import BatchRuns, Others, PlainTurn
from sadik.api.resp.replies import encode
from sadik.api.resp.values import NOT_RUN, Failure, Reply
from sadik.config import NodeConfig
from sadik.env.clock import Clock
from sadik.errors import ProtocolError
from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.coordinator.coordinator import Coordinator

log = logging.getLogger("sadik.resp")

_NEED_INPUT: Final = resp.NEED_INPUT
_COMMAND: Final = resp.COMMAND
_ASIDE: Final = resp.ASIDE

_PLAIN: Final = frozenset(resp.PLAIN)
_PLAIN_MAX: Final = 8
"""A run ends after so many plain commands in a row, because a batch does more of them faster."""

Received = tuple[Connection, list[bytes]]
"""A command and its connection."""


class CommandRun:
    """Commands of one connection that run in one group.

    Attributes:
        replies: The replies by the numbers of their commands, in the order of arrival.
        left: Commands without a reply.
        answered: Replies that were sent.
        is_grouped: The commands share a few messages to other nodes, like a batch.
        blocks: The run is one command that may wait for an element, so its time is no latency.
        confirms: The run is one command whose reply is sent although CLIENT REPLY has switched replies off.
    """

    def __init__(self, connection: Connection, commands: list[list[bytes]]) -> None:
        self.connection = connection
        self.commands = commands
        self.replies: dict[int, Reply] = {}
        self.left = self.answered = 0
        self.is_grouped = False
        self.blocks = self.confirms = False

    def take(self, replies: list[Reply]) -> list[Reply]:
        """The replies of the commands that have run. The other commands go back to their connection."""
        self.left = 0
        if NOT_RUN in replies:
            first = replies.index(NOT_RUN)
            self.connection.defer(self.commands[first:], first=True)
            del replies[first:]
        self.answered = len(replies)
        return replies


class Batcher(PlainTurn):
    """Runs all input of all connections of one server."""

    def __init__(
        self,
        coordinator: Coordinator,
        execution: Execution,
        instruments: RespInstruments,
        config: NodeConfig,
        clock: Clock,
    ) -> None:
        super().__init__(coordinator, instruments, config, clock)
        self._execution = execution
        self._list_ends = ListEnds(execution, instruments, clock, config.limits.value_bytes_max)

    # Plain commands that a batch does not finish.

    def _hand_back(self, runs: BatchRuns, batch: columns.Batch) -> None:
        """Give the commands of a batch back to their connections, so that each is refused by itself."""
        first = 0
        for lane, stop in zip(runs.lanes, runs.stops, strict=True):
            lane.owner.defer(words for _, _, words in resp.commands_of(batch, first, stop))
            first = stop

    def _answer_leftovers(self, runs: BatchRuns, batch: columns.Batch, numbers: Sequence[int]) -> None:
        for number in numbers:
            try:
                self._answer_run(runs, batch, number)
            except Exception:
                log.exception("a batch's answer to one client was not sent")
                self._give_up(runs, (number,))

    def _answer_run(self, runs: BatchRuns, batch: columns.Batch, number: int) -> None:
        """Send the replies of a run some of whose operations have errors, or are not done."""
        first, stop = runs.stops[number - 1] if number else 0, runs.stops[number]
        lane = runs.lanes[number]
        leftovers = Leftovers(batch, first, stop, resp3=lane.resp3, now_ms=self._clock.wall_ms())
        if leftovers.rest:
            lane.owner.defer(leftovers.rest, first=True)
            metering.give_back(lane.owner.session, leftovers.rest)

        def finish(replies: list[Reply]) -> None:
            answers = leftovers.answers(replies)
            if answers:
                protocol = lane.owner.session.protocol
                lane.owner.send(b"".join([encode(reply, protocol) for _, reply in answers]))
            self._count(runs, batch, first, [(name, 1) for name, _ in answers])
            self._instruments.hits.value += leftovers.hits
            self._instruments.misses.value += leftovers.misses
            for name, reply in answers:
                if isinstance(reply, Failure):
                    self._instruments.failed(name, reply)
                else:
                    self._instruments.ok_replies.value += 1
            self._close(runs, (number,), (lane.owner,))

        if leftovers.parts:
            self._execution.begin_parts(lane.owner.session, leftovers.parts, finish)
        else:
            finish([])

    def _log_slow(self, runs: BatchRuns, batch: columns.Batch, first: int, took_us: int) -> None:
        """Put the command of operation ``first`` into the slow log, for its whole batch."""
        lane = next(lane for lane, stop in zip(runs.lanes, runs.stops, strict=True) if first < stop)
        # The first operation of a command says how many the command has.
        own = memoryview(batch.commands).cast("i")[first] >> 8
        ((_, _, words),) = resp.commands_of(batch, first, first + own)
        self._instruments.slow_log.add(
            lane.owner.session, words, took_us, self._clock.wall_ms(), beside=batch.count - own
        )

    # Rounds with other commands.

    def _run_mixed(self, runs: BatchRuns, batch: columns.Batch, others: Others) -> list[resp.Lane]:
        """Run a batch, and the first other command of each connection; returns lanes that may have more."""
        commands: list[Received] = []
        again: list[resp.Lane] = []
        ended: list[tuple[Connection, str]] = []
        for connection, outcome in others:
            result = outcome
            if result == _ASIDE:
                if connection.lane.waiting:
                    connection.lane.needs_attention = True
                    connection.limit_backlog()
                    continue
                if connection.closing:
                    continue
                if connection.blocked or connection.rests:
                    connection.limit_backlog()
                    continue
                if connection.pending:
                    commands.append((connection, connection.pending.popleft()))
                    again.append(connection.lane)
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
            again.append(connection.lane)
            if result == _COMMAND:
                commands.append((connection, connection.command()))
        if runs.lanes:
            self._run_batch(runs, batch)
            behind = {lane.owner.session.id for lane in runs.lanes if lane.waiting or lane.owner.pending}
            for connection, arguments in commands:
                if connection.session.id in behind:
                    connection.defer([arguments])
            commands = [received for received in commands if received[0].session.id not in behind]
        if commands:
            self._run_commands(commands, runs.arrived_ns)
        for connection, text in ended:
            if connection.pending or connection.lane.waiting:
                # Earlier input comes first; the parser will report the same end again.
                connection.ended = True
                connection.update_lane()
                again.append(connection.lane)
            else:
                self._end(connection, text, runs.arrived_ns)
        return again

    def _pull(self, connection: Connection, runs: BatchRuns, batch: columns.Batch) -> int | ProtocolError:
        """Take input from a lane that is not plain. In MULTI, for example, all input comes as commands."""
        lane = connection.lane
        before = batch.count
        room = self._run_operations_max
        result: int | ProtocolError
        try:
            if connection.is_metered and connection.uses_batch:
                result = metering.pull(connection, batch, room, self._instruments)
            else:
                result = lane.pull(batch if connection.uses_batch else None, lane.prefix, room)
        except ProtocolError as error:
            result = error
        if batch.count > before:
            runs.add(lane, batch.count)
        return result

    def _end(self, connection: Connection, text: str, arrived_ns: int) -> None:
        """Close a connection whose input has ended. ``text`` is its protocol error, if any."""
        if not text:
            connection.close_after_replies()
            return
        self._instruments.protocol_errors.value += 1
        if connection.session.reply_mode == "on":
            reply = Failure(f"ERR {text}")
            self._instruments.error(reply)
            connection.send(encode(reply, 2))
            self._observe(arrived_ns, 1)
        connection.linger_after_replies(text)

    def _run_commands(self, commands: Sequence[Received], arrived_ns: int) -> None:
        """Run a command of each connection, with those behind it that may share its group."""
        items: list[Item] = []
        places: list[tuple[CommandRun, int]] = []
        runs = [CommandRun(connection, [arguments]) for connection, arguments in commands]
        now_ms = self._clock.wall_ms()
        loading = self.is_loading()
        most = GROUP_MAX // len(runs)
        in_flight = False
        grouped: list[resp.Lane] = []
        # No turn waits for these commands if they may need another site.
        awaited = None if self._coordinator.has_sites else object()
        unanswered = 0

        def finish(number: int, reply: Reply) -> None:
            run, place = places[number]
            run.replies[place] = reply
            run.left -= 1
            if not run.left:
                answer(run, [run.replies[place] for place in range(len(run.commands))])

        def answer(run: CommandRun, replies: list[Reply]) -> None:
            nonlocal unanswered
            connection = run.connection
            session = connection.session
            replies = run.take(replies)
            if session.reply_mode == "on" or (run.confirms and not isinstance(replies[0], Failure)):
                connection.send(b"".join([encode(reply, session.protocol) for reply in replies]))
            if session.reply_mode == "skipping":
                session.reply_mode = "on"
            if in_flight:
                if not run.blocks:
                    self._observe(arrived_ns, len(replies))
                connection.lane.waiting = False
            connection.apply_session()
            if in_flight and run.is_grouped:
                unanswered -= 1
                if not unanswered:
                    now_ns = self._clock.monotonic_ns()
                    self.gathering.on_answered(awaited, grouped, arrived_ns, now_ns)
            if session.close_after_reply:
                connection.close_after_replies()
            elif in_flight:
                connection.resume()

        ends: list[EndRun] = []
        for run in runs:
            session = run.connection.session
            session.last_command_ms = now_ms
            if session.reply_mode == "skip":
                session.reply_mode = "skipping"
            item = self._execution.admit(session, run.commands[0], loading=loading, is_new=True)
            if isinstance(item, Failure) and run.connection.is_metered and item.code == "THROTTLED":
                metering.let_rest(run.connection)
            admitted = [item] if loading else self._lengthen(run, item, most)
            run.left = len(run.commands)
            if not admitted:
                assert isinstance(item, Admitted), "a refusal is no push or pop"
                run.is_grouped = True
                ends.append(EndRun(session, item, run.commands, partial(answer, run)))
                continue
            items += [(session, one) for one in admitted]
            places += [(run, place) for place in range(len(admitted))]
            run.is_grouped = isinstance(item, Admitted) and item.command.runs_with != ""
            run.blocks = isinstance(item, Admitted) and "blocking" in item.command.flags
            run.confirms = isinstance(item, Admitted) and item.command.confirms
        if items:
            self._execution.run(items, finish, arrived_ns)
        if ends:
            self._list_ends.run(ends, arrived_ns)
        in_flight = True
        if answered := sum(run.answered for run in runs):
            self._observe(arrived_ns, answered)
        for run in runs:
            if run.left:
                run.connection.lane.wait()
                if run.is_grouped:
                    grouped.append(run.connection.lane)
        unanswered = len(grouped)
        if unanswered and awaited is not None:
            self.gathering.on_sent(awaited)

    def _lengthen(self, run: CommandRun, first: Admitted | Answered, most: int) -> list[Admitted | Answered]:
        """The first command, and those behind it that may share its group; none for an ``EndRun``."""
        connection, session = run.connection, run.connection.session
        # Commands that a batch could not do are pending, and run one by one.
        has_more = connection.uses_batch and connection.lane.buffered() and not connection.pending
        is_at_end = isinstance(first, Admitted) and self._list_ends.takes(first)
        if not (has_more and (is_at_end or self._execution.may_share(session, first))):
            return [] if is_at_end else [first]
        assert isinstance(first, Admitted), "a refusal shares no group"
        admitted: list[Admitted | Answered] = [first]
        arguments = connection.next_command() if most > 1 else None
        if is_at_end:
            arguments = self._take_alike(run, first, arguments, most)
            if arguments is None:
                return []
            if not self._execution.may_share(session, first):
                connection.defer([arguments], first=True)
                return []
            admitted = [first._replace(arguments=words) for words in run.commands]
        plain = 0
        while arguments is not None:
            following = self._execution.follow(session, first, arguments)
            if following is None:
                connection.defer([arguments], first=True)
                break
            run.commands.append(arguments)
            admitted.append(following)
            is_plain = following.command.name in _PLAIN and following.command is not first.command
            plain = plain + 1 if is_plain else 0
            arguments = connection.next_command() if len(admitted) < most and plain < _PLAIN_MAX else None
        return admitted

    def _take_alike(
        self, run: CommandRun, first: Admitted, arguments: list[bytes] | None, most: int
    ) -> list[bytes] | None:
        """Add the commands from ``arguments`` on that are like ``first``; returns the next other one."""
        connection, commands, is_like = run.connection, run.commands, self._list_ends.is_like
        while arguments is not None and is_like(first.arguments, arguments):
            if not metering.passes(connection.session, first.command, arguments):
                break
            commands.append(arguments)
            arguments = connection.next_command() if len(commands) < most else None
        return arguments

    def _observe(self, arrived_ns: int, replies: int) -> None:
        self._instruments.latency.observe((self._clock.monotonic_ns() - arrived_ns) / 1e9, replies)
