"""A request for a record outside the page cache waits for the disk, blocks no other, and gets its usual
reply."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import numpy as np
import pytest

from sadik.errors import Unavailable
from sadik.sim.nodes.roots import merkle_roots
from sadik.sim.runtime.files import SimPageCache
from sadik.storage import cold_reads
from tests.commands.nodes import BUCKETS, OK, WAYS, Error, done, serving
from tests.node.cluster import BUCKET, run

DISK_S = 0.05
PADDING = "." * 5000
"""With this, no two values share all their blocks."""


class SlowDisk(SimPageCache):
    """The page cache of one node. ``blocked`` counts the reads in which the event loop would have waited."""

    def __init__(self, instance, loop):
        self.blocks, self.blocked, self.read_s, self.keeps = set(), 0, DISK_S, True
        self._reads = instance.node.store.cold_reads
        self._reads.page_cache = self
        self._reads.start(
            lambda work, ended: loop.call_later(self.read_s, lambda: ended(work())),
        )
        self.evict()

    def evict(self):
        self.blocks.clear()
        self._reads.on_tick(0, self._reads._faults + 1)

    def cached_blocks(self, view):
        first = np.frombuffer(view, np.uint8).ctypes.data // 4096
        return sum(1 << at for at in range(64) if first + at in self.blocks)

    def load(self, views, waits):
        self.blocked += not waits
        for view in views if self.keeps else ():
            start = np.frombuffer(view, np.uint8).ctypes.data
            self.blocks.update(range(start // 4096, (start + len(view) - 1) // 4096 + 1))


@asynccontextmanager
async def cold_cluster(count, commands, bucket="plain"):
    """Nodes that have run some commands, and have only the key ``hot`` in their page caches."""
    async with serving(count, bucket) as nodes:
        for words in [("SET", "hot", "1"), *commands]:
            await done(nodes.caller("n1"), [words])
            await done(nodes.caller("n1"), [("SET", f"padding {number}", PADDING) for number in range(8)])
        await nodes.pass_s(2)
        disks = [SlowDisk(instance, nodes.loop) for instance in nodes.running.values()]
        for instance in nodes.running.values():
            instance.node.store.observer.clear()
        assert await nodes.caller("n1")("GET", "hot") == "1"
        await nodes.pass_s(3 * DISK_S)
        yield nodes, disks


async def timed(caller, *words):
    began_s = asyncio.get_running_loop().time()
    return await caller(*words), asyncio.get_running_loop().time() - began_s


@pytest.mark.parametrize(("count", "bucket"), [(1, "plain"), (3, "plain"), (5, "plain"), (3, "exact")])
def test_a_hot_key_does_not_wait_for_cold_ones_of_the_same_turn(count, bucket):
    async def scenario():
        writes = [("SET", f"cold {number}", number) for number in range(count)]
        async with cold_cluster(count, writes, bucket) as (nodes, disks):
            for number, name in enumerate(nodes.names):
                keys = f"cold {number}", "hot"
                cold, hot = await asyncio.gather(*(timed(nodes.caller(name), "GET", key) for key in keys))
                assert (cold[0], hot[0]) == (str(number), "1")
                assert hot[1] < DISK_S / 5 < DISK_S <= cold[1] < 1.5 * DISK_S
            assert [disk.blocked for disk in disks] == [0] * count

    run(scenario())


WRITES = [
    ("SET", "{k}text", "old"),
    ("INCRBY", "{k}counter", 5),
    ("HSET", "{k}hash", "a", 1, "b", 2),
    ("RPUSH", "{k}list", "x", "y", "z"),
    ("ZADD", "{k}scores", 2, "b", 1, "a"),
    ("SET", "{k}gone", "old"),
    ("SET", "{k}replaced", "old"),
]
COMMANDS = [
    (("APPEND", "{k}text", "er"), 5),
    (("INCR", "{k}counter"), 6),
    (("HMGET", "{k}hash", "b", "a"), ["2", "1"]),
    (("LRANGE", "{k}list", 0, -1), ["x", "y", "z"]),
    (("ZRANGE", "{k}scores", 0, -1), ["a", "b"]),
    (("DEL", "{k}gone"), 1),
    (("SET", "{k}replaced", "new"), OK),
    (("MGET", "{k}text", "{k}gone", "{k}replaced"), ["older", None, "new"]),
]


@pytest.mark.parametrize(
    ("count", "bucket", "way"),
    [
        pytest.param(count, bucket, way, marks=[pytest.mark.deep] * (count > 1))
        for count, bucket in [(1, "plain"), (5, "plain"), (3, BUCKETS[1])]
        for way in WAYS
    ],
)
def test_commands_on_cold_keys_run_once_and_block_no_node(count, bucket, way):
    async def scenario():
        async with cold_cluster(count, WRITES, bucket) as (nodes, disks):
            commands, replies = zip(*COMMANDS, strict=True)
            keys = [words[1] for words in WRITES]
            assert await nodes.caller(nodes.names[-1]).run(way, commands, keys) == list(replies)
            assert await nodes.caller("n1")("GET", "{k}counter") == "6"
            assert [disk.blocked for disk in disks] == [0] * count

    run(scenario())


def test_a_connection_keeps_its_order_behind_a_cold_key():
    async def scenario():
        async with cold_cluster(1, [("SET", "data", "old")]) as (nodes, _):
            writer, reader = nodes.caller("n1"), nodes.caller("n1")
            await writer.send(("SET", "data", "new"), ("SET", "hot", "ready"))
            assert await reader("GET", "hot") == "1"
            assert await writer.take(2) == [OK, OK]
            assert await reader("MGET", "hot", "data") == ["ready", "new"]

    run(scenario())


def test_the_cold_keys_of_a_pipeline_or_a_scan_are_fetched_together():
    async def scenario():
        keys = [f"key {number}" for number in range(30)]
        async with cold_cluster(1, [("SET", key, key) for key in keys]) as (nodes, (disk,)):
            caller, began_s = nodes.caller("n1"), nodes.loop.time()
            assert await caller.pipeline([("GET", key) for key in keys]) == keys
            assert nodes.loop.time() - began_s < 2 * DISK_S
            disk.evict()
            found, took_s = await timed(caller, "KEYS", "key*")
            assert (sorted(found), took_s < 2 * DISK_S, disk.blocked) == (sorted(keys), True, 0)

    run(scenario())


def test_replica_answers_other_reads_during_a_disk_read():
    async def scenario():
        async with cold_cluster(3, [("SET", "cold", "2")]) as (nodes, disks):
            assert await nodes.caller("n1")("GET", "cold") == "2"
            for disk in disks[1:]:
                disk.evict()
            assert await nodes.caller("n1")("GET", "hot") == "1"
            await nodes.pass_s(2 * DISK_S)
            cold = asyncio.ensure_future(timed(nodes.caller("n1"), "GET", "cold"))
            await nodes.pass_s(DISK_S / 5)
            assert (await timed(nodes.caller("n1"), "GET", "hot"))[1] < DISK_S / 5
            assert ((await cold)[0], (await cold)[1] >= DISK_S) == ("2", True)
            assert [disk.blocked for disk in disks] == [0] * 3

    run(scenario())


def test_a_script_ends_although_the_page_cache_keeps_nothing(monkeypatch):
    async def scenario():
        count = 2 * cold_reads.WAITS_MAX
        async with cold_cluster(1, [("SET", number, 1) for number in range(count)]) as (nodes, (disk,)):
            disk.keeps = False
            script = "local sum = 0 for i = 0, ARGV[1] - 1 do sum = sum + redis.call('GET', i) end return sum"
            assert await nodes.caller("n1")("EVAL", script, 0, count) == count
            assert disk.blocked

    run(scenario())


def test_a_write_is_dropped_if_its_client_gives_up_during_the_disk_read():
    """The client may have written a newer value through another node."""

    async def scenario():
        async with cold_cluster(3, [("SET", "cold", "old")]) as (nodes, disks):
            disks[0].read_s, caller = 0.8, nodes.caller("n1")
            await caller.send(("SET", "cold", "abandoned"))
            await nodes.pass_s(0.4)
            caller.close()
            assert await nodes.caller("n2")("SET", "cold", "retried") == OK
            await nodes.pass_s(2)
            assert [await nodes.caller(name)("GET", "cold") for name in nodes.names] == ["retried"] * 3

    run(scenario())


@pytest.mark.parametrize("count", [1, 5])
def test_embedded_gets_and_puts_wait_for_the_disk_until_their_deadline(count):
    async def scenario():
        async with cold_cluster(count, [("SET", "cold", "2"), ("SET", "other", "3")]) as (nodes, disks):
            for name in nodes.names:
                found = await nodes.node(name).get(b"cold", bucket=BUCKET)
                assert found.values == [b"2"]
                for disk in disks:
                    disk.evict()
            assert [disk.blocked for disk in disks] == [0] * count
            await nodes.node("n1").put(b"cold", b"4", found.context, bucket=BUCKET)
            assert await nodes.caller("n1")("GET", "cold") == "4"
            for disk in disks:
                disk.read_s = 1
                disk.evict()
            with pytest.raises(Unavailable) as refused:
                await nodes.node("n1").put(b"other", b"5", bucket=BUCKET, timeout_ms=100)
            await nodes.pass_s(3)
            assert not refused.value.maybe_applied
            assert await nodes.caller("n1")("GET", "other") == "3"

    run(scenario())


def test_expiry_flushes_compaction_and_the_full_scan_block_no_node():
    async def scenario():
        writes = [("MSET", *(f"{word} {number}" for number in range(400) for word in "kv"))]
        async with cold_cluster(3, [*writes, ("SET", "mortal", 1, "PX", 3000)]) as (nodes, disks):
            for instance, disk in zip(nodes.running.values(), disks, strict=True):
                instance.node.engine.checkpoint().release()
                instance.node.trees.rebuild()
                disk.evict()
            await nodes.pass_s(6)
            assert [disk.blocked for disk in disks] == [0] * 3
            for instance in nodes.running.values():
                assert (instance.node.trees.are_built, instance.node.collector.expired) == (True, 1)
                assert all(root.kept == root.rebuilt for root in merkle_roots(instance.node))
            assert not isinstance(await nodes.caller("n1")("FLUSHDB"), Error)
            for disk in disks:
                disk.evict()
            await nodes.pass_s(6)
            for instance in nodes.running.values():
                assert (instance.node.trees.are_built, merkle_roots(instance.node)) == (True, ())

    run(scenario())


def test_trees_are_correct_after_writes_during_their_scan():
    async def scenario():
        keys = [f"key {number}" for number in range(20)]
        async with cold_cluster(3, [("SET", key, "old") for key in keys]) as (nodes, disks):
            node, disks[0].read_s = nodes.node("n1"), 1.5
            node.trees.rebuild()
            await nodes.wait_until(lambda: node.trees.scan is not None, "the scan begins")
            await done(nodes.caller("n2"), [("SET", key, "new") for key in [*keys[::2], "added"]])
            assert not node.trees.are_built
            await nodes.wait_until(lambda: node.trees.are_built, "the scan ends", within_s=30)
            assert all(root.kept == root.rebuilt for root in merkle_roots(node))

    run(scenario())
