"""Runs the examples of ``examples.py``, so that every writing command meets faults."""

from __future__ import annotations

import random

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.examples import EXAMPLES, Example, Fixture, commands_of, state_of
from sadik.sim.campaign.workloads.workload import Thread, Workload


class Commands(Workload):
    """An acknowledged command takes full effect, once and permanently. A refused command has none."""

    name = "commands"
    weight = 4
    needs_tags = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._runs: list[tuple[str, Fixture, list[Call], tuple[str, ...]]] = []

    def threads(self) -> list[Thread]:
        return [
            self.repeat(lambda client: self.run(client, self.rng.choice(EXAMPLES)), 0.3) for _ in range(2)
        ]

    async def run(self, client: Client, example: Example) -> None:
        """Run an example on new keys."""
        tag, fixture = self.unique("example"), example.fixture
        if not (setup := await self.set_up(client, fixture, tag)):
            return
        calls = await client.pipeline(commands_of(example.commands, tag))
        if self.may_lose(fixture):
            return
        if all(call.done for call in calls):
            self.expect(tag, fixture, setup + calls, example.after)
        elif all(call.refused for call in calls) and not (fixture.has_ttls and self.properties.ttl_ms):
            self.expect(tag, fixture, setup + calls, fixture.before)

    async def set_up(self, client: Client, fixture: Fixture, tag: str) -> list[Call]:
        """Create the keys of a fixture. Returns the calls, or none if one has failed."""
        setup = await client.pipeline(commands_of(fixture.setup, tag))
        if not all(call.done for call in setup):
            return []
        await self.wait_for_clocks()
        return setup

    def may_lose(self, fixture: Fixture) -> bool:
        return self.may_lose_keys or self.may_evict(has_ttl=fixture.has_ttls)

    def expect(self, tag: str, fixture: Fixture, calls: list[Call], *states: str) -> None:
        """Have the final reads check that some calls have left a fixture in one of ``states``."""
        self._runs.append((tag, fixture, calls, states))

    async def finish(self) -> None:
        commands = [words for tag, fixture, _, _ in self._runs for words in commands_of(fixture.read, tag)]
        replies = iter(await self.audit_all(commands))
        for _, fixture, calls, states in self._runs:
            reads = [next(replies) for _ in fixture.read.split(";")]
            self.trial.verdict.counts["checked reads"] += 1
            if all(read.done for read in reads) and (found := state_of(reads)) not in states:
                law, expected = self.unless_sloppy(Law.KEPT, *calls), " or ".join(map(repr, states))
                self.report(law, f"{calls[-1]} has left {found!r} instead of {expected}")
