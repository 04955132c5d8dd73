"""Decides how and where each command of the command table runs.

Commands with keys that come together run as a group (``groups.py``), here or at the node that coordinates
their keys (``forwarding.py``). Commands of different connections have no order. SCAN, FLUSHDB, EXEC and their
like wait for other nodes in their own way. Each of them has a task, which ends with the server.

Plain commands come here only in EXEC, behind another command of a group, or if a batch could not do them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from sadik.api.resp import admission, metering
from sadik.api.resp.admission import Admitted, Answered
from sadik.api.resp.commands.call import DEFAULT, Call, Session
from sadik.api.resp.error_replies import refusal, reply_of
from sadik.api.resp.exact import ExactCommands
from sadik.api.resp.forwarded import Forwarded
from sadik.api.resp.forwarding import Forwarding
from sadik.api.resp.groups import Groups
from sadik.api.resp.instruments import RespInstruments
from sadik.api.resp.job import RUN_BYTES, Item, Job, Replies, ReplyBudget, joined, runs_of
from sadik.api.resp.long_commands import LongCommands, is_long
from sadik.api.resp.pops import Pops, is_pop
from sadik.api.resp.script_data import ScriptData
from sadik.api.resp.stretches import Stretch
from sadik.api.resp.values import NOT_RUN, Failure, Reply
from sadik.api.resp.whole_reads import WholeReads
from sadik.config import NodeConfig
from sadik.env.clock import Clock
from sadik.errors import SadikError
from sadik.ids import NodeId
from sadik.node.coordinator.calls import until_routed
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.options import Options
from sadik.node.records import Record

if TYPE_CHECKING:
    from sadik.api.resp.server import RespServer

_SHOW: Final = frozenset({"getdel", "getex", "getset", "hgetdel", "lpop", "rpop", "sadik.lend", "sadik.pop"})
"""Writes whose reply may be a large value. SET with GET is one more."""


class Execution:
    """Runs admitted commands against one coordinator, for one server."""

    def __init__(
        self,
        server: RespServer,
        coordinator: Coordinator,
        instruments: RespInstruments,
        config: NodeConfig,
        clock: Clock,
    ) -> None:
        self._server = server
        self._coordinator = coordinator
        self._instruments = instruments
        self._clock = clock
        self._queue_bytes_max = config.resp.request_bytes_max
        # A batch of GETs has the same limit. A client must not be cut off for a single reply.
        self._reply_bytes_max = config.resp.output_bytes_max // 2
        self._tasks: set[asyncio.Task[None]] = set()
        self._forwarding = Forwarding(
            coordinator,
            self,
            clock,
            config.limits.request_timeout_ms,
            lambda name: server.scripts.store.source(name),
        )
        self._forwarded = Forwarded(coordinator, self, clock)
        self._is_here = self._forwarding.is_here
        self._groups = Groups(
            coordinator, self, instruments, self._is_here, self._begin_awaited, config.resp.batch_bytes_max
        )
        self._whole_reads = WholeReads(coordinator, self, clock, config.limits.request_timeout_ms)
        self._long_commands = LongCommands(server, coordinator, self, config, clock)
        self._pops = Pops(self, self._run_awaited)
        self._exact_buckets = coordinator.exact.buckets
        self.exact = ExactCommands(coordinator, self)

    def admit(self, session: Session, arguments: list[bytes], **facts: bool) -> Admitted | Answered:
        """``admission.admit`` of this server; refusals are counted."""
        item = self._admit(session, arguments, **facts)
        if isinstance(item, Failure):
            self._instruments.rejected(session.last_command.decode(), item)
        return item

    def _admit(self, session: Session, arguments: list[bytes], **facts: bool) -> Admitted | Answered:
        item = admission.admit(session, arguments, self._queue_bytes_max, **facts)
        if session.bucket in self._exact_buckets and isinstance(item, Admitted):
            return self.exact.placed(session, item)
        return item

    def may_share(self, session: Session, item: Admitted | Answered) -> bool:
        """Whether a command may be in a run.

        A run is commands of one connection in one group. Each command sees the changes of those before it.
        """
        if not isinstance(item, Admitted) or not item.keys:
            return False
        if item.command.whole:
            return self._whole_reads.may_share(session, item)
        if item.command.handler is None:
            return is_pop(item)
        if item.is_barrier or item.options is not DEFAULT or is_long(item):
            return False
        return (item.writes and self._forwarding.may_travel(item)) or self._is_here(Job(session, item))

    def follow(self, session: Session, before: Admitted, arguments: list[bytes]) -> Admitted | None:
        """The command that continues a run; None if the command must wait until the run has ended."""
        item = self._admit(session, arguments)
        if not isinstance(item, Admitted) or not self.may_share(session, item):
            return None
        one, other = self._companions(session, before), self._companions(session, item)
        return item if one == other and metering.passes(session, item.command, arguments) else None

    def _companions(self, session: Session, item: Admitted) -> tuple[object, ...]:
        """A value that is equal for commands of one connection that may run at the same time.

        A run that parts between nodes cannot stop in its middle. So commands with long replies stay on this
        node, or on one key.
        """
        name, kind = item.command.name, (item.writes, item.command.runs_with)
        if not (item.writes and self._forwarding.may_travel(item)):
            return kind
        if name in _SHOW or (name == "set" and b"get" in map(bytes.lower, item.arguments[3:])):
            return kind if self._is_here(Job(session, item)) else (*kind, item.keys[0])
        return *kind, None

    def run(self, items: Sequence[Item], finish: Callable[[int, Reply], None], arrived_ns: int) -> None:
        """Run commands of several connections. Each connection has one command, or a run (``may_share``).

        Args:
            arrived_ns: The monotonic time at which the commands came.
            finish: Called once for each command, with its number and its reply, before this returns or later.
                Commands of a run may end in any order, and with ``NOT_RUN``.
        """
        budgets: dict[int, ReplyBudget] = {}
        jobs: list[Job] = []
        for number, (session, item) in enumerate(items):
            if not isinstance(item, Admitted):
                finish(number, item)
                continue
            follows = session is (items[number - 1][0] if number else None)
            # Neither other replies nor a message to a subscriber may come between the parts of a reply.
            direct = session.reply_mode == "on" and not session.subscriptions and not follows
            # No part of a reply may leave before a majority has confirmed it.
            direct &= not (item.keys and session.bucket in self._exact_buckets)
            budget = None
            if follows:
                budget = budgets.setdefault(session.id, ReplyBudget(RUN_BYTES, is_run=True))
            jobs.append(
                Job(session, item, arrived_ns, partial(finish, number), budget, direct=direct, may_wait=True)
            )
        self.start(jobs)

    def start(self, jobs: Sequence[Job]) -> None:
        """Run commands that came together, as one group for each node. Some commands run by themselves."""
        groups: dict[tuple[Options, bool, bool, bool], list[Job]] = {}
        elsewhere: dict[NodeId, list[Job]] = {}
        for run in runs_of(jobs):
            nodes, here = self._forwarding.nodes_of(run), []
            for job in run:
                if nodes and (node := nodes.get(job.item.keys[0])):
                    elsewhere.setdefault(node, []).append(job)
                elif self._begin(job):
                    here.append(job)
            if here:
                # Blind writes wait for no read, and reads wait for no disk.
                kind = all(job.item.blind for job in here), any(job.item.writes for job in here)
                is_exact = here[0].session.bucket in self._exact_buckets
                groups.setdefault((here[0].item.options, *kind, is_exact), []).extend(here)
        for node, sent in elsewhere.items():
            self._forwarding.send(node, sent)
        for group in groups.values():
            self._groups.run(group)

    # Commands in order.

    def begin_parts(
        self,
        session: Session,
        commands: Sequence[list[bytes]],
        done: Callable[[list[Reply]], None],
    ) -> None:
        """Run parts of one connection's commands in order, in a task, and hand over their replies."""

        async def run() -> None:
            done(await self.run_in_order(session, commands, self._reply_bytes_max, parts=True))

        self.spawn(run())

    async def run_in_order(
        self,
        session: Session,
        commands: Sequence[list[bytes]],
        reply_bytes_max: int | None = None,
        *,
        parts: bool = False,
    ) -> list[Reply]:
        """The replies of commands that run in order. Each command sees the changes of those before it.

        Args:
            reply_bytes_max: Once the replies take more, further commands do not run, and get an error.
            parts: The commands are parts of others, which the metrics count as a whole.
        """
        budget = None if reply_bytes_max is None else ReplyBudget(reply_bytes_max)
        replies: list[Reply] = [None] * len(commands)
        stretch = Stretch(self._forwarding)
        for number, arguments in enumerate(commands):
            item = self.admit(session, arguments)
            if not isinstance(item, Admitted):
                replies[number] = item
                continue
            finish = partial(replies.__setitem__, number)
            now_ns, may_wait = self._clock.monotonic_ns(), session.is_gone is not None
            job = Job(session, item, now_ns, finish, budget, part=parts, may_wait=may_wait)
            if stretch.take(job):
                continue
            await self._run_stretch(stretch)
            # In a cluster of one node nothing above has to wait, and other clients must get a turn.
            await asyncio.sleep(0)
            stretch = Stretch(self._forwarding)
            if not stretch.take(job):
                finish(await self.run_alone(job))
        await self._run_stretch(stretch)
        return replies

    async def _run_stretch(self, stretch: Stretch) -> None:
        if not stretch.jobs:
            return
        run = self._groups.run if stretch.node is None else partial(self._forwarding.send, stretch.node)
        for job, reply in zip(stretch.jobs, await _replies_of(run, stretch.jobs), strict=True):
            job.finish(reply)

    def one_by_one(self, jobs: Sequence[Job]) -> None:
        """Run commands of one connection alone, each after the one before."""

        async def run() -> None:
            for job in jobs:
                job.finish(await self.run_alone(job) if not job.is_held_back else NOT_RUN)
                await asyncio.sleep(0)

        self.spawn(run())

    # One command.

    async def run_alone(self, job: Job) -> Reply:
        """The reply of one command."""
        return (await _replies_of(self.start, [job]))[0]

    async def ask(self, node: NodeId, session: Session, words: list[bytes], timeout_ms: int) -> Reply:
        """``Forwarding.ask``."""
        return await self._forwarding.ask(node, session, words, timeout_ms)

    def run_for_script(
        self, session: Session, item: Admitted, records: list[Record], now_ms: int, data: ScriptData
    ) -> Reply:
        """The reply of one command of a script, which changes its records and commits nothing."""
        return self._groups.run_handler(Job(session, item, part=True), records, now_ms, data)

    def _begin(self, job: Job) -> bool:
        """Start a command that runs by itself. A command of a group is not started, and gives True."""
        item = job.item
        if item.options is not DEFAULT:
            try:
                self._coordinator.check_options(job.session.bucket, item.options)
            except SadikError as failure:
                self.finish(job, refusal(failure))
                return False
        if item.command.whole:
            self._whole_reads.add(job)
        elif is_pop(item):
            self._pops.add(job)
        elif item.command.awaited is not None and not (
            item.command.handler is not None and item.keys and self._is_here(job)
        ):
            self._begin_awaited(job)
        elif not item.keys:
            self.finish(job, self._groups.run_handler(job, []))
        elif is_long(item):
            self.spawn(self._run_task(job, self._long_commands.run))
        elif not self._is_here(job):
            self.spawn(self._run_task(job, self._forwarding.run))
        else:
            return True
        return False

    def call_of(self, job: Job, records: Sequence[Record] = ()) -> Call:
        """The argument of a command's handler."""
        keys = len(job.item.keys)
        return Call(
            arguments=job.item.arguments,
            session=job.session,
            server=self._server,
            now_ms=self._clock.wall_ms(),
            records=list(records[:keys]),
            elements=list(records[keys:]),
            options=job.item.options,
            send=partial(self._server.send_part, job.session) if job.direct else None,
            may_wait=job.may_wait,
        )

    def finish(self, job: Job, reply: Reply) -> None:
        """End a command with its reply."""
        if job.session.bucket in self._exact_buckets:
            self.exact.finish(job, reply, self._end)
        else:
            self._end(job, reply)

    def _end(self, job: Job, reply: Reply) -> None:
        if job.earlier:
            reply = joined(job.item.command, job.earlier, reply)
        if not job.part and reply is not NOT_RUN:
            self._count(job, reply)
        job.finish(reply)

    def _count(self, job: Job, reply: Reply) -> None:
        """Count a command that ends."""
        name, instruments = job.item.command.name, self._instruments
        # A wait for an element is no work.
        took_ns = 0 if "blocking" in job.item.command.flags else self._clock.monotonic_ns() - job.begun_ns
        instruments.ran(name, took_ns)
        if isinstance(reply, Failure):
            instruments.failed(name, reply)
        else:
            instruments.ok_replies.value += 1
        if instruments.slow_log.takes(took_ns // 1000):
            instruments.slow_log.add(job.session, job.item.arguments, took_ns // 1000, self._clock.wall_ms())

    # Tasks.

    async def stop(self) -> None:
        """Cancel all tasks, because their clients are gone."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a task that ends with the server."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run_task(self, job: Job, run: Callable[[Job], Awaitable[Reply]]) -> None:
        """Answer a command with the result of ``run``, or with its error."""
        try:
            reply = await run(job)
        except Exception as failure:  # noqa: BLE001  A bug must not leave its client without an answer.
            reply = reply_of(job.item.command.name, failure)
        job.charge(reply)
        self.finish(job, reply)

    async def _await_handler(self, job: Job) -> Reply:
        command = job.item.command
        assert command.awaited is not None
        if job.budget is not None:
            job.budget.check()
        return await command.awaited(self.call_of(job))

    def _begin_awaited(self, job: Job) -> None:
        self.spawn(self._run_task(job, self._run_awaited))

    async def _run_awaited(self, job: Job) -> Reply:
        """Run an awaited command. If the command writes a single key, the key's coordinator runs it."""
        item = job.item
        if job.session.bucket in self._exact_buckets and (replies := await self.exact.run_whole(job)):
            return replies[0]
        if not item.writes or len(item.written) != 1 or "blocking" in item.command.flags:
            return await self._await_handler(job)

        async def attempt(left_ms: int) -> Reply:
            nonlocal job
            # A forwarded command runs here once. After that, this node looks for its coordinator.
            tried, job = job, job._replace(forwarded=False)
            return await (self._await_handler if self._is_here(tried) else self._forwarding.run)(tried)

        deadline_ns = self._coordinator.deadline_ns(item.options)
        return await until_routed(attempt, self._clock.monotonic_ns, deadline_ns)


async def _replies_of(run: Callable[[Sequence[Job]], None], jobs: Sequence[Job]) -> list[Reply]:
    """Begin commands by ``run``, and return their replies in the place of finishing them."""
    replies = Replies(len(jobs))
    run([job._replace(finish=partial(replies.put, place)) for place, job in enumerate(jobs)])
    return await replies.all
