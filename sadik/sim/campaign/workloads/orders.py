"""Clients that time out early, retry at another node, and carry on with the same key."""

from __future__ import annotations

import random
from functools import partial

from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.workloads.collections import (
    HASH,
    SET,
    SORTED_SET,
    STRING,
    Kind,
)
from sadik.sim.campaign.workloads.workload import Thread, Workload


class Orders(Workload):
    """Each command undoes the one before it, so an abandoned attempt that runs late is visible."""

    name = "orders"
    weight = 2

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._orders: list[tuple[Ledger, Kind]] = []

    def threads(self) -> list[Thread]:
        return [
            self.repeat(partial(self._process, node), 0.8, self.client(is_impatient=True))
            for node in self.nodes
        ]

    async def _process(self, home: str, client: Client) -> None:
        # A fault wakes this thread. The first command should arrive after the fault has struck.
        await self.trial.wait(self.rng.uniform(0, 0.15))
        client.preferred_node = home
        order = self.ledger(self.unique("order:"))
        kind = self.rng.choice((*[STRING] * 4, HASH, SET, SORTED_SET))
        self._orders.append((order, kind))
        steps = [("open", ""), ("", "open"), *[("open", "paid")] * (kind is STRING)]
        for state in self.rng.choice(steps):
            if not state:
                order.deleted(await client.retry("DEL", order.key))
            else:
                record = order.replaced if kind is STRING else order.added
                record(await client.retry(*kind.add(order.key, state)), state)
            if not client.is_connected(home):
                client.preferred_node = next(filter(client.is_connected, self.nodes), "")
            await self.wait_for_clocks()

    async def finish(self) -> None:
        await self.audit_ledgers(self._orders)
