"""Job queues: two lists, a script that numbers the jobs, and a stream with a consumer group."""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from typing import Final

from sadik.sim.campaign.calls import Call
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.trial import Trial
from sadik.sim.campaign.verdict import Law
from sadik.sim.campaign.workloads.workload import Thread, Workload

_WAITING: Final = "{queue}:waiting"
_ACTIVE: Final = "{queue}:active"
_JOBS: Final = tuple(f"{{jobs}}:{name}" for name in ("id", "waiting", "numbers", "done", "job:"))
_BURST_JOBS_MAX: Final = 80
_SUBMIT: Final = """
local id = redis.call('incr', KEYS[1])
redis.call('hset', KEYS[5] .. id, 'data', ARGV[1])
redis.call('rpush', KEYS[2], id)
redis.call('hset', KEYS[3], ARGV[1], id)
return id
"""
_COMPLETE: Final = """
local id = redis.call('lpop', KEYS[2])
local data = id and redis.call('hget', KEYS[5] .. id, 'data')
if data then redis.call('sadd', KEYS[4], data) redis.call('del', KEYS[5] .. id) end
return {id, data}
"""


class Queue(Workload):
    """The base class of the queue workloads, which records pushes and deliveries (*takes*).

    Attributes:
        pushes: The command that has added each job.
        takes: The commands that have delivered each job to a worker.
        lost_takes: The takes with an unknown outcome, which may have taken any job.
    """

    needs_tags = True

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self.pushes: dict[str, Call] = {}
        self.takes: defaultdict[str, list[Call]] = defaultdict(list)
        self.lost_takes: list[Call] = []

    def took(self, take: Call, job: str | None) -> None:
        """Record a take, with its job if it has delivered one."""
        if take.unknown:
            self.lost_takes.append(take)
        elif take.done and job is not None:
            self.takes[job].append(take)

    def check(self) -> None:
        super().check()
        for job, (first, *others) in self.takes.items():
            self.trial.verdict.counts["checked reads"] += 1
            if self.pushes[job].refused:
                self.report(Law.HONEST, f"{first} delivered the job of the refused push {self.pushes[job]}")
            for again in others:
                text = f"{job} is delivered by {first}, and again by {again}"
                if self.may_be_duplicated(job):
                    self.report(Law.ORDER, text)
                elif first.end_ms < again.start_ms and not self.trial.fault_periods.overlaps(
                    again.start_ms, again.end_ms
                ):
                    self.report(Law.GONE, text)
                else:
                    self.report_disorder(f"{job} is delivered twice", first, again)

    def may_be_duplicated(self, job: str) -> bool:
        """Whether two updates that have missed each other may have left a second copy of a job."""
        return False


class ReliableQueue(Queue):
    """A worker moves a job to a second list, and removes it there when the job is done."""

    name = "reliable queue"

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._removals: dict[str, Call] = {}

    def threads(self) -> list[Thread]:
        return [self.repeat(self._push, 0.2), self.repeat(self._work, 0.5), self.repeat(self._work, 0.5)]

    async def _push(self, client: Client) -> None:
        job = self.unique("job")
        self.pushes[job] = await client("LPUSH", _WAITING, job)

    async def _work(self, client: Client) -> None:
        ends = _WAITING, _ACTIVE, "RIGHT", "LEFT"
        take = await client(
            *self.rng.choice([("LMOVE", *ends), ("BLMOVE", *ends, self.trial.plan.beat_s / 4)])
        )
        self.took(take, job := take.reply)
        if take.done and job is not None and self.rng.random() < 0.9:
            removal = await client("LREM", _ACTIVE, 1, job)
            if not removal.refused:
                self._removals[job] = removal

    async def finish(self) -> None:
        waiting, active = [await self.audit("LRANGE", key, 0, -1) for key in (_WAITING, _ACTIVE)]
        if not (waiting.done and active.done):
            return
        for job, push in self.pushes.items():
            removal, takes = self._removals.get(job), self.takes.get(job, [])
            if job in waiting.reply and takes:
                self.report(Law.GONE, f"{job} was taken by {takes[0]}, but reappears in {waiting}")
            elif job in active.reply and removal is not None and removal.done:
                has_twin = len(takes) > 1 or any(take.start_ms < removal.end_ms for take in self.lost_takes)
                law = Law.ORDER if has_twin else self.unless_sloppy(Law.GONE, removal)
                self.report(law, f"{job} was removed by {removal}, but reappears in {active}")
            elif job in waiting.reply or job in active.reply:
                if push.refused:
                    self.report(Law.HONEST, f"{push} was refused, but took effect")
            elif push.done and removal is None:
                self.report(
                    Law.KEPT, f"the job of {push} is in neither list; it was taken by {[*map(str, takes)]}"
                )


