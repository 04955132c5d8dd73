"""Sessions of a web application: collections that EXPIRE keeps alive while their users are active."""

from __future__ import annotations

import asyncio
import random

from sadik.sim.laws.clients import Client
from sadik.sim.laws.ledger import Ledger
from sadik.sim.laws.trial import Trial
from sadik.sim.laws.workloads.collections import KINDS, VALUES_MAX, Kind
from sadik.sim.laws.workloads.workload import Thread, Workload


class Sessions(Workload):
    """Each user has one session at a time, and sends each request to another node."""

    name = "sessions"
    weight = 4

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._sessions: list[tuple[Ledger, Kind]] = []

    def threads(self) -> list[Thread]:
        return [self._user(0, 0), self._user(0, 0.4), self._user(0.15, 0.4)]

    async def _user(self, fickleness: float, activity: float) -> None:
        """Use sessions, one after another.

        Args:
            fickleness: The chance that the user leaves instead of sending a request.
            activity: The chance that a request also reads or writes. That would repair a replica.
        """
        client, rng = self.client(), self.rng
        while not self.trial.is_over:
            kind, ttl_ms = rng.choice(KINDS), self.in_ms(2) + 2 * self.trial.plan.skew_ms
            ledger = self.ledger(self.unique("session:"), ttl_ms)
            self._sessions.append((ledger, kind))
            values = [await self._store(client, ledger, kind) for _ in range(2)]
            while not (self.trial.is_over or ledger.is_blurred) and ledger.count < VALUES_MAX - 1:
                await asyncio.sleep(ttl_ms * rng.uniform(0.1, 0.4) / 1000)
                if rng.random() >= fickleness:
                    await self._request(client, ledger, kind, values, rng.random() < activity)
                elif rng.random() < 0.5:
                    ledger.deleted(await client("DEL", ledger.key))
                elif rng.random() < 0.5:
                    # The user comes back at about the time at which the session ends.
                    await asyncio.sleep(ttl_ms * rng.uniform(0.5, 1.5) / 1000)
                else:
                    break
            await self._read(client, ledger, kind)

    async def _request(
        self, client: Client, ledger: Ledger, kind: Kind, values: list[str], is_active: bool
    ) -> None:
        draw = self.rng.random() if is_active else 1
        if draw < 0.35:
            values.append(await self._store(client, ledger, kind))
            return
        if draw < 0.5 and kind.remove is not None and len(values) > 2:
            # The last element would take the time to live with it.
            ledger.removed(await client(*kind.remove(ledger.key, value := values.pop())), value)
        elif is_active:
            await self._read(client, ledger, kind)
        renewal = await client(*kind.renew(ledger.key, ledger.ttl_ms))
        if renewal.done and renewal.reply in (0, [-2]):
            ledger.read(renewal, ())
            values[:] = [await self._store(client, ledger, kind)]
        else:
            ledger.renewed(renewal)

    async def _store(self, client: Client, ledger: Ledger, kind: Kind) -> str:
        """Add a value and renew the session, in a transaction or in a pipeline."""
        value = f"v{ledger.count}"
        commands = [kind.add(ledger.key, value), kind.renew(ledger.key, ledger.ttl_ms)]
        if self.rng.random() < 0.5:
            write = renewal = await client.multi(commands)
        else:
            write, renewal = await client.pipeline(commands)
        ledger.added(write, value)
        ledger.renewed(renewal, follows=write)
        return value

    async def _read(self, client: Client, ledger: Ledger, kind: Kind) -> None:
        ledger.read(read := await client(*kind.read(ledger.key)), kind.values(read))

    async def finish(self) -> None:
        await asyncio.sleep(max(ledger.ttl_ms for ledger, _ in self._sessions) / 1000)
        await self.wait_for_clocks()
        for ledger, kind in self._sessions:
            ledger.read(read := await self.audit(*kind.read(ledger.key)), kind.values(read))

    async def read_again(self) -> None:
        """Use each key anew, which would show the elements that a node has only hidden."""
        for ledger, kind in self._sessions:
            ledger.added(await self.auditor(*kind.add(ledger.key, value := f"v{ledger.count}")), value)
            ledger.read(read := await self.audit(*kind.read(ledger.key)), kind.values(read))
