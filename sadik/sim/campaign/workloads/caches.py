"""Cache workloads: a bucket that evicts, and client-side caching with invalidation messages."""

from __future__ import annotations

import random
from typing import Any, Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.collections import HASH, string_values
from sadik.sim.campaign.workloads.workload import LONG_TTL_MS, Thread, Workload

_PADDING: Final = " " * 1000
_PRICES: Final = tuple(f"price:{number}" for number in range(4))


class Cache(Workload):
    """Keeps a cache full. A read of a page shows the latest value, or nothing if the policy may evict it."""

    name = "cache"
    weight = 2
    evicts = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._pages = [self.ledger(f"page:{number}") for number in range(8)]
        self._tags = [self.ledger(f"tags:{number}") for number in range(2)]

    async def prepare(self) -> None:
        await self._fill(self.auditor, (self.properties.bytes_max or 0) // len(_PADDING))

    def threads(self) -> list[Thread]:
        return [self.repeat(self._use, 0.3), self.repeat(self._use, 0.3), self.repeat(self._fill, 0.2)]

    async def _use(self, client: Client) -> None:
        ledger, draw = self.rng.choice(self._pages + self._tags), self.rng.random()
        if draw < 0.2:
            ledger.deleted(await client.retry("DEL", ledger.key))
        elif draw < 0.6:
            await self._read(client, ledger)
        elif ledger in self._pages:
            ledger.replaced(await client.retry("SET", ledger.key, value := self.unique("v")), value)
        else:
            ledger.added(await client(*HASH.add(ledger.key, value := self.unique("v"))), value)

    async def _fill(self, client: Client, count: int = 2) -> None:
        ttl = () if self.may_evict(has_ttl=False) else ("PX", LONG_TTL_MS)
        await client.pipeline([("SET", self.unique("filler:"), _PADDING, *ttl) for _ in range(count)])

    async def _read(self, client: Client, ledger: Ledger) -> None:
        if ledger in self._pages:
            ledger.read(read := await client("GET", ledger.key), string_values(read))
        else:
            ledger.read(read := await client(*HASH.read(ledger.key)), HASH.values(read))

    async def finish(self) -> None:
        for ledger in self._pages + self._tags:
            await self._read(self.auditor, ledger)


class TrackingClient:
    """A client that caches the values that it has read, as redis-py's client-side cache does.

    Attributes:
        kept: By key, the cached read that has not been invalidated. None stands for a read in flight.
    """

    def __init__(self, workload: Workload) -> None:
        self.kept: dict[str, Call | None] = {}
        self.node = ""
        self.client = workload.client(on_push=self._on_push, on_closed=self._on_closed)
        self._workload = workload

    def _on_push(self, message: list[Any]) -> None:
        if message[0] == "invalidate":
            for key in list(self.kept) if message[1] is None else message[1]:
                self.kept.pop(key, None)

    def _on_closed(self) -> None:
        self.node = ""
        self.kept.clear()

    async def read(self, key: str) -> None:
        """Read a key, unless its value is cached."""
        if not self.node:
            self.client.close()
            tracking = await self.client(
                "CLIENT", "TRACKING", "ON", *self._workload.rng.choice([(), ("BCAST",)])
            )
            self.node = tracking.node if tracking.done and self.client.is_connected(tracking.node) else ""
        elif key not in self.kept:
            self.kept[key] = None
            (read,) = await self.client.pipeline([("GET", key)], self.node, connects=False)
            if key in self.kept and read.done:
                self.kept[key] = read
            else:
                self.kept.pop(key, None)


class ClientCaches(Workload):
    """Clients cache prices, and another client changes them. In the end no cached price is stale."""

    name = "client caches"

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._prices = {key: self.ledger(key) for key in _PRICES}
        self._readers = [TrackingClient(self) for _ in range(3)]

    def threads(self) -> list[Thread]:
        return [self.repeat(self._change, 0.4), *map(self._read, self._readers)]

    async def _read(self, reader: TrackingClient) -> None:
        await self.repeat(lambda _: reader.read(self.rng.choice(_PRICES)), 0.1)

    async def _change(self, client: Client) -> None:
        ledger = self._prices[self.rng.choice(_PRICES)]
        if self.rng.random() < 0.25:
            ledger.deleted(await client.retry("DEL", ledger.key))
        else:
            ledger.replaced(await client.retry("SET", ledger.key, value := self.unique("v")), value)

    async def finish(self) -> None:
        await self.trial.wait(1)
        for key, ledger in self._prices.items():
            ledger.read(read := await self.audit("GET", key), string_values(read))
            for reader in self._readers:
                kept = reader.kept.get(key)
                if kept is None or not read.done or kept.reply == read.reply:
                    continue
                # A client notices by its next request that its node has lost power.
                (ping,) = await reader.client.pipeline([("PING",)], reader.node, connects=False)
                if ping.done and reader.kept.pop(key, None) is kept:
                    self.report(Law.GONE, f"a client still caches {kept}, which differs from {read}")
