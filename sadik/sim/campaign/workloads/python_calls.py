"""Workloads that exercise every method of the Python client under faults."""

from __future__ import annotations

import asyncio
import random

from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.context_clients import PythonClient
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.commands import Commands
from sadik.sim.campaign.workloads.counters import Counters
from sadik.sim.campaign.workloads.examples import commands_of
from sadik.sim.campaign.workloads.python_examples import (
    PYTHON_EXAMPLES,
    STRONGLY_CONSISTENT_EXAMPLES,
    PythonExample,
)
from sadik.sim.campaign.workloads.workload import Thread


class PythonCounters(Counters):
    """Counters incremented through the Python client's handles. A write sent twice would count twice."""

    name = "python counters"
    weight = 0

    def threads(self) -> list[Thread]:
        client = self.python_client()
        return [self.repeat(lambda _: asyncio.gather(*map(self._count, [client] * 4)), 0.1)]


class PythonCalls(Commands):
    """A call returns the right result and takes effect once. An error says if it may have been applied."""

    name = "python calls"
    weight = 0

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._python = self.python_client()
        self.examples = PYTHON_EXAMPLES + STRONGLY_CONSISTENT_EXAMPLES * 4 * bool(self.properties.consistent)

    def threads(self) -> list[Thread]:
        return [
            self.repeat(lambda client: self.call(client, self.rng.choice(self.examples)), 0.1)
            for _ in range(2)
        ]

    async def call(self, client: Client, example: PythonExample) -> None:
        """Run an example on new keys, which ``client`` creates."""
        tag, fixture, python = self.unique("call"), example.fixture, self._python
        if not (setup := await self.set_up(client, fixture, tag)):
            return
        keys = [str(key) for key in commands_of("A B", tag)[0]]
        unknown = python.library.statistics().unknown
        call = await python.run(
            python.begin(str(example), *keys), lambda: example.method(python.library, *keys)
        )
        if self.may_lose(fixture):
            return
        calls, after = [*setup, call], fixture.before if example.after is None else example.after
        if not example.is_atomic and python.library.statistics().unknown > unknown:
            # A queue repeats a pop that has an unknown outcome.
            return
        if call.done and call.reply != example.result:
            self.report(self.unless_sloppy(Law.KEPT, *calls), f"{call} should return {example.result!r}")
        if call.done:
            self.expect(tag, fixture, calls, after)
        elif example.is_atomic:
            self.expect(tag, fixture, calls, fixture.before, *[after] * call.unknown)

    async def finish(self) -> None:
        await super().finish()
        await self._change_properties()

    async def read_again(self) -> None:
        await super().finish()

    async def _change_properties(self) -> None:
        """Change a property through one client, and read it through another."""
        python, siblings_max = self._python, self.rng.randrange(33, 64)
        change = python.begin("set_properties", siblings_max)
        await python.run(change, lambda: python.library.set_properties(siblings_max=siblings_max))
        await self.trial.wait(2)

        async def properties() -> object:
            async with PythonClient(self.trial, self.bucket, self.rng).library as other:
                return (await other.properties())["siblings_max"]

        read = await python.run(python.begin("properties"), properties)
        if change.done and read.done and not read.reply == change.reply["siblings_max"] == siblings_max:
            self.trial.report(Law.KEPT, f"{self.bucket} {self.name}: {read} does not show {change}")
