"""Sessions of a web application: collections that EXPIRE keeps alive while their users are active."""

from __future__ import annotations

import asyncio
import random
from typing import Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.ledger import Ledger
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.workloads.collections import KINDS, VALUES_MAX, Kind
from sadik.sim.campaign.workloads.workload import Thread, Workload

_IDLE_USERS: Final = 6


def _note_renewal(ledger: Ledger, renewal: Call) -> bool:
    """Record a renewal. Returns False if its reply says that the session is over."""
    is_over = renewal.done and renewal.reply in (0, [-2])
    if is_over:
        ledger.read(renewal, ())
    else:
        ledger.renewed(renewal)
    return not is_over


class Sessions(Workload):
    """Each user has one session at a time, and sends each request to another node."""

    name = "sessions"
    weight = 4
    has_ttls = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._sessions: list[tuple[Ledger, Kind]] = []
        self._ttl_ms = self.in_ms(2) + 2 * trial.plan.skew_ms

    def threads(self) -> list[Thread]:
        return [self._idle_users(), self._user(0), self._user(0.15)]

    async def _log_in(self, client: Client) -> tuple[Ledger, Kind, list[str]]:
        """Begin a session with two values."""
        ledger, kind = self.ledger(self.unique("session:"), self._ttl_ms), self.rng.choice(KINDS)
        self._sessions.append((ledger, kind))
        return ledger, kind, [await self._store(client, ledger, kind) for _ in range(2)]

    async def _pause(self, least: float = 0.15, most: float = 0.4) -> None:
        """Wait for a share of the time to live."""
        await asyncio.sleep(self._ttl_ms * self.rng.uniform(least, most) / 1000)

    async def _idle_users(self) -> None:
        """Use new idle sessions in each episode. A later expiry would excuse the loss of an element."""
        client = self.client()
        while not self.trial.is_over:
            await self._keep_alive(client, [await self._log_in(client) for _ in range(_IDLE_USERS)])

    async def _keep_alive(self, client: Client, sessions: list[tuple[Ledger, Kind, list[str]]]) -> None:
        """Only renew some sessions. No read repairs their replicas until the episode is over."""
        episodes_ended = self.trial.episodes_ended
        while not self.trial.is_over and self.trial.episodes_ended == episodes_ended:
            renewals = await client.pipeline(
                [kind.renew(ledger.key, self._ttl_ms) for ledger, kind, _ in sessions]
            )
            for (ledger, _, _), renewal in zip(sessions, renewals, strict=True):
                _note_renewal(ledger, renewal)
            await self._pause()
        for ledger, kind, _ in sessions:
            await self.read_ledger(client, ledger, kind)

    async def _user(self, leave_chance: float) -> None:
        """Use one session after another. ``leave_chance`` is the chance to leave instead of a request."""
        client, rng = self.any_client(), self.rng
        while not self.trial.is_over:
            ledger, kind, values = await self._log_in(client)
            while not (self.trial.is_over or ledger.has_unresolved_delete) and ledger.count < VALUES_MAX - 1:
                await self._pause()
                if rng.random() >= leave_chance:
                    await self._request(client, ledger, kind, values)
                elif rng.random() < 0.5:
                    ledger.deleted(await client.retry("DEL", ledger.key))
                elif rng.random() < 0.5:
                    # The user comes back at about the time at which the session ends.
                    await self._pause(0.5, 1.5)
                else:
                    break
            await self.read_ledger(client, ledger, kind)

    async def _request(self, client: Client, ledger: Ledger, kind: Kind, values: list[str]) -> None:
        draw = self.rng.random()
        if draw < 0.15:
            values.append(await self._store(client, ledger, kind))
            return
        if draw < 0.2 and kind.remove is not None and len(values) > 2:
            # The last element would take the time to live with it.
            ledger.removed(await client(*kind.remove(ledger.key, value := values.pop())), value)
        elif draw < 0.4:
            await self.read_ledger(client, ledger, kind)
        if not _note_renewal(ledger, await client(*kind.renew(ledger.key, self._ttl_ms))):
            values[:] = [await self._store(client, ledger, kind)]

    async def _store(self, client: Client, ledger: Ledger, kind: Kind) -> str:
        """Add a value and renew the session, in a transaction or in a pipeline."""
        value = ledger.new_value()
        commands = [kind.add(ledger.key, value), kind.renew(ledger.key, ledger.ttl_ms)]
        if self.rng.random() < 0.5:
            write = renewal = await client.multi(commands)
        else:
            write, renewal = await client.pipeline(commands)
        ledger.added(write, value)
        ledger.renewed(renewal, follows=write)
        return value

    async def finish(self) -> None:
        await self._pause(1, 1)
        await self.wait_for_clocks()
        await self.audit_ledgers(self._sessions)

    async def read_again(self) -> None:
        """Use each key anew, which would show the elements that a node has only hidden."""
        for ledger, kind in self._sessions:
            ledger.added(await self.auditor(*kind.add(ledger.key, value := ledger.new_value())), value)
            ledger.read(read := await self.audit(*kind.read(ledger.key)), kind.values(read))
