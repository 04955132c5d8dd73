"""The way of a script: to the coordinator of its keys, through its runs, and to its commit.

The node reads the records of KEYS from R replicas, and runs the script (``script_run.py``). If the script
asks for more, the run goes on as a rehearsal on this node's own data (``script_data.py``). Then the node
reads all data that the rehearsal has used, and runs the script again. It commits the first run that needs
nothing more.

That run sees one state of the data, and nothing comes between the run and its commit. So a node does scripts
and other updates of a key one after the other. Two nodes that update one key do not see each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from sadik.api.resp.commands.call import DEFAULT, CommandError, NeedsMore, Session
from sadik.api.resp.commands.services import Atomic, Request, Services
from sadik.api.resp.error_replies import failures_in, raised, refusal, refusal_of_parts
from sadik.api.resp.script_data import Place, ScriptData, Whole
from sadik.api.resp.script_flags import NO_WRITES, flags_of
from sadik.api.resp.script_ranges import RangeRemovals
from sadik.api.resp.script_run import SCATTERED, Run, Script, Timekeeper, Untimed
from sadik.api.resp.script_store import ScriptStore
from sadik.api.resp.values import Failure, Reply, plain
from sadik.env.clock import Clock
from sadik.errors import Misrouted, SadikError, WrongType
from sadik.ids import NodeId
from sadik.kernels import members as kernel
from sadik.node.coordinator.calls import until_routed
from sadik.node.exact.records import is_owned
from sadik.node.records import Record
from sadik.node.vnode import Address
from sadik.node.whole_buckets.requests import NOTHING_DONE

if TYPE_CHECKING:
    from sadik.api.resp.execution import Execution

_SPREAD: Final = 0x9E3779B97F4A7C15
"""A factor that makes very different seeds of numbers that are almost the same."""
_QUICK_S: Final = 0.002
"""A script that has taken longer runs alone from then on, so that others get a turn after each call."""
_LOOKS_MAX: Final = 64
"""Collections that the replicas compare for one script at the same time."""


class _ReadFailed(Exception):
    """The data for a run could not be read."""

    def __init__(self, failure: SadikError) -> None:
        super().__init__(failure)
        self.failure = failure


class Scripts:
    """Runs the scripts of one server.

    Attributes:
        store: The scripts that this node knows.
    """

    def __init__(self, server: Services, execution: Execution, clock: Clock) -> None:
        self._server = server
        self._execution = execution
        self._coordinator = server.coordinator
        self._clock = clock
        self.store = ScriptStore(server.limits, self._ask_others)
        self._removals = RangeRemovals(execution.begin_parts)
        self._calls = 0

    async def _ask_others(self, *command: bytes) -> list[Reply]:
        """Send a command to all other nodes that are up, and return the replies that come."""
        view = self._coordinator.view
        nodes = [node for number, node in enumerate(view.nodes) if number != view.me and view.up[number]]
        return list((await self._server.ask(nodes, *command)).values())

    def run_on(self, request: Request, records: Sequence[Record], now_ms: int) -> Reply:
        """Run a script as one command of a group, and return its reply. The group has read the records of
        KEYS, and commits their changes.

        Raises:
            NeedsMore: The script must run alone. It needs other data, is not known here, or is slow.
            CommandError: The script has failed.
        """
        source = self.store.source(request.name)
        if source is None or request.name in self.store.slow:
            raise NeedsMore
        script = self._begin(request, source, now_ms)
        found = dict(zip(_addresses_of(request), records, strict=True))
        run = self._evaluate(script, found, {}, reads_here=False)
        if self.store.interpreter.taken_s > _QUICK_S:
            self.store.slow.add(request.name)
        if not run.is_final or run.published:
            raise NeedsMore
        return raised(run.reply) if run.failed else run.reply

    async def run(self, request: Request) -> Reply:
        """Run a script that this node knows, here or at the coordinator of its keys, and return its reply.

        Raises:
            SadikError: The script has not run, or its changes may not have been stored.
        """
        source = self.store.source(request.name)
        assert source is not None
        script = self._begin(request, source, self._clock.wall_ms())
        try:
            return await self._run_anywhere(script, source)
        except SadikError as failure:
            if not script.removed:
                raise
            return _with_removed(script, refusal(failure))

    async def run_atomic(self, session: Session, key: bytes, atomic: Atomic) -> Reply:
        """Run a transaction at the owner of an exact partition. Raises ``Misrouted`` at any other node."""
        script = self._begin(Request(session, b"", [key], [], False), b"", self._clock.wall_ms())
        script.atomic = atomic
        return await self._run_here(script, b"", self._coordinator.deadline_ns(DEFAULT))

    def _begin(self, request: Request, source: bytes, now_ms: int) -> Script:
        """Check the flags and the keys of a script. Raises ``CommandError``."""
        flags = flags_of(source)
        if flags is not None:
            if request.read_only and NO_WRITES not in flags:
                raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
            request = request._replace(read_only=NO_WRITES in flags)
        bucket, keys = request.session.bucket, request.keys
        if len(keys) > 1 and len({self._coordinator.commit_group(bucket, key) for key in keys}) > 1:
            raise CommandError(SCATTERED)
        self._calls += 1
        seed = (now_ms << 20 ^ self._calls) * _SPREAD % (1 << 48)
        return Script(request, now_ms, seed, begun_ns=self._clock.monotonic_ns())

    async def _run_anywhere(self, script: Script, source: bytes) -> Reply:
        request = script.request
        session, keys = request.session, request.keys
        deadline_ns = self._coordinator.deadline_ns(DEFAULT)
        is_exact = self._coordinator.is_exact(session.bucket)
        is_routed = session.from_node or (request.read_only and not is_exact) or not keys

        async def attempt(left_ms: int) -> Reply:
            nonlocal is_routed
            node = None if is_routed else self._coordinator.route(session.bucket, keys[0])
            is_routed = not keys
            if node is None:
                return await self._run_here(script, source, deadline_ns)
            return await self._send(node, script, source, left_ms)

        return await until_routed(attempt, self._clock.monotonic_ns, deadline_ns)

    async def _send(self, node: NodeId, script: Script, source: bytes, left_ms: int) -> Reply:
        """Have another node run a script."""
        request = script.request
        name, count = b"EVAL_RO" if request.read_only else b"EVAL", b"%d" % len(request.keys)
        words = [name, source, count, *request.keys, *request.arguments]
        return await self._execution.ask(node, replace(request.session, quorums=None), words, left_ms)

    async def _run_here(self, script: Script, source: bytes, deadline_ns: int) -> Reply:
        """Run a script until one run is final, or another node must run it. Returns the reply."""
        places: list[Place] = list(dict.fromkeys(_addresses_of(script.request)))
        # The script needs this many of the first places for sure. Rehearsals have guessed the others.
        needed = len(places)
        while self._clock.monotonic_ns() < deadline_ns:
            try:
                run, later = await self._read_and_run(script, source, places, deadline_ns)
            except _ReadFailed as failed:
                if len(places) == needed:
                    raise failed.failure from None
                # The place that has failed may be a wrong guess.
                del places[(needed + len(places)) // 2 :]
                continue
            if run.is_final:
                return (
                    _with_removed(script, run.reply) if run.failed else await self._finish(script, run, later)
                )
            if run.elsewhere is not None:
                left_ms = max((deadline_ns - self._clock.monotonic_ns()) // 1_000_000, 1)
                return await self._send(run.elsewhere, script, source, left_ms)
            # Earlier guesses stay, because the data may change back before the next run.
            places = list(dict.fromkeys([*run.data.used, *places]))
            needed = run.data.needed or len(run.data.used)
            if run.question is not None:
                await self._answer(script, run, run.question)
            elif run.removal is not None:
                await self._remove(script, run, run.removal, deadline_ns)
            # Other clients get a turn between two runs.
            await asyncio.sleep(0)
        raise CommandError(f"ERR the time was over before the script had all of its data; {NOTHING_DONE}")

    async def _read_and_run(
        self, script: Script, source: bytes, places: Sequence[Place], deadline_ns: int
    ) -> tuple[Run, list[list[bytes]]]:
        """Read places from R replicas, run the script on them, and commit the run if it is final.

        Returns:
            The run, and the commands that must follow its commit.
        Raises:
            _ReadFailed: The script has not run.
            SadikError: The run or its commit has failed.
        """
        is_exact = self._coordinator.is_exact(script.request.session.bucket)
        wholes = await self._compare([place for place in places if isinstance(place, Whole)])
        done: asyncio.Future[tuple[Run, list[list[bytes]]]] = asyncio.get_running_loop().create_future()

        def end(run: Run, later: list[list[bytes]], failure: SadikError | None = None) -> None:
            if failure is not None:
                fail(failure)
            # The server's stop may have cancelled the waiting task.
            elif not done.done():
                done.set_result((run, later))

        def fail(failure: Exception) -> None:
            if not done.done():
                done.set_exception(failure)

        def on_read(found: dict[Address, Record] | SadikError) -> None:
            # Nothing may come between the read and the commit, so this is no coroutine.
            if isinstance(found, SadikError):
                fail(_ReadFailed(found))
                return
            try:
                if script.atomic is None and self.store.source(script.request.name) is None:
                    # The node has forgotten the script while it waited for the data.
                    self.store.load(source)
                if is_exact:
                    # The script may have waited for an owner, and its expiries must not begin in the past.
                    script.now_ms = self._clock.wall_ms()
                run = self._evaluate(script, found, wholes, reads_here=True)
            except Exception as failure:  # noqa: BLE001  The waiting task raises it.
                fail(failure)
                return
            if is_exact and not all(map(is_owned, run.data.records.values())):
                # Copies that were read one after the other are no single state.
                fail(Misrouted(f"this node does not own the exact partition; {NOTHING_DONE}"))
                return
            if run.failed or not run.is_final:
                end(run, [])
                return
            records, later = run.writes()
            self._coordinator.commit(records, DEFAULT, partial(end, run, later), deadline_ns=deadline_ns)

        addresses = [place for place in places if not isinstance(place, Whole)]
        self._coordinator.read_records(addresses, DEFAULT, on_read)
        return await done

    async def _compare(self, wholes: Sequence[Whole]) -> dict[Whole, kernel.Members | None]:
        """Collections as R replicas know them. Raises ``_ReadFailed``."""

        async def look(where: Whole) -> kernel.Members | None:
            try:
                return await self._coordinator.members(*where, DEFAULT)
            except WrongType:
                # The run sees the type in the record of the key.
                return None
            except SadikError as failure:
                raise _ReadFailed(failure) from failure

        if len(wholes) == 1:
            return {wholes[0]: await look(wholes[0])}
        found: list[kernel.Members | None] = []
        for first in range(0, len(wholes), _LOOKS_MAX):
            found += await asyncio.gather(*map(look, wholes[first : first + _LOOKS_MAX]))
        return dict(zip(wholes, found, strict=True))

    def _evaluate(
        self,
        script: Script,
        records: dict[Address, Record],
        wholes: dict[Whole, kernel.Members | None],
        *,
        reads_here: bool,
    ) -> Run:
        lua: Timekeeper = self.store.interpreter if script.atomic is None else Untimed()
        now_ms = self._clock.wall_ms()
        data = ScriptData(
            self._coordinator, records, wholes, now_ms, reads_here=reads_here, untimed=lua.untimed
        )
        run = Run(self._server, self._execution.run_for_script, lua, script, data)
        run.evaluate()
        return run

    async def _answer(self, script: Script, run: Run, question: list[bytes]) -> None:
        """Run a command that asks all nodes, and keep its reply for the next runs."""
        (answer,) = await self._execution.run_in_order(run.session, [question])
        script.answers[tuple(question)] = answer
        name, found = question[0].lower(), plain(answer)
        if isinstance(found, list):
            # The reply of SCAN begins with its cursor.
            script.listed.update(found[1] if name == b"scan" else found)
        elif isinstance(found, bytes):
            script.listed.add(found)

    async def _remove(self, script: Script, run: Run, removal: list[bytes], deadline_ns: int) -> None:
        """Remove a large range before the next run."""
        key, left_s = removal[1], (deadline_ns - self._clock.monotonic_ns()) / 1e9
        if count := await self._removals.remove(run.session, removal, left_s):
            script.removed[key] = script.removed.get(key, 0) + count
        # The removal may have taken seconds, and the script's expiries must not begin in the past.
        script.now_ms = self._clock.wall_ms()

    async def _finish(self, script: Script, run: Run, later: list[list[bytes]]) -> Reply:
        """Run the commands that follow a commit, and return the script's reply."""
        if not later:
            return run.reply
        if self._coordinator.is_exact(run.session.bucket):
            # A subscriber must not hear of a write that may yet be lost.
            await self._coordinator.exact_records.confirmed(
                run.session.bucket, [], script.begun_ns, DEFAULT, writes=True
            )
        replies = await self._execution.run_in_order(run.session, later)
        failed = failures_in(replies)
        return refusal_of_parts(failed, whole=False) if failed else run.reply


def _addresses_of(request: Request) -> list[Address]:
    return [(request.session.bucket, key) for key in request.keys]


def _with_removed(script: Script, reply: Reply) -> Reply:
    """Add to an error reply how many members were removed before the script."""
    if not script.removed or not isinstance(reply, Failure):
        return reply
    text = reply.value.replace(f"; {NOTHING_DONE}", "").removesuffix(".")
    return Failure(f"{text}; {sum(script.removed.values())} members were removed before the script")
