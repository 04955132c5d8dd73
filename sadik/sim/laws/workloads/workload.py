"""The base class of workloads."""

from __future__ import annotations

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, ClassVar

from sadik.sim.laws.clients import Call, Client, Word
from sadik.sim.laws.ledger import Ledger
from sadik.sim.laws.trial import Trial
from sadik.sim.laws.verdict import Law

Thread = Coroutine[Any, Any, None]


class Workload(ABC):
    """One application in one bucket.

    Attributes:
        weight: The workload's chance to be drawn, in relation to the others.
        needs_tags: Whether it uses several keys of one tag in a command.
        needs_siblings: Whether its bucket must stay plain.
        evicts: Whether it needs a cache.
    """

    name: ClassVar[str]
    weight: ClassVar[int] = 1
    needs_tags: ClassVar[bool] = False
    needs_siblings: ClassVar[bool] = False
    evicts: ClassVar[bool] = False

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        self.trial, self.bucket, self.rng = trial, bucket, rng
        self._ledgers: list[Ledger] = []
        self._clients: list[Client] = []
        self._serial = 0
        self._race_ms = 1.0 + trial.plan.link_ms
        self.auditor = self.client()
        """The client for the preparation and the final reads."""

    async def prepare(self) -> None:  # noqa: B027
        """Write the first keys, before any fault."""

    @abstractmethod
    def threads(self) -> list[Thread]:
        """The concurrent parts of the application. They end when the trial is over."""

    @abstractmethod
    async def finish(self) -> None:
        """Read all keys, after the cluster has recovered."""

    async def read_again(self) -> None:
        """Read all keys once more, after the nodes had time to forget deletes."""
        await self.finish()

    def check(self) -> None:
        """Report all breaches that the requests show."""
        for ledger in self._ledgers:
            ledger.check()

    def close(self) -> None:
        for client in self._clients:
            client.close()

    # Parts for the workloads.

    def client(self, bucket: str = "", **options: Any) -> Client:
        """A new client of the workload's bucket or another one, with the options of ``Client``."""
        self._clients.append(Client(self.trial, bucket or self.bucket, self.rng, **options))
        return self._clients[-1]

    def ledger(self, key: str, ttl_ms: int = 0) -> Ledger:
        """A new ledger, which ``check`` checks."""
        self._ledgers.append(Ledger(self.trial, self.bucket, key, ttl_ms=ttl_ms, may_evict=self.evicts))
        return self._ledgers[-1]

    def unique(self, prefix: str) -> str:
        """A name or a value that the workload has not used before."""
        self._serial += 1
        return f"{prefix}{self._serial}"

    def in_ms(self, beats: float) -> int:
        return round(1000 * beats * self.trial.plan.beat_s)

    def any_node(self) -> str:
        return self.rng.choice(list(self.trial.ports))

    def report(self, law: Law, text: str) -> None:
        self.trial.report(law, f"{self.bucket} {self.name}: {text}", self.bucket)

    def report_disorder(self, text: str, *calls: Call) -> None:
        """Report updates that have missed each other. Acknowledged ones may do so only in a split."""
        times = min(call.start_ms for call in calls), max(call.end_ms for call in calls)
        must_hold = all(call.done for call in calls) and self.trial.must_order(self.bucket, *times)
        must_hold |= self.bucket not in self.trial.ever_plain
        text = f"{self.bucket} {self.name}: {text}: {', and '.join(map(str, calls))}"
        self.trial.report(Law.ORDER, text, self.bucket, must_hold=must_hold)

    def unless_sloppy(self, law: Law, *calls: Call) -> Law:
        """The broken law. It is law 4 if one of the calls may have missed an acknowledged write."""
        is_explained = any(self.trial.is_sloppy(self.bucket, call.start_ms, call.end_ms) for call in calls)
        return Law.ORDER if is_explained else law

    async def repeat(self, step: Callable[[Client], Awaitable[object]], beats: float) -> None:
        """Repeat a step with a new client until the trial is over, with pauses of ``beats`` in the mean."""
        client, steps = self.client(), 0
        while not self.trial.is_over:
            await step(client)
            steps += 1
            await self.trial.wait(self.rng.uniform(0, 2 * beats * (1 + steps / self.trial.plan.stamina)))

    async def race(self, first: Awaitable[Any], second: Awaitable[Any]) -> list[Any]:
        """Begin a request at any moment of another one, and return both results.

        The last race tells how long the first request will take.
        """
        # The trial's clock may leap by minutes during a race.
        now_s = asyncio.get_running_loop().time
        began_s = now_s()

        async def timed() -> Any:
            result = await first
            self._race_ms = 1000 * (now_s() - began_s)
            return result

        async def delayed() -> Any:
            await asyncio.sleep(self.rng.uniform(0, self._race_ms / 1000))
            return await second

        return list(await asyncio.gather(timed(), delayed()))

    async def wait_for_clocks(self) -> None:
        """Wait until every clock shows a later time than any clock does now."""
        await asyncio.sleep(self.trial.plan.skew_ms / 1000 + 0.003)

    async def audit(self, *words: Word) -> Call:
        """Send a final read. A recovered cluster must answer it."""
        call = await self.auditor.insist(*words)
        if not call.done:
            self.report(Law.NO_TRAP, f"the recovered cluster does not serve {call}")
        return call
