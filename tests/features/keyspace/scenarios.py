"""Helpers that fill a bucket and convert it, in virtual time."""

from __future__ import annotations

import asyncio
import json

from tests.commands.nodes import Error
from tests.node.cluster import BUCKET, SET, Cluster

WRITES = [
    ["SET", "string", "text"],
    ["SET", "empty", ""],
    ["SET", "ends", "1", "PXAT", 4_000_000_000_000],
    ["INCRBY", "counter", 7],
    ["SADD", "set", *range(1500)],
    ["HSET", "{t}hash", "a", 1, "b", 2],
    ["HINCRBY", "{t}hash", "n", 5],
    ["PEXPIREAT", "{t}hash", 4_000_000_000_001],
    ["ZADD", "sorted", 1.5, "x", "-inf", "y"],
    ["ZINCRBY", "sorted", 2, "x"],
    ["RPUSH", "list", *range(1300)],
    ["LPUSH", "list", "first"],
    ["XADD", "stream", "5-1", "f", "v"],
    ["XADD", "stream", "6-1", "f", "w"],
    ["XDEL", "stream", "6-1"],
    ["SET", "gone", "x"],
    ["DEL", "gone"],
    *(["SET", f"key:{number}", number] for number in range(40)),
]
READS = [
    ["MGET", "string", "empty", "ends", "counter", "gone", *(f"key:{number}" for number in range(40))],
    *(["PEXPIRETIME", key] for key in ("string", "ends", "{t}hash", "set")),
    ["SORT", "set"],
    ["HMGET", "{t}hash", "a", "b", "n"],
    ["ZRANGE", "sorted", 0, -1, "WITHSCORES"],
    ["LRANGE", "list", 0, -1],
    ["XRANGE", "stream", "-", "+"],
]


async def contents(caller):
    return [*await caller.run("alone", READS), sorted(set(await caller("KEYS", "*")) - {"turns"})]


async def set_properties(caller, within_s=120, **properties):
    await caller.send(["SADIK.BUCKET", "SET", json.dumps(properties)])
    (reply,) = await caller.take(within_s=within_s)
    return reply if isinstance(reply, Error) else json.loads(reply)


async def filled(nodes, seed=1):
    nodes.jitter(seed)
    for name in nodes.names:
        nodes.server(name)
    caller = nodes.caller("n1")
    assert not any(isinstance(reply, Error) for reply in await caller.run("alone", WRITES))
    return await contents(caller)


def phase_at(nodes, name):
    conversion = nodes.node(name).buckets.get(BUCKET).conversion
    return conversion.phase if conversion else None


async def wait_for_phase(nodes, name, phase):
    for _ in range(200_000):
        if phase_at(nodes, name) == phase:
            return
        await asyncio.sleep(0.00005)
    raise AssertionError(f"{name} does not reach {phase}")


async def write_keys(cluster: Cluster, name: str, count: int = 50) -> list[bytes]:
    keys = [b"key-%d" % number for number in range(count)]
    replies = await cluster.answer(cluster.submit(name, [(SET, key, b"v") for key in keys]))
    assert all(reply.ok for reply in replies)
    await cluster.wait_until(cluster.equal)
    return keys


async def begin_slowly(nodes, driver="n1", bytes_per_second=20_000, **properties):
    """Begin a conversion that takes several seconds. Return its future once all members are copying."""
    for name in nodes.running:
        nodes.node(name).rebalancing.limit(bytes_per_second)
    converting = asyncio.ensure_future(set_properties(nodes.caller(driver), **properties))
    await nodes.wait_until(lambda: all(nodes.node(name).buckets.staged_spaces() for name in nodes.running))
    await nodes.pass_s(0.1)
    return converting


def before_flush_order(nodes, name, action):
    """Run an action when a node has chosen the timestamp of a flush, and has not sent it yet."""
    flusher = nodes.node(name).bucket_changes._flusher
    order_flush = flusher._send_flush_timestamp

    async def order(*arguments):
        action()
        await order_flush(*arguments)

    flusher._send_flush_timestamp = order
