"""Counters that last, and counters of rate limiters that expire."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from typing import Final

from sadik.ids import stamp_ms
from sadik.node.data.fence import SERIES_REACH
from sadik.sim.campaign.calls import Call, Words
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import LONG_TTL_MS, Thread, Workload

_COUNTERS: Final[dict[str, tuple[Words, Words]]] = {
    "views": (("INCR", "views"), ("GET", "views")),
    "stock": (("HINCRBY", "stock", "apples", 1), ("HGET", "stock", "apples")),
    "votes": (("ZINCRBY", "votes", 1, "ann"), ("ZSCORE", "votes", "ann")),
    **{key: (("INCR", key), ("GET", key)) for key in map("id:{}".format, range(6))},
}
"""The increment and the read of each counter."""
_RACES_PER_STEP: Final = 10
"""A reset and its increment both miss the concurrent write in only one of several hundred races."""
_HIT: Final = "local n = redis.call('incr', KEYS[1]) redis.call('pexpire', KEYS[1], ARGV[1]) return n"
_TAKE_FIELD: Final = (
    "local n = redis.call('hget', KEYS[1], 'field') redis.call('hset', KEYS[1], 'field', 0) return n"
)


class Counters(Workload):
    """Counters, a hash field and a score that several clients increment by one."""

    name = "counters"

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._increments: dict[str, list[Call]] = {key: [] for key in _COUNTERS}
        self._rival, self._collector = self.client(), self.client()

    def threads(self) -> list[Thread]:
        return [
            self.repeat(self._count, 0.15),
            self.repeat(self._count_everywhere, 0.8),
            self.repeat(self._reset, 0.2),
            self.repeat(self._collect_several, 0.3),
        ]

    async def _reset(self, client: Client) -> None:
        """Race the first increment of a key or field against a blind write, while no takeover is likely."""
        key = self.unique("reset:")
        if self.trial.fault_periods.is_open:
            return
        prefix, *names = self.rng.choice([("", key), ("H", key, "field")])
        write, increment = await self.race(
            client(prefix + "SET", *names, 100),
            self._rival(prefix + self.rng.choice(("INCRBY", "INCRBYFLOAT")), *names, 1),
        )
        read = await client(prefix + "GET", *names)
        is_explained = (str(increment.reply), read.reply) in (("1", "100"), ("101", "101"))
        if self._is_within_reach(write, increment, read) and not is_explained:
            self.report_disorder("no serial order explains these replies", write, increment, read)

    async def _collect_several(self, client: Client) -> None:
        for _ in range(_RACES_PER_STEP):
            await self._collect(client)

    async def _collect(self, client: Client) -> None:
        """Race a blind write against an increment and a reset, which must either return or keep its value."""
        rng, key = self.rng, self.unique("collect:")
        if self.trial.fault_periods.is_open:
            return
        prefix, *names = rng.choice([("", key), ("H", key, "field")])
        updates: list[Words] = [(prefix + "INCRBY", *names, 1)]
        if rng.random() < 0.5:
            # The race then continues a series of increments, instead of starting one.
            if not (await self._collector(*updates[0])).done:
                return
            await self.wait_for_clocks()
        if rng.random() < 0.3 and not self.may_evict(has_ttl=True):
            updates.append(
                (prefix + "PEXPIRE", key, LONG_TTL_MS, *(("FIELDS", 1, "field") if prefix else ()))
            )
        resets: list[Words] = [("GETSET", key, 0), ("GETDEL", key)]
        updates.append(("EVAL", _TAKE_FIELD, 1, key) if prefix else rng.choice(resets))
        # The write is most easily missed by a transaction, which reads the replicas only once.
        collect = self._collector.multi(updates) if rng.random() < 0.7 else self._last_of(updates)
        write, reset = await self.race(client(prefix + "SET", *names, 100), collect)
        read = await client(prefix + "GET", *names)
        if self._is_within_reach(write, reset, read):
            taken = reset.reply[-1] if isinstance(reset.reply, list) else reset.reply
            if not {taken, read.reply} & {"100", "101"}:
                self.report_disorder(
                    "a write was lost: neither the reset nor a later read returned it", write, reset, read
                )

    async def _last_of(self, updates: list[Words]) -> Call:
        """Send a pipeline, and return its first call that has failed, or else its last one."""
        calls = await self._collector.pipeline(updates)
        return next((call for call in calls if not call.done), calls[-1])

    def _is_within_reach(self, write: Call, update: Call, read: Call) -> bool:
        """Whether the race can be checked: all calls succeeded, close in time, and without a fault.

        A counter's new series is backdated below the blind write only within ``SERIES_REACH``, and never
        below the fence of a takeover.
        """
        trial = self.trial
        times = write.start_ms - trial.plan.skew_ms, read.end_ms
        return (
            all(call.done for call in (write, update, read))
            and update.end_ms - times[0] < stamp_ms(SERIES_REACH)
            and trial.fence_ms() < times[0]
            and not (trial.fault_periods.overlaps(*times) or trial.is_sloppy(self.bucket, *times))
        )

    async def _count_everywhere(self, client: Client) -> None:
        """Increment all counters at all nodes at once, which exposes a key that has two coordinators."""
        commands = [increment for increment, _ in _COUNTERS.values()]
        for calls in await asyncio.gather(*(client.pipeline(commands, node) for node in self.nodes)):
            for key, call in zip(_COUNTERS, calls, strict=True):
                self._increments[key].append(call)

    async def _count(self, client: Client) -> None:
        key = self.rng.choice(list(_COUNTERS))
        self._increments[key].append(await client(*_COUNTERS[key][0]))

    async def finish(self) -> None:
        for key, calls in self._increments.items():
            if not (read := await self.audit(*_COUNTERS[key][1])).done:
                continue
            total, outcomes = float(read.reply or 0), Counter(call.outcome for call in calls)
            if total < outcomes["done"]:
                self.report(
                    Law.KEPT, f"{outcomes['done']} increments were acknowledged, which does not match {read}"
                )
            elif total > outcomes["done"] + outcomes["unknown"]:
                self.report(
                    Law.HONEST, f"the increments had the outcomes {dict(outcomes)}, which do not match {read}"
                )

    def check(self) -> None:
        for key, calls in self._increments.items():
            first: dict[object, Call] = {}
            for call in calls:
                if call.done and first.setdefault(call.reply, call) is not call:
                    self.report_disorder(
                        f"the counter {key} returned the same number twice", first[call.reply], call
                    )


class Limiters(Workload):
    """Rate limiters with a key for each window. Every such key must expire."""

    name = "limiters"
    weight = 3
    has_ttls = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._ended: dict[str, Call] = {}
        """For each key that must expire, the command that set its last TTL."""
        self._longest_ms = self.in_ms(1)

    def threads(self) -> list[Thread]:
        return [self.repeat(self._window, 0.2)]

    async def _window(self, client: Client) -> None:
        rng, key = self.rng, self.unique("limit:")
        ttl_ms = rng.choice((10, 100, 100, self._longest_ms))
        count = rng.choice([("INCR", key), ("INCR", key), ("HINCRBY", key, "hits", 1), ("SADD", key, "hit")])
        calls: list[Call] = []
        for _ in range(rng.randint(1, 2)):
            way = rng.random()
            if way < 0.6:
                calls += [await client(*count), await client("PEXPIRE", key, ttl_ms)]
            elif way < 0.85 or count[0] != "INCR":
                calls.append(await client.multi([count, ("PEXPIRE", key, ttl_ms)]))
            else:
                calls.append(await client("EVAL", _HIT, 1, key, ttl_ms))
        # An increment with an unknown outcome may come after the end of the window, and begin a new counter.
        if calls[-1].done and not any(call.unknown for call in calls):
            self._ended[key] = calls[-1]

    async def finish(self) -> None:
        await asyncio.sleep(self._longest_ms / 1000)
        await self.wait_for_clocks()
        reads = await self.auditor.pipeline([("PTTL", key) for key in self._ended])
        for (key, last), read in zip(list(self._ended.items()), reads, strict=True):
            self.trial.verdict.counts["checked reads"] += read.done
            if read.done and read.reply != -2:
                self.report(
                    self.unless_sloppy(Law.ENDS, last),
                    f"{key} outlived the TTL set by {last}: it is returned by {read}",
                )
                del self._ended[key]
