"""Keys that get a TTL, are changed under it, and then either expire or are made permanent."""

from __future__ import annotations

import asyncio
import random
from typing import Final, NamedTuple

from sadik.sim.campaign.calls import Call, Words
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.collections import (
    FIELD,
    KINDS,
    STRING,
    Kind,
)
from sadik.sim.campaign.workloads.workload import Thread, Workload

_BATCH: Final = 4
_KINDS: Final = tuple(kind for kind in (STRING, *KINDS) if kind is not FIELD)


class _Draft(NamedTuple):
    key: str
    kind: Kind
    calls: list[Call]
    is_saved: bool


class Drafts(Workload):
    """A draft expires with all its changes. After PERSIST it stays whole, even under a volatile policy."""

    name = "drafts"

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._drafts: list[_Draft] = []
        self._ttl_ms = self.in_ms(0.5) + 2 * trial.plan.skew_ms + 8 * trial.plan.link_ms

    def threads(self) -> list[Thread]:
        return [self.repeat(self._write_batch, 0.5)]

    async def _write_batch(self, client: Client) -> None:
        rng = self.rng
        batch = [
            _Draft(self.unique("draft:"), rng.choice(_KINDS), [], rng.random() < 0.3) for _ in range(_BATCH)
        ]

        async def send(commands: list[Words]) -> None:
            for draft, call in zip(batch, await client.pipeline(commands), strict=True):
                draft.calls.append(call)

        await send([draft.kind.add(draft.key, "v0") for draft in batch])
        await send([draft.kind.renew(draft.key, self._ttl_ms) for draft in batch])
        await self.trial.wait(rng.uniform(0, 0.3))
        await send(
            [(*draft.kind.add(draft.key, "v1"), *["KEEPTTL"] * (draft.kind is STRING)) for draft in batch]
        )
        await send([("PERSIST" if draft.is_saved else "PTTL", draft.key) for draft in batch])
        self._drafts += filter(self._is_decided, batch)

    def _is_decided(self, draft: _Draft) -> bool:
        """Whether the last command found the TTL, so the draft had neither expired nor been evicted."""
        _, renewal, _, last = draft.calls
        is_in_time = last.end_ms + self.trial.plan.skew_ms + 2 < renewal.start_ms + self._ttl_ms
        return is_in_time and all(call.done for call in draft.calls) and 0 < last.reply < 2 * self._ttl_ms

    async def finish(self) -> None:
        await asyncio.sleep(self._ttl_ms / 1000)
        await self.wait_for_clocks()
        reads = await self.audit_all([draft.kind.read(draft.key) for draft in self._drafts])
        for (key, kind, calls, is_saved), read in zip(self._drafts, reads, strict=True):
            self.trial.verdict.counts["checked reads"] += read.done
            values = sorted(kind.values(read))
            if values and not is_saved:
                self.report(self.unless_sloppy(Law.ENDS, *calls), f"{key} outlives {calls[-1]}: {read}")
            elif read.done and is_saved and values != (["v1"] if kind is STRING else ["v0", "v1"]):
                self.report(self.unless_sloppy(Law.KEPT, *calls), f"{key} is lost after {calls[-1]}: {read}")
