"""FLUSHDB at any node, while clients write."""

from __future__ import annotations

import random
from typing import Final

from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.workloads.collections import (
    KINDS,
    LIST,
    STRING,
    VALUES_MAX,
    Kind,
)
from sadik.sim.campaign.workloads.workload import Thread, Workload

_KEYS: Final = 3
_ATTEMPTS: Final = 3


class Flushes(Workload):
    """A flush removes all earlier writes and no later one. Every ledger of the bucket checks that."""

    name = "flushes"
    weight = 2

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._keys: list[tuple[Ledger, Kind]] = []

    def threads(self) -> list[Thread]:
        return [self.repeat(self._use, 0.2), self.repeat(self._step, 0.8, self.client(is_impatient=True))]

    async def _step(self, client: Client) -> None:
        await self.race(self._flush(), self._use(client))
        for ledger, kind in self._keys[-_KEYS:]:
            ledger.read(read := await client.retry(*kind.read(ledger.key)), kind.values(read))
        await self._use(client)

    async def _flush(self) -> None:
        # A node that may lack links is the most likely one to get a flush wrong.
        suspects = [
            name for name, periods in self.trial.cut_off.items() if periods.is_open and name in self.nodes
        ]
        node = self.rng.choice([*suspects * 4, ""])
        for _ in range(_ATTEMPTS):
            if not (flush := await self.auditor("FLUSHDB", node=node)).refused:
                self.trial.flushes[self.bucket].append(flush)
                return

    async def _use(self, client: Client) -> None:
        usable = [key for key in self._keys if key[0].count < VALUES_MAX // 2]
        if len(usable) < _KEYS:
            usable.append((self.ledger(self.unique("result:")), self.rng.choice((STRING, LIST, *KINDS))))
            self._keys.append(usable[-1])
        ledger, kind = self.rng.choice(usable)
        if self.rng.random() < 0.1:
            ledger.deleted(await client("DEL", ledger.key))
        await self._add(client, ledger, kind)
        ledger.read(read := await client(*kind.read(ledger.key)), kind.values(read))

    async def _add(self, client: Client, ledger: Ledger, kind: Kind) -> None:
        record, value = ledger.replaced if kind is STRING else ledger.added, ledger.new_value()
        record(await client(*kind.add(ledger.key, value)), value)

    async def finish(self) -> None:
        await self.audit_ledgers(self._keys)

    async def read_again(self) -> None:
        """Use each key anew, which would show the elements that a flush has only hidden."""
        for ledger, kind in self._keys:
            if self.rng.random() < 0.5:
                ledger.deleted(await self.auditor("DEL", ledger.key))
            await self._add(self.auditor, ledger, kind)
        await self.finish()