class NumberedQueue(Queue):
    """A script takes an id, stores the job under it, and queues the id, as BullMQ does."""

    name = "numbered queue"

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._numbers = self.ledger(_JOBS[2])
        self._shared: set[str] = set()
        """The jobs whose id was given twice."""
        self._completions: list[Call] = []

    def threads(self) -> list[Thread]:
        return [self.repeat(self._submit, 0.4), self.repeat(self._submit, 0.4), self.repeat(self._work, 0.3)]

    async def _submit(self, client: Client) -> None:
        job = self.unique("job")
        self.pushes[job] = await client("EVAL", _SUBMIT, len(_JOBS), *_JOBS, job)
        self._numbers.added(self.pushes[job], job)

    async def _work(self, client: Client) -> None:
        take = await client("EVAL", _COMPLETE, len(_JOBS), *_JOBS)
        self.took(take, take.reply[1] if take.done and len(take.reply) > 1 else None)
        self._completions.append(take)

    def may_be_duplicated(self, job: str) -> bool:
        return job in self._shared

    async def finish(self) -> None:
        numbers, done = await self.audit("HGETALL", _JOBS[2]), await self.audit("SMEMBERS", _JOBS[3])
        waiting = await self.audit("LRANGE", _JOBS[1], 0, -1)
        if not (numbers.done and done.done and waiting.done):
            return
        self._numbers.read(numbers, numbers.reply)
        if self.may_lose_keys:
            # The ids may have started again.
            return
        ids = list(numbers.reply.values())
        stored = await self.auditor.pipeline([("HGET", _JOBS[4] + job_id, "data") for job_id in ids])
        for (job, number), read in zip(numbers.reply.items(), stored, strict=True):
            if ids.count(number) > 1:
                self._shared.add(job)
                twins = [self.pushes[name] for name, other in numbers.reply.items() if other == number]
                self.report_disorder(f"the job id {number} was assigned twice", *twins)
                if self.pushes[job].done and job not in done.reply and read.done and read.reply != job:
                    law = self.unless_split(Law.KEPT, *twins, read)
                    self.report(law, f"the job of {self.pushes[job]} was overwritten: {read}")
            elif job in done.reply and (number in waiting.reply or (read.done and read.reply is not None)):
                self.report(Law.GONE, f"{job} is done, but {waiting} or {read} shows it")
            elif job not in done.reply and read.done and (read.reply != job or number not in waiting.reply):
                self.report(
                    self._law_of_loss(job, number),
                    f"the job of {self.pushes[job]} is missing from both {read} and {waiting}",
                )

    def _law_of_loss(self, job: str, number: str) -> Law:
        """A worker may have popped the id of a job whose other writes had not reached its quorum."""
        pops = [pop for pop in self._completions if pop.unknown or (pop.done and pop.reply[:1] == [number])]
        return Law.ORDER if pops and self.pushes[job].unknown else self.unless_sloppy(Law.KEPT, *pops)


