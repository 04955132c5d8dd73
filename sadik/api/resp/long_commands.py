"""Commands with very many keys or elements: MSET, MGET and DEL may name a million.

Such a command runs in parts, so that other clients have their turn in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from sadik.api.resp.admission import Admitted
from sadik.api.resp.commands.arguments import check_value_bytes
from sadik.api.resp.commands.services import Services
from sadik.api.resp.error_replies import refusal_of_parts
from sadik.api.resp.job import Job, ReplyBudget, Runner
from sadik.api.resp.leftovers import Leftovers
from sadik.api.resp.values import Failure, Reply
from sadik.config import NodeConfig
from sadik.env.awaiting import result_of
from sadik.env.clock import Clock
from sadik.kernels import batch as columns
from sadik.kernels import resp
from sadik.node.coordinator.coordinator import Coordinator

_KEYS_MAX: Final = 1024
"""Keys in one part."""


def is_long(item: Admitted) -> bool:
    """Whether a command runs in parts."""
    return max(len(item.keys), len(item.elements)) > _KEYS_MAX and item.command.combine is not None


class LongCommands:
    """Runs long commands."""

    def __init__(
        self, server: Services, coordinator: Coordinator, runner: Runner, config: NodeConfig, clock: Clock
    ) -> None:
        self._server = server
        self._coordinator = coordinator
        self._runner = runner
        self._clock = clock
        self._operations_max = config.resp.batch_operations_max
        self._bytes_max = config.resp.batch_bytes_max
        self._reply_bytes_max = config.resp.output_bytes_max // 2

    async def run(self, job: Job) -> Reply:
        """The reply of a long command."""
        item, combine = job.item, job.item.command.combine
        assert combine is not None, f"{item.command.name} has several keys and cannot be split"
        if item.command.pairs:
            # A value that is too long is refused before any part has run.
            check_value_bytes(self._server, max(map(len, item.arguments[2::2])))
        budget = ReplyBudget(self._reply_bytes_max if job.budget is None else job.budget.bytes_left)
        replies: list[Reply] = []
        cut = item.with_elements if item.elements else item.with_keys
        count = len(item.elements or item.keys)
        for first in range(0, count, _KEYS_MAX):
            part = cut(range(first, min(first + _KEYS_MAX, count)))
            reply = await self._run_part(job._replace(item=part, budget=budget, part=True))
            if isinstance(reply, Failure):
                # Parts before it are done, and those after it do not run.
                return refusal_of_parts([reply], whole=not (replies and item.writes))
            replies.append(reply)
            await asyncio.sleep(0)
        return combine(replies)

    async def _run_part(self, job: Job) -> Reply:
        """The reply of one part, which runs in a batch as if its client had sent it alone."""
        session = job.session
        batch = columns.Batch(self._operations_max, self._bytes_max)
        prefix = bytes((len(session.bucket),)) + session.bucket
        if job.forwarded or not resp.add_command(batch, prefix, job.item.arguments):
            return await self._runner.run_alone(job)

        def submit(done: Callable[[Sequence[int]], None]) -> None:
            self._coordinator.submit(batch, [batch.count], lambda batch, runs: done(runs))

        await result_of(submit)
        now_ms = self._clock.wall_ms()
        leftovers = Leftovers(batch, 0, batch.count, resp3=session.protocol == 3, now_ms=now_ms)
        if job.budget is not None:
            job.budget.check()
        left = None if job.budget is None else job.budget.bytes_left
        commands = leftovers.parts + leftovers.rest
        replies = await self._runner.run_in_order(session, commands, left, parts=True)
        reply = replies[0] if leftovers.rest else leftovers.answers(replies)[0][1]
        job.charge(reply)
        return reply
