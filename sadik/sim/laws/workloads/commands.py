"""Runs the examples of ``examples.py``, so that every writing command meets faults."""

from __future__ import annotations

import random

from sadik.sim.laws.calls import Call
from sadik.sim.laws.clients import Client
from sadik.sim.laws.trial import Trial
from sadik.sim.laws.verdict import Law
from sadik.sim.laws.workloads.examples import EXAMPLES, Example, commands_of, state_of
from sadik.sim.laws.workloads.workload import Thread, Workload


class Commands(Workload):
    """An acknowledged command has its whole effect, once and for good. A refused command has none."""

    name = "commands"
    weight = 4
    needs_tags = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._runs: list[tuple[str, Example, list[Call], str]] = []
        """The hash tag, the example, its calls, and the state that they must leave."""

    def threads(self) -> list[Thread]:
        return [
            self.repeat(lambda client: self.run(client, self.rng.choice(EXAMPLES)), 0.3) for _ in range(2)
        ]

    async def run(self, client: Client, example: Example) -> None:
        """Run an example on new keys."""
        tag, fixture = self.unique("example"), example.fixture
        setup = await client.pipeline(commands_of(fixture.setup, tag))
        if not all(call.done for call in setup):
            return
        await self.wait_for_clocks()
        calls = await client.pipeline(commands_of(example.commands, tag))
        if self.may_lose_keys or self.may_evict(has_ttl=fixture.has_ttls):
            return
        if all(call.done for call in calls):
            self._runs.append((tag, example, setup + calls, example.after))
        elif all(call.refused for call in calls) and not (fixture.has_ttls and self.properties.ttl_ms):
            self._runs.append((tag, example, setup + calls, fixture.before))

    async def finish(self) -> None:
        commands = [words for tag, one, _, _ in self._runs for words in commands_of(one.fixture.read, tag)]
        replies = iter(await self.audit_all(commands))
        for _, example, calls, expected in self._runs:
            reads = [next(replies) for _ in example.fixture.read.split(";")]
            self.trial.verdict.counts["checked reads"] += 1
            if all(read.done for read in reads) and (found := state_of(reads)) != expected:
                law = self.unless_sloppy(Law.KEPT, *calls)
                self.report(law, f"{calls[-1]} has left {found!r} instead of {expected!r}")
