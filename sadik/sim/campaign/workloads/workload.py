"""The base class of the campaign's workloads.

``running.py`` calls ``prepare``, runs ``threads`` during the faults, and after recovery calls ``finish``,
``read_again`` and ``check``. A *thread* is a coroutine that models one thread of the application. An *audit*
is a final read.
"""

from __future__ import annotations

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, ClassVar, Final

import msgspec

from sadik.node.buckets.properties import evicts_only_volatile
from sadik.node.buckets.property_documents import decode_properties
from sadik.sim.campaign.calls import Call, Word, Words
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.context_clients import PythonClient
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.collections import Kind

Thread = Coroutine[Any, Any, None]

LONG_TTL_MS: Final = 30 * 86_400_000
"""A TTL that outlasts every trial."""
_IMPATIENT_SHARE: Final = 0.4
_STIRRED_STEPS: Final = 2
"""A thread takes this many steps at its initial speed when a fault begins."""
_TRANSFER_ROUND_TRIPS: Final = 5000
"""With drawn page sizes, a final read is repeated for at least this many round trips.

A strongly consistent partition serves nothing until a majority has its records. At one record per page, the
largest collections of the workloads take thousands of round trips to copy.
"""


class Workload(ABC):
    """One application in one bucket.

    Attributes:
        weight: The workload's chance to be drawn, in relation to the others.
        needs_tags: Whether it uses several keys of one tag in a command.
        needs_siblings: Whether its bucket must stay eventually consistent.
        evicts: Whether it needs a cache, which it keeps full.
        has_ttls: Whether its keys have TTLs, so that a volatile policy may evict them.
        properties: The initial properties of its bucket.
    """

    name: ClassVar[str]
    weight: ClassVar[int] = 1
    needs_tags: ClassVar[bool] = False
    needs_siblings: ClassVar[bool] = False
    evicts: ClassVar[bool] = False
    has_ttls: ClassVar[bool] = False

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        self.trial, self.bucket, self.rng = trial, bucket, rng
        (plan,) = (candidate for candidate in trial.plan.buckets if candidate.name == bucket)
        self.properties = decode_properties(msgspec.json.encode(plan.properties))
        self._is_flushed = "flushes" in plan.workloads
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
        """Read all keys once more, after the nodes have had time to purge tombstones."""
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

    def python_client(self) -> PythonClient:
        """A new Python client of the workload's bucket."""
        self.trial.failover_buckets.add(self.bucket)
        self._clients.append(client := PythonClient(self.trial, self.bucket, self.rng))
        return client

    def any_client(self) -> Client:
        """A new client, which may be impatient."""
        return self.client(is_impatient=self.rng.random() < _IMPATIENT_SHARE)

    def may_evict(self, *, has_ttl: bool) -> bool:
        """Whether the bucket may evict a key."""
        has_ttl |= self.properties.ttl_ms is not None
        return bool(self.properties.evict) and (has_ttl or not evicts_only_volatile(self.properties))

    @property
    def may_lose_keys(self) -> bool:
        """Whether eviction or a flush may have removed any key of the workload. Ledgers are more precise."""
        return self.may_evict(has_ttl=self.has_ttls) or self._is_flushed

    def ledger(self, key: str, ttl_ms: int = 0) -> Ledger:
        """A new ledger, which ``check`` checks."""
        may_evict = self.may_evict(has_ttl=ttl_ms > 0)
        self._ledgers.append(Ledger(self.trial, self.bucket, key, ttl_ms=ttl_ms, may_evict=may_evict))
        return self._ledgers[-1]

    def unique(self, prefix: str) -> str:
        """A name or a value that the workload has not used before."""
        self._serial += 1
        return f"{prefix}{self._serial}"

    def in_ms(self, beats: float) -> int:
        return round(1000 * beats * self.trial.plan.beat_s)

    @property
    def nodes(self) -> list[str]:
        return self.trial.nodes_of(self.bucket)

    def any_node(self) -> str:
        return self.rng.choice(self.nodes)

    def report(self, law: Law, text: str, *, must_hold: bool | None = None) -> None:
        """Report a violation, unless an evicted or flushed key explains it."""
        if not (law in (Law.KEPT, Law.ORDER) and self.may_lose_keys):
            self.trial.report(law, f"{self.bucket} {self.name}: {text}", self.bucket, must_hold=must_hold)

    def report_disorder(self, text: str, *calls: Call) -> None:
        """Report updates that have missed each other.

        Two acknowledged updates may do so only during a network partition. An update may also miss one with
        an unknown outcome. The caller must then check that it was not lost.
        """
        done = [call for call in calls if call.done]
        must_hold = self.bucket not in self.trial.ever_eventual or (len(done) > 1 and self._must_order(done))
        self.report(Law.ORDER, f"{text}: {', and '.join(map(str, calls))}", must_hold=must_hold)

    def _must_order(self, calls: Sequence[Call]) -> bool:
        times = min(call.start_ms for call in calls), max(call.end_ms for call in calls)
        return self.trial.must_order(self.bucket, *times)

    def unless_split(self, law: Law, *calls: Call) -> Law:
        """Return ``law``, or law 4 if a key may have had two coordinators during or between the calls."""
        return law if self._must_order(calls) else Law.ORDER

    def unless_sloppy(self, law: Law, *calls: Call) -> Law:
        """Return ``law``, or law 4 if one of the calls may have missed an acknowledged write."""
        is_explained = any(self.trial.is_sloppy(self.bucket, call.start_ms, call.end_ms) for call in calls)
        return Law.ORDER if is_explained else law

    async def repeat(
        self, step: Callable[[Client], Awaitable[object]], beats: float, client: Client | None = None
    ) -> None:
        """Repeat a step until the trial is over. The pauses average ``beats`` at first, and then grow."""
        trial, client = self.trial, client or self.any_client()
        steps = wakeups = fast_until = 0
        while not trial.is_over:
            await step(client)
            steps += 1
            if wakeups != trial.wakeups:
                wakeups, fast_until = trial.wakeups, steps + _STIRRED_STEPS
            slowdown = 1 if steps < fast_until else 1 + steps / trial.plan.stamina
            await trial.idle(self.rng.uniform(0, 2 * beats * slowdown))

    async def race(self, first: Awaitable[Any], second: Awaitable[Any]) -> list[Any]:
        """Start ``second`` at a random moment during ``first``, and return both results.

        The duration of ``first`` is estimated from the previous race.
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

    async def audit_all(self, commands: Sequence[Words]) -> list[Call]:
        """Send final reads in one pipeline, and repeat those that fail."""
        calls = await self.auditor.pipeline(commands)
        return [call if call.done else await self.audit(*call.words) for call in calls]

    async def read_ledger(self, client: Client, ledger: Ledger, kind: Kind) -> None:
        """Read a collection, and record the result."""
        ledger.read(read := await client(*kind.read(ledger.key)), kind.values(read))

    async def audit_ledgers(self, keys: Sequence[tuple[Ledger, Kind]]) -> None:
        """Record a final read in each ledger."""
        reads = await self.audit_all([kind.read(ledger.key) for ledger, kind in keys])
        for (ledger, kind), read in zip(keys, reads, strict=True):
            ledger.read(read, kind.values(read))

    async def audit(self, *words: Word) -> Call:
        """Send a final read. A recovered cluster must answer it."""
        plan = self.trial.plan
        until_ms = self.trial.now_ms() + (_TRANSFER_ROUND_TRIPS * plan.link_ms if plan.pages else 0)
        while True:
            call = await self.auditor.insist(*words)
            is_full = self.properties.bytes_max and str(call.reply).startswith("QUOTA")
            if call.done or is_full:
                return call
            if self.trial.now_ms() >= until_ms:
                self.report(Law.NO_TRAP, f"the recovered cluster failed to serve {call}")
                return call
