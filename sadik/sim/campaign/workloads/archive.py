"""Keys that exist before the first act, so that every backup has them."""

from __future__ import annotations

import random
from typing import Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.collections import KINDS, Kind
from sadik.sim.campaign.workloads.workload import Thread, Workload

_KEYS: Final = 12
_TTL_MS: Final = 100


class Archive(Workload):
    """Old records that are cleaned up one by one: deleted, shortened, or given a short TTL."""

    name = "archive"
    weight = 0

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._records = [(self.ledger(f"record:{number}"), rng.choice(KINDS)) for number in range(_KEYS)]
        self._waiting: list[tuple[Ledger, Kind, str]] = []
        self._expired: dict[str, Call] = {}

    async def prepare(self) -> None:
        for ledger, kind in self._records:
            for value in (ledger.new_value(), ledger.new_value()):
                ledger.added(await self.auditor(*kind.add(ledger.key, value)), value)
            await self.auditor("SET", f"{ledger.key}:token", "old")
            self._waiting.append((ledger, kind, value))

    def threads(self) -> list[Thread]:
        return [self.repeat(self._clean_up, 0.5, self.client())]

    async def _clean_up(self, client: Client) -> None:
        if not (self._waiting and self.trial.wakeups):
            return
        ledger, kind, value = self._waiting.pop()
        if kind.remove is not None and self.rng.random() < 0.5:
            ledger.removed(await client(*kind.remove(ledger.key, value)), value)
        else:
            ledger.deleted(await client("DEL", ledger.key))
        if (call := await client("SET", token := f"{ledger.key}:token", "new", "PX", _TTL_MS)).done:
            self._expired[token] = call

    async def finish(self) -> None:
        await self.audit_ledgers(self._records)
        await self.trial.wait(1)
        for token, call in self._expired.items():
            if (read := await self.audit("GET", token)).done and read.reply is not None:
                self.report(
                    self.unless_sloppy(Law.GONE, call),
                    f"{read} returns a key that had expired because of {call}",
                )
