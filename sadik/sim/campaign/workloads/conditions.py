"""Writes that depend on the value that they find: locks, and settings that are changed by compare-and-set."""

from __future__ import annotations

import asyncio
import random
from itertools import combinations
from typing import Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import Thread, Workload

_RELEASE: Final = (
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
)
_SWAP: Final = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('set', KEYS[1], ARGV[2]) end"
_BACKDATED_BEATS: Final = 1.25
"""Even after a takeover, an update is ordered before the blind writes it missed within this time."""
_FIELDS: Final = "abcdefgh"


class Locks(Workload):
    """Workers take one lock with a time to live. Most release it, and some die with it."""

    name = "locks"
    has_ttls = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._ttl_ms = self.in_ms(1) + 2 * trial.plan.skew_ms
        self._takes: dict[str, Call] = {}
        self._releases: dict[str, Call] = {}
        self._reads: list[Call] = []

    def threads(self) -> list[Thread]:
        return [self.repeat(self._work, 0.3) for _ in range(3)]

    async def _work(self, client: Client) -> None:
        token = self.unique("token")
        take = self._takes[token] = await client("SET", "lock", token, "NX", "PX", self._ttl_ms)
        if take.done and take.reply is None:
            # Only a holder may show its token.
            take.outcome = "refused"
        elif take.done:
            await self.trial.wait(self.rng.uniform(0, 0.3))
            self._reads.append(await client("GET", "lock"))
            if self.rng.random() < 0.8:
                words = self.rng.choice(
                    [("EVAL", _RELEASE, 1, "lock", token), ("DELEX", "lock", "IFEQ", token)]
                )
                self._releases[token] = await client(*words)
                self._reads.append(await client("GET", "lock"))

    async def finish(self) -> None:
        await asyncio.sleep(self._ttl_ms / 1000)
        await self.wait_for_clocks()
        self._reads.append(await self.audit("GET", "lock"))

    def _held_until_ms(self, token: str) -> float:
        """The time until which the holder of a token may rely on its lock."""
        until_ms = self._takes[token].start_ms + self._ttl_ms - self.trial.plan.skew_ms - 2
        release = self._releases.get(token)
        return until_ms if release is None or release.refused else min(until_ms, release.start_ms)

    def check(self) -> None:
        held = {
            token: (take.end_ms, self._held_until_ms(token))
            for token, take in self._takes.items()
            if take.done
        }
        for first, second in combinations(held, 2):
            if max(held[first][0], held[second][0]) < min(held[first][1], held[second][1]):
                self.report_disorder(
                    "two clients held the lock at the same time", self._takes[first], self._takes[second]
                )
        for read in [read for read in self._reads if read.done]:
            self.trial.verdict.counts["checked reads"] += 1
            if read.reply is not None:
                self._check_shown(read)
            for token, (since_ms, until_ms) in held.items():
                if read.reply != token and since_ms < read.start_ms and read.end_ms < until_ms:
                    law = self.unless_split(self.unless_sloppy(Law.KEPT, read), self._takes[token], read)
                    self.report(law, f"the lock acquired by {self._takes[token]} is missing from {read}")

    def _check_shown(self, read: Call) -> None:
        take, release = self._takes[read.reply], self._releases.get(read.reply)
        if take.refused:
            self.report(Law.HONEST, f"{read} shows {take}")
        elif release is not None and release.done and release.reply and release.end_ms < read.start_ms:
            self.report(
                self.unless_sloppy(Law.GONE, read),
                f"{read} still shows the lock after its release by {release}",
            )
        elif take.until_ms + self._ttl_ms + self.trial.plan.skew_ms + 2 < read.start_ms:
            self.report(Law.ENDS, f"{read} still shows the lock acquired by {take}, after its TTL")


class Settings(Workload):
    """An administrator sets values, while a program changes them only if they are as it has seen them."""

    name = "settings"
    weight = 2

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._program = self.client()
        self._races: dict[str, list[Call]] = {}
        self._records: dict[str, list[Call]] = {}

    def threads(self) -> list[Thread]:
        return [self.repeat(self._step, 0.2)]

    async def _step(self, client: Client) -> None:
        await (self._write_record if self.rng.random() < 0.25 else self._set)(client)

    async def _set(self, client: Client) -> None:
        """Race a conditional write against a SET. In either order, the SET's value must remain."""
        key = self.unique("setting:")
        if self.rng.random() < 0.25:
            rival = self._program("SET", key, "stale", "NX")
        else:
            if not (await client("SET", key, "old")).done:
                return
            await self.wait_for_clocks()
            rival = self._change_if_old(key)
        calls = (await self.race(rival, client("SET", key, "new")))[::-1]
        if calls[0].done:
            self._races[key] = calls

    async def _change_if_old(self, key: str) -> Call:
        program, way = self._program, self.rng.randrange(5)
        if way < 4:
            commands = [
                ("EVAL", _SWAP, 1, key, "old", "stale"),
                ("SET", key, "stale", "IFEQ", "old"),
                ("EVAL", _RELEASE, 1, key, "old"),
                ("DELEX", key, "IFEQ", "old"),
            ]
            return await program(*commands[way])
        watch, read = await program.pipeline([("WATCH", key), ("GET", key)])
        if read.done and read.reply == "old":
            return await program.multi([("SET", key, "stale")], watch.node, is_watching=True)
        return await program("UNWATCH", node=watch.node)

    async def _write_record(self, client: Client) -> None:
        """Of two commands that write the same fields, one wins."""
        key = self.unique("record:")
        forwards = [word for field in _FIELDS for word in (field, "first")]
        backwards = [word for field in reversed(_FIELDS) for word in (field, "second")]
        calls = list(
            await asyncio.gather(client("HSET", key, *forwards), self._program("HSET", key, *backwards))
        )
        if any(call.done for call in calls):
            self._records[key] = calls

    async def _is_late_sibling(self, key: str, write: Call, rival: Call) -> bool:
        """Return True for a stored write that a sloppy quorum may have hidden from a later update."""
        plan = self.trial.plan
        is_late = rival.end_ms - write.start_ms > _BACKDATED_BEATS * 1000 * plan.beat_s - plan.skew_ms
        if not (is_late and self.trial.is_sloppy(self.bucket, write.start_ms, write.end_ms)):
            return False
        read = await self.auditor("SADIK.GET", key)
        return read.done and "new" in [text for text, *_ in read.reply[1]]

    async def finish(self) -> None:
        reads = await self.auditor.pipeline([("GET", key) for key in self._races])
        for (key, (write, rival)), read in zip(list(self._races.items()), reads, strict=True):
            self.trial.verdict.counts["checked reads"] += read.done
            if read.done and read.reply != "new":
                law = Law.ORDER if await self._is_late_sibling(key, write, rival) else Law.KEPT
                self.report(law, f"{write} is hidden by {rival}, as {read} shows")
                del self._races[key]
        reads = await self.auditor.pipeline([("HVALS", key) for key in self._records])
        for (key, calls), read in zip(list(self._records.items()), reads, strict=True):
            if read.done and (len(read.reply) != len(_FIELDS) or len(set(read.reply)) > 1):
                self.report(
                    Law.KEPT,
                    f"{read} mixes or lacks fields of the concurrent writes {calls[0]} and {calls[1]}",
                )
                del self._records[key]