class Bursts(NumberedQueue):
    """Many clients submit jobs at once, also at the start of each fault. Some give up before their turn."""

    name = "bursts"
    weight = 0

    def threads(self) -> list[Thread]:
        return [self._burst(), self.repeat(self._work, 1)]

    async def _burst(self) -> None:
        clients = [self.any_client() for _ in range(self.rng.choice((8, 8, 40)))]
        for client in clients:
            client.preferred_node = self.rng.choice(self.nodes[:2])
        while not self.trial.is_over and len(self.pushes) < _BURST_JOBS_MAX:
            await self.trial.idle(3)
            await asyncio.gather(*map(self._submit_soon, clients))

    async def _submit_soon(self, client: Client) -> None:
        await self.trial.wait(self.rng.expovariate(20))
        await self._submit(client)


class ConsumerGroup(Queue):
    """Workers read a stream in a group. They acknowledge most entries, and claim the others later."""

    name = "consumer group"

    def __init__(self, trial: Trial, bucket: str, rng: random.Random) -> None:
        super().__init__(trial, bucket, rng)
        self._entries = self.ledger("stream")
        self._seen: set[str] = set()
        self._acknowledged: dict[str, Call] = {}

    async def prepare(self) -> None:
        await self.auditor.insist("XGROUP", "CREATE", "stream", "workers", 0, "MKSTREAM")

    def threads(self) -> list[Thread]:
        return [self.repeat(self._add, 0.2), self.repeat(self._work, 0.5), self.repeat(self._work, 0.5)]

    async def _add(self, client: Client) -> None:
        job = self.unique("job")
        self.pushes[job] = add = await client("XADD", "stream", "*", "job", job)
        self._entries.added(add, job)

    async def _work(self, client: Client) -> None:
        consumer, count = self.rng.choice("abc"), self.rng.randint(1, 4)
        if self.rng.random() < 0.8:
            take = await client(
                "XREADGROUP", "GROUP", "workers", consumer, "COUNT", count, "STREAMS", "stream", ">"
            )
            entries = take.reply["stream"] if take.done and take.reply else []
            for _, (_, job) in entries:
                self.took(take, job)
        else:
            take = await client("XAUTOCLAIM", "stream", "workers", consumer, 0, 0, "COUNT", count)
            entries = take.reply[1] if take.done else []
        self.took(take, None)
        for entry, (_, job) in entries:
            if self.rng.random() < 0.8:
                self._seen.add(job)
                if (call := await client("XACK", "stream", "workers", entry)).done and call.reply:
                    self._acknowledged.setdefault(job, call)

    def may_be_duplicated(self, job: str) -> bool:
        """An entry is delivered again if its pending-entry record has arrived without it."""
        return bool(self.lost_takes) or self.pushes[job].unknown

    async def finish(self) -> None:
        read = await self.audit("XRANGE", "stream", "-", "+")
        self._entries.read(read, [fields[1] for _, fields in read.reply] if read.done else ())
        if self.may_lose_keys:
            # The group may have gone with its stream.
            return
        # A read looks only at some of the gaps below the group's last id.
        misses = 0
        while misses < 3:
            take = await self.audit("XREADGROUP", "GROUP", "workers", "z", "STREAMS", "stream", ">")
            misses = 0 if take.done and take.reply else misses + 1
        if not (claim := await self.audit("XAUTOCLAIM", "stream", "workers", "z", 0, 0, "COUNT", 1000)).done:
            return
        pending = {fields[1] for _, fields in claim.reply[1]}
        for job, push in self.pushes.items():
            if push.done and job not in pending and job not in self._seen:
                self.report(Law.KEPT, f"the consumer group never received the entry of {push}")
            elif job in pending and job in self._acknowledged:
                is_unordered = self.trial.fault_periods.overlaps(
                    push.start_ms, self._acknowledged[job].end_ms
                )
                # A second delivery that has missed the XACK makes the entry pending for its own consumer.
                law = Law.ORDER if is_unordered else self.unless_sloppy(Law.GONE, *self.takes[job][1:])
                self.report(
                    law, f"{job} is pending again after its acknowledgement by {self._acknowledged[job]}"
                )
