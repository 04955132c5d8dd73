"""A consumer group delivers each entry once on a healthy cluster, and misses no entry that arrives late."""

from __future__ import annotations

import asyncio
import random
from collections import Counter

import pytest

from sadik.features.collections import stream_records as records
from sadik.kernels import typed
from tests.commands.nodes import OK, Error, Nodes, serving
from tests.node.cluster import run


def jobs_in(reply) -> list[tuple[str, str | None]]:
    """The ids and values in a reply of XREADGROUP."""
    return (
        [(entry_id, fields and fields[1]) for entry_id, fields in reply[0][1]]
        if isinstance(reply, list)
        else []
    )


class GroupWorkload:
    """Clients that add, read, abandon, claim and cancel jobs. A job is done when its XACK is sent."""

    def __init__(self, nodes: Nodes, seed: int) -> None:
        self.nodes, self.rng = nodes, random.Random(seed)
        self.added: set[str] = set()
        self.done: set[str | None] = set()
        self.delivered: Counter[str | None] = Counter()
        self.serial = 0

    async def call(self, *words):
        caller = self.nodes.caller(self.rng.choice(sorted(self.nodes.running)))
        await caller.send(words)
        (reply,) = await caller.take(within_s=3)
        caller.close()
        if isinstance(reply, Error):
            assert reply.text.startswith(("UNAVAILABLE", "LOADING", "NOGROUP", "no reply")), reply
        return reply

    async def finish(self, jobs, share: float = 1) -> None:
        for entry, job in jobs:
            if self.rng.random() < share:
                self.done.add(job)
                await self.call("XACK", "s", "g", entry)

    async def read(self, share: float = 1) -> bool:
        words = "GROUP", "g", self.rng.choice("abc"), "COUNT", self.rng.randint(1, 4), "STREAMS", "s", ">"
        jobs = jobs_in(await self.call("XREADGROUP", *words))
        self.delivered.update(job for _, job in jobs)
        await self.finish(jobs, share)
        return bool(jobs)

    async def claim(self, count: int, share: float = 1) -> None:
        reply = await self.call("XAUTOCLAIM", "s", "g", self.rng.choice("abc"), 0, 0, "COUNT", count)
        await self.finish(jobs_in(isinstance(reply, list) and [reply]), share)

    async def work(self, steps: int) -> None:
        for _ in range(steps):
            draw, self.serial = self.rng.random(), self.serial + 1
            if draw < 0.55:
                job = f"job{self.serial}"
                entry = await self.call("XADD", "s", "*", "job", job)
                if isinstance(entry, str) and draw < 0.05:
                    await self.call("XDEL", "s", entry)
                elif isinstance(entry, str):
                    self.added.add(job)
            elif draw < 0.85:
                await self.read(0.7)
            elif draw < 0.93:
                await self.claim(3, 0.5)
            else:
                history = "GROUP", "g", self.rng.choice("abc"), "STREAMS", "s", 0
                await self.finish(jobs_in(await self.call("XREADGROUP", *history)), 0.5)

    async def leave_late_entry(self) -> None:
        """An isolated node adds a job, and on the majority side the group's cursor moves past that id."""
        isolated, other = self.rng.sample(self.nodes.names, 2)
        await self.nodes.cut_off(isolated)
        for name in (isolated, other):
            caller = self.nodes.caller(name)
            await caller("SADIK.QUORUM", "R", 1, "W", 1)
            if isinstance(await caller("XADD", "s", "*", "job", name), str):
                self.added.add(name)
            await self.nodes.pass_s(0.01)
        await caller("XREADGROUP", "GROUP", "g", "a", "STREAMS", "s", ">")

    async def drain(self) -> None:
        """Finish the remaining jobs, and check that all are done and none stays pending."""
        misses = 0
        # Each read checks only some of the gaps.
        while misses < 20:
            misses = 0 if await self.read() else misses + 1
        await self.claim(1000)
        assert self.added
        assert self.added - self.done == set()
        assert await self.call("XPENDING", "s", "g") == [0, None, None, None]


@pytest.mark.parametrize("bucket", ["plain", "exact", "anywhere"])
def test_each_entry_goes_to_one_consumer(bucket):
    async def scenario():
        async with serving(3, bucket) as nodes:
            workload = GroupWorkload(nodes, 1)
            if bucket == "anywhere":
                await workload.call("SADIK.BUCKET", "SET", '{"updates": "anywhere"}')
            nodes.jitter(1)
            assert await workload.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM") == OK
            await asyncio.gather(*(workload.work(15) for _ in range(8)))
            await workload.drain()
            assert set(workload.delivered.values()) == {1}

    run(scenario())


def test_a_group_gets_an_entry_that_it_skipped_during_a_network_partition():
    async def scenario():
        async with serving(3, "plain") as nodes:
            workload = GroupWorkload(nodes, 1)
            assert await workload.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM") == OK
            await workload.work(10)
            await workload.leave_late_entry()
            await nodes.rest()
            await nodes.repair()
            await workload.drain()

    run(scenario())


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(number, marks=pytest.mark.deep) for number in range(1, 6))]
)
def test_records_may_arrive_in_any_order(seed):
    """Hints and anti-entropy deliver single records. Here an import delivers those of another cluster."""

    async def scenario():
        async with serving(1, "plain", seed + 50) as nodes:
            source = GroupWorkload(nodes, seed)
            await source.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
            await source.work(80)
            items = sorted((await nodes.members("n1", b"s", typed.STREAM)).items())
        async with serving(3, "plain") as nodes:
            workload = GroupWorkload(nodes, seed)
            workload.added, workload.done, workload.serial = source.added, source.done, source.serial
            await workload.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
            workload.rng.shuffle(items)
            for item in items:
                assert await workload.call("SADIK.XPLACE", "s", *item) == OK
                await workload.work(1)
            await workload.drain()

    run(scenario())


def test_a_pending_entry_that_has_not_arrived_is_delivered_later():
    async def scenario():
        async with serving(3, "plain") as nodes:
            call, name = nodes.caller("n1"), records.linked_name(1 << 64, b"tag!", 0)
            pending = records.PendingEntry(name, b"ann", 1, 1)
            await call("XGROUP", "CREATE", "s", "g", 1, "MKSTREAM")
            for element_name in pending.names_in(records.group_prefix(b"g")):
                await call("SADIK.XPLACE", "s", element_name, pending.encode())
            assert await call("XAUTOCLAIM", "s", "g", "bob", 0, 0) == ["0-0", [], ["1-0"]]
            await call("SADIK.XPLACE", "s", name, records.encode_numbers((1, 2)))
            assert jobs_in(await call("XREADGROUP", "GROUP", "g", "bob", "STREAMS", "s", ">")) == [
                ("1-0", "2")
            ]

    run(scenario())
