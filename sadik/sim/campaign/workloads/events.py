"""A subscriber of keyspace events, which cleans up after tokens that have expired."""

from __future__ import annotations

import asyncio
import random
from typing import Any, Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Periods, Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.collections import string_values
from sadik.sim.campaign.workloads.workload import Thread, Workload

_LATE_MS_MAX: Final = 3000
"""A healthy coordinator publishes ``expired`` within this time after the expiry."""


class Events(Workload):
    """The event ``expired`` counts as a read that finds nothing: the token must be gone, and stay gone."""

    name = "events"
    has_ttls = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._tokens: dict[str, tuple[Ledger, Call]] = {}
        self._expires_ms: dict[str, float] = {}
        self._announced: set[str] = set()
        self._listening = Periods()
        self._subscribed_at = ""
        self._subscriber = self.client(
            on_push=self._on_push, on_closed=lambda: self._listening.close(trial.now_ms())
        )

    async def prepare(self) -> None:
        await self.auditor.insist("CONFIG", "SET", "notify-keyspace-events", "Ex")
        await self.trial.wait(1)

    def threads(self) -> list[Thread]:
        return [self.repeat(self._subscribe, 0.3), self.repeat(self._use, 0.2), self.repeat(self._use, 0.2)]

    async def _subscribe(self, client: Client) -> None:
        if not self._listening.is_open:
            self._subscriber.close()
            call = await self._subscriber.subscribe(f"__keyevent@{self.bucket}__:expired", self.any_node())
            if call.done and self._subscriber.is_connected(call.node):
                self._listening.open(call.end_ms)
                self._subscribed_at = call.node

    def _on_push(self, message: list[Any]) -> None:
        if message[0] == "pmessage" and (key := message[3]) in self._tokens:
            ledger, write = self._tokens[key]
            now_ms = self.trial.now_ms()
            # The node may have read the key at any time since its write.
            ledger.read(Call("a subscriber", ("expired", key), write.end_ms + 0.001, now_ms, "done"), ())
            if key in self._announced:
                self._report_event(f"the expiry event of {key} was published twice", write)
            self._announced.add(key)

    async def _use(self, client: Client) -> None:
        """Store a token, and renew it some times."""
        ledger = self.ledger(self.unique("token:"), self.in_ms(1) + 2 * self.trial.plan.skew_ms)
        write = await client("SET", ledger.key, "secret", "PX", ledger.ttl_ms)
        self._tokens[ledger.key] = ledger, write
        ledger.added(write, "secret")
        ledger.renewed(write)
        self._expires_ms[ledger.key] = write.start_ms + ledger.ttl_ms
        for _ in range(self.rng.choice((0, 1, 3, 12))):
            await asyncio.sleep(ledger.ttl_ms * self.rng.uniform(0.2, 0.5) / 1000)
            read = await client("GETEX", ledger.key, "PX", ledger.ttl_ms)
            ledger.read(read, string_values(read))
            if read.done and read.reply is not None:
                self._expires_ms[ledger.key] = read.start_ms + ledger.ttl_ms
            if self.trial.is_over or (read.done and read.reply is None):
                break
            ledger.renewed(read)

    async def finish(self) -> None:
        await asyncio.sleep(self.in_ms(1) / 1000 + 3)
        reads = await self.auditor.pipeline([("GET", key) for key in self._tokens])
        for (ledger, _), read in zip(self._tokens.values(), reads, strict=True):
            ledger.read(read, string_values(read))

    def check(self) -> None:
        super().check()
        since_ms = self._listening.spans[-1][0] if self._listening.is_open else self.trial.now_ms()
        for key, (_, write) in self._tokens.items():
            if write.done and write.start_ms > since_ms and key not in self._announced:
                due_ms = self._expires_ms[key], self._expires_ms[key] + _LATE_MS_MAX
                may_be_lost = self.trial.silently_cut[self._subscribed_at].overlaps(*due_ms)
                self._report_event(f"the expiry event of {write} was never published", write, may_be_lost)

    def _report_event(self, text: str, write: Call, is_excused: bool = False) -> None:
        excuses = self.trial.events_unreliable, self.trial.cut_off[self._subscribed_at]
        is_excused |= any(periods.overlaps(write.start_ms, self.trial.now_ms()) for periods in excuses)
        self.report(Law.ORDER, text, must_hold=not is_excused)
