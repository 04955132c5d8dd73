"""Collections that several clients change at the same time."""

from __future__ import annotations

import random
from typing import Final

from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.workloads.collections import KINDS, SORTED_SET, Kind
from sadik.sim.campaign.workloads.workload import Thread, Workload

_TOMORROW: Final = 1_000_000
_MANY_JOBS: Final = 1100
"""With this many elements, a range removal is long enough to use its optimized path."""


class Carts(Workload):
    """Shopping carts that a user fills on one device, and empties on another."""

    name = "carts"
    weight = 4

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._carts: list[tuple[Ledger, Kind]] = []

    def threads(self) -> list[Thread]:
        return [self._user(), self._user()]

    async def _user(self) -> None:
        phone, laptop, rng = self.any_client(), self.any_client(), self.rng
        while not self.trial.is_over:
            cart = self.ledger(self.unique("cart:")), rng.choice(KINDS)
            self._carts.append(cart)
            items = [await self._add(phone, *cart)]
            for _ in range(rng.randint(2, 8)):
                draw = rng.random()
                if draw < 0.4:
                    items.append(await self._add(phone, *cart))
                    items.append((await self.race(self._empty(laptop, *cart), self._add(phone, *cart)))[1])
                elif draw < 0.6:
                    await self._empty(laptop, *cart)
                elif draw < 0.85 or (remove := cart[1].remove) is None:
                    items.append(await self._add(phone, *cart))
                else:
                    cart[0].removed(await laptop(*remove(cart[0].key, item := rng.choice(items))), item)
                await self.trial.idle(rng.uniform(0, 0.5 + len(self._carts) / self.trial.plan.stamina))
                if draw < 0.4:
                    # If the race has only hidden the item, adding another one makes it visible again.
                    await self.read_ledger(phone, *cart)
                    items.append(await self._add(phone, *cart))
                if draw < 0.4 or rng.random() < 0.5:
                    await self.read_ledger(phone, *cart)
                if self.trial.is_over or cart[0].has_unresolved_delete:
                    break

    async def _add(self, client: Client, ledger: Ledger, kind: Kind) -> str:
        ledger.added(await client(*kind.add(ledger.key, item := ledger.new_value())), item)
        return item

    async def _empty(self, client: Client, ledger: Ledger, kind: Kind) -> None:
        ledger.deleted(await client.retry(self.rng.choice(("DEL", "UNLINK")), ledger.key))

    async def finish(self) -> None:
        await self.audit_ledgers(self._carts)

    async def read_again(self) -> None:
        """Add an item first, which would show the elements that a node has only hidden."""
        for cart in self._carts:
            await self._add(self.auditor, *cart)
        await self.finish()


class Schedule(Workload):
    """Jobs in a sorted set, by the time at which they are due. A worker trims those that are done."""

    name = "schedule"

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._jobs = self.ledger("schedule")

    async def prepare(self) -> None:
        count = 5 if self.properties.bytes_max else self.rng.choice((5, 5, _MANY_JOBS))
        await self._add_due(self.auditor, count)

    def threads(self) -> list[Thread]:
        return [self.repeat(self._plan, 0.5), self._trim_late()]

    async def _add_due(self, client: Client, count: int) -> None:
        jobs = [self.unique("due") for _ in range(count)]
        words = [word for score, job in enumerate(jobs) for word in (score, job)]
        self._jobs.added(await client("ZADD", "schedule", *words), *jobs)

    async def _plan(self, client: Client) -> None:
        if self.rng.random() < 0.3:
            await self._add_due(client, 3)
        else:
            self._jobs.added(await client("ZADD", "schedule", _TOMORROW, job := self.unique("later")), job)

    async def _trim_late(self) -> None:
        # Only elements of a certain age can be removed by the optimized path.
        await self.trial.wait(self.rng.uniform(3, 7))
        await self.repeat(self._trim, 2)

    async def _trim(self, client: Client) -> None:
        self._jobs.removed_range(await client("ZREMRANGEBYSCORE", "schedule", 0, _TOMORROW - 1), "due")

    async def finish(self) -> None:
        self._jobs.read(read := await self.audit(*SORTED_SET.read("schedule")), SORTED_SET.values(read))
