"""Reads of whole collections. Commands that arrive together share one look at their collection.

A look at R replicas needs messages, and a task that waits for the answers. Both cost the same for one command
as for hundreds. The handlers then run one after the other on the collection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from sadik.api.resp.admission import Admitted
from sadik.api.resp.commands.call import DEFAULT, Look, Session
from sadik.api.resp.commands.members import PART_BYTES, in_parts
from sadik.api.resp.error_replies import reply_of
from sadik.api.resp.job import Job, Runner
from sadik.api.resp.turn_groups import TurnGroups
from sadik.api.resp.values import NOT_RUN, Reply, size_of
from sadik.env.clock import Clock
from sadik.errors import SadikError
from sadik.ids import NodeId
from sadik.node.coordinator.coordinator import Coordinator
from sadik.node.options import Options

_STEP_NS: Final = 5_000_000
"""Time after which other clients get a turn. A command that has begun is finished first."""

Place = tuple[bytes, bytes, int, Options]
"""Bucket, key and kind of a collection, and the quorums that it is read with."""


class WholeReads:
    """Runs commands whose row has ``Command.whole``. ``timeout_ms`` is the time of a request."""

    def __init__(self, coordinator: Coordinator, runner: Runner, clock: Clock, timeout_ms: int) -> None:
        self._timeout_ms = timeout_ms
        self._coordinator = coordinator
        self._runner = runner
        self._clock = clock
        self._groups = TurnGroups(self._begin)

    def may_share(self, session: Session, item: Admitted) -> bool:
        """Whether a command may run beside others of its connection. This node must hold the collection."""
        return item.options is DEFAULT and self._coordinator.holder(session.bucket, item.keys[0]) is None

    def add(self, job: Job) -> None:
        """Run a command with all others that come in this turn of the event loop."""
        place = job.session.bucket, job.item.keys[0], job.item.command.whole, job.item.options
        self._groups.add(place, job)

    def _begin(self, place: Place, jobs: list[Job]) -> None:
        node = self._coordinator.holder(*place[:2])
        if node is None:
            self._runner.spawn(self._run(place, jobs))
            return
        for job in jobs:
            self._runner.spawn(self._run(place, [job]) if job.forwarded else self._ask(node, place, job))

    async def _ask(self, node: NodeId, place: Place, job: Job) -> None:
        """Send a command to a node that holds the collection, so that the elements need not come here.

        This node reads the collection itself if no answer comes in half of the time.
        """
        try:
            reply = await self._runner.ask(node, job.session, job.item.arguments, self._timeout_ms // 2)
        except SadikError:
            await self._run(place, [job])
        else:
            job.charge(reply)
            self._runner.finish(job, reply)

    async def _run(self, place: Place, jobs: Sequence[Job]) -> None:
        while True:
            look = Look()
            try:
                look.members = await self._coordinator.members(*place)
            except SadikError as failure:
                look.failure = failure
            except Exception as failure:  # noqa: BLE001  A bug must not leave clients without an answer.
                for job in jobs:
                    self._runner.finish(job, reply_of(job.item.command.name, failure))
                return
            jobs = jobs[self._answer(jobs, look) :]
            if not jobs:
                return
            # Others have their turn, and may change the collection.
            await asyncio.sleep(0)

    def _answer(self, jobs: Sequence[Job], look: Look) -> int:
        """Run commands on a look for at most one step, and return how many have begun."""
        done, until_ns = 0, self._clock.monotonic_ns() + _STEP_NS
        while done < len(jobs) and (not done or self._clock.monotonic_ns() < until_ns):
            job = jobs[done]
            done += 1
            if job.is_held_back:
                self._runner.finish(job, NOT_RUN)
                continue
            steps = self._begun(job, look)
            reply = next(steps)
            if reply is NOT_RUN:
                self._runner.spawn(self._go_on(job, steps))
            else:
                self._end(job, reply)
        return done

    async def _go_on(self, job: Job, steps: Iterator[Reply]) -> None:
        """Finish a command that has given other clients a turn."""
        reply: Reply = NOT_RUN
        while reply is NOT_RUN:
            await asyncio.sleep(0)
            reply = next(steps)
        self._end(job, reply)

    def _end(self, job: Job, reply: Reply) -> None:
        job.charge(reply)
        if job.direct and size_of(reply) > PART_BYTES:
            self._runner.spawn(self._send(job, reply))
        else:
            self._runner.finish(job, reply)

    def _begun(self, job: Job, look: Look) -> Iterator[Reply]:
        """Run a command. Yields NOT_RUN whenever other clients should get a turn, and then the reply."""
        command = job.item.command
        assert command.awaited is not None, f"{command.name} reads a collection without a handler"
        try:
            if job.budget is not None:
                job.budget.check()
            call = self._runner.call_of(job)
            call.look = look
            steps = command.awaited(call).__await__()
            while True:
                try:
                    next(steps)
                except StopIteration as end:
                    reply: Reply = end.value
                    break
                yield NOT_RUN
        except Exception as failure:  # noqa: BLE001  As above.
            reply = reply_of(command.name, failure)
        yield reply

    async def _send(self, job: Job, reply: Reply) -> None:
        self._runner.finish(job, await in_parts(self._runner.call_of(job), reply))
