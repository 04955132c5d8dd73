"""Login tokens with TTLs, which sessions of the Python client write and read."""

from __future__ import annotations

import asyncio
import math
import random
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

from sadik.client import Reply, Session, StaleRead
from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import LONG_TTL_MS, Thread, Workload

_KEYS: Final = [f"login:{number}" for number in range(6)]
_LAST_KEYS: Final = [f"login:last{number}" for number in range(2)]
"""These keys are first written at the end, so they never have a value that needs a tombstone."""
_REMOVAL_BEATS: Final = 8
"""Nodes remove the record of a short-lived value within this time."""


@dataclass(slots=True)
class _Token:
    write: Call
    ttl_ms: float


@dataclass(slots=True)
class _Memory:
    """The tokens of one key that a session has seen live, and those that it has seen removed."""

    live: dict[str, Call] = field(default_factory=dict)
    removed: dict[str, Call] = field(default_factory=dict)


@dataclass(slots=True)
class _User:
    session: Session
    keys: defaultdict[str, _Memory] = field(default_factory=lambda: defaultdict(_Memory))


class Logins(Workload):
    """Checks session guarantees: a session never sees older data again, even with ``r=1``.

    It may raise ``StaleRead`` only if a write is unreachable. Two sessions share the keys, so each encounters
    the TTLs and deletes of the other.
    """

    name = "logins"
    weight = 0
    has_ttls = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._python = self.python_client()
        self._users = [_User(self._python.library.session(monotonic=True)) for _ in range(2)]
        self._tokens: dict[str, _Token] = {}
        self._writes: defaultdict[str, list[Call]] = defaultdict(list)
        self._margin_ms = trial.plan.skew_ms + 2
        # In a strongly consistent bucket, reads with r=1 may show deleted values.
        converts = any(act.kind == "convert" for episode in trial.plan.episodes for act in episode.acts)
        self._may_lower_r = not (self.properties.consistent or converts)

    def threads(self) -> list[Thread]:
        return [self.repeat(lambda _, user=user: self._step(user), 0.1) for user in self._users]  # type: ignore[misc]

    async def _step(self, user: _User) -> None:
        rng, key = self.rng, self.rng.choice(_KEYS)
        if rng.random() < 0.8:
            await self._read(user, key)
        if (draw := rng.random()) < 0.5:
            await self._write(user, key, rng.choice((None, LONG_TTL_MS, 50, self.in_ms(1), self.in_ms(3))))
        elif draw < 0.65:
            await self._write(user, key, is_delete=True)
        elif draw < 0.67:
            self._forget(user, key)
        await self._read(user, key)

    def _forget(self, user: _User, key: str) -> None:
        user.session.forget(key)
        user.keys[key] = _Memory()

    async def _write(
        self, user: _User, key: str, ttl_ms: int | None = None, *, is_delete: bool = False
    ) -> None:
        session, memory, token = user.session, user.keys[key], self.unique("token")
        words = ("delete", key) if is_delete else ("put", key, token, f"ttl_ms={ttl_ms}")
        # The other session may read the token before the call ends.
        self._writes[key].append(call := self._python.begin(*words))
        if is_delete:
            await self._python.run(call, lambda: session.delete(key))
        else:
            self._tokens[token] = _Token(call, ttl_ms or self.properties.ttl_ms or math.inf)
            await self._python.run(call, lambda: session.put(key, token, ttl_ms=ttl_ms))
        # A write that leaves siblings returns no context, and the session does not track it.
        if call.done and call.reply is not None:
            memory.removed |= dict.fromkeys(memory.live, call)
            memory.live = {} if is_delete else {token: call}

    async def _read(self, user: _User, key: str) -> None:
        r = 1 if self._may_lower_r and not self.trial.is_over and self.rng.random() < 0.5 else None
        is_stale = False

        async def get() -> Reply:
            nonlocal is_stale
            try:
                return await user.session.get(key, r=r)
            except StaleRead:
                is_stale = True
                raise

        read = await self._python.run(self._python.begin("get", key, f"r={r}"), get)
        if read.done:
            self._check_read(user.keys[key], key, read, is_quorum=r is None)
        elif is_stale:
            self._check_stale(key, read, is_quorum=r is None)
            self._forget(user, key)

    def _check_stale(self, key: str, read: Call, *, is_quorum: bool) -> None:
        """Report a ``StaleRead`` although all writes of the key were acknowledged, and a quorum has them."""
        trial, times = self.trial, (read.start_ms, read.end_ms)
        trial.verdict.counts["stale reads"] += 1
        may_be_stale = trial.is_sloppy(self.bucket, *times) or (
            not is_quorum and trial.fault_periods.overlaps(*times)
        )
        if not (may_be_stale or any(write.unknown for write in self._writes[key])):
            self._report(Law.ENDS, f"{read} raised StaleRead, although a quorum had all writes of the key")

    def _check_read(self, memory: _Memory, key: str, read: Call, *, is_quorum: bool) -> None:
        self.trial.verdict.counts["checked reads"] += 1
        shown = [value.decode() for value in read.reply.values]
        for name in shown:
            token = self._tokens[name]
            if token.write.refused:
                self._report(Law.HONEST, f"{read} shows {token.write}")
            elif token.write.until_ms + token.ttl_ms + self._margin_ms < read.start_ms:
                self._report(Law.ENDS, f"{read} shows the expired token of {token.write}")
            elif name in memory.removed and not self._is_unchecked(read):
                self._report(
                    Law.GONE,
                    f"{read} shows {name}, which the session had seen removed in {memory.removed[name]}",
                )
        may_evict = self.may_evict(has_ttl=True)
        for name in [name for name in memory.live if name not in shown]:
            token = self._tokens[name]
            if may_evict or token.write.start_ms + token.ttl_ms - self._margin_ms <= read.end_ms:
                continue
            if self._is_unchecked(read) or (not is_quorum and self._spans_absence(token.write, read)):
                continue
            if self._has_rival(key, token.write, read):
                memory.removed[name] = read
            else:
                self._report(
                    Law.KEPT, f"{read} lacks {name}, which the session had seen in {memory.live[name]}"
                )
        if may_evict and not shown:
            # In a cache, a session treats any miss as an eviction.
            memory.removed.clear()
        memory.live = dict.fromkeys(shown, read)

    def _has_rival(self, key: str, write: Call, read: Call) -> bool:
        """Return True if another write or a flush may have replaced a write before a read."""
        return any(
            other is not write and not other.refused and write.start_ms < other.until_ms + self._margin_ms
            for other in (*self._writes[key], *self.trial.flushes[self.bucket])
            if other.start_ms < read.end_ms
        )

    def _is_unchecked(self, read: Call) -> bool:
        """Return True if tombstones may have been purged on one side of a network partition."""
        return self.trial.plan.awaits_proofs and self.trial.is_split(self.bucket, read.start_ms, read.end_ms)

    def _spans_absence(self, write: Call, read: Call) -> bool:
        """Return True if one node may have been cut off since a write, and have purged tombstones alone.

        That node can answer a read with ``r=1``, and the session takes the missing value for a purged one.
        """
        return self.trial.plan.awaits_proofs and self.trial.absence_cut.covers(write.end_ms, read.end_ms)

    def _report(self, law: Law, text: str) -> None:
        self.trial.report(law, f"{self.bucket} {self.name}: {text}", self.bucket)

    async def finish(self) -> None:
        """Let some tokens expire and vanish, and read them before the next tombstone proof covers them."""
        for key in (_KEYS[0], *_LAST_KEYS):
            await self._read(user := self.rng.choice(self._users), key)
            await self._write(user, key, 50)
        await self.trial.wait(_REMOVAL_BEATS)
        await self.read_again()

    async def read_again(self) -> None:
        async def read_all(user: _User) -> None:
            for key in (*_KEYS, *_LAST_KEYS):
                await self._read(user, key)

        await asyncio.gather(*map(read_all, self._users))
