"""An update that finds nothing to change must not rely on a write that only one replica has."""

from __future__ import annotations

import asyncio

import pytest

from sadik.sim.runtime.files import UNLIMITED
from tests.commands.nodes import OK, Error
from tests.slow_links.sites import at_distance

pytestmark = pytest.mark.deep

UPDATES = [
    ("SET k v", "DEL k", "GET k", None),
    ("SET k v", "GETDEL k", "GET k", None),
    ("SET k v EX 100", "PERSIST k", "TTL k", -1),
    ("INCR k", "DEL k", "GET k", None),
    ("SADD k a b", "DEL k", "SCARD k", 0),
    ("SADD k a b", "SREM k a", "SMEMBERS k", ["b"]),
    ("SADD k a", "SADD k b", "SMEMBERS k", ["a", "b"]),
    ("HSET k a 1 b 2", "HDEL k a", "HKEYS k", ["b"]),
    ("HSET k a 1 b 2", "HGETDEL k FIELDS 1 a", "HKEYS k", ["b"]),
    ("ZADD k 1 a 2 b", "ZREM k a", "ZRANGE k 0 -1", ["b"]),
    ("ZADD k 1 a 2 b", "ZREMRANGEBYSCORE k 1 1", "ZRANGE k 0 -1", ["b"]),
    ("RPUSH k a b", "LREM k 0 a", "LRANGE k 0 -1", ["b"]),
    ("RPUSH k a", "LREM k 0 a", "LLEN k", 0),
    ("ZADD k 1 a", "ZREMRANGEBYSCORE k 1 1", "ZCARD k", 0),
    ("SADD k a", "SREM k a", "SCARD k", 0),
]


def roles(sites):
    """The coordinator of ``k``, and then the other nodes."""
    coordinator = sites.cluster.nodes["n1"].node.routing.route(b"0", b"k") or "n1"
    return coordinator, *(name for name in sites.names if name != coordinator)


@pytest.mark.parametrize("delay_s", [0, 0.0005, 0.0025, 3])
@pytest.mark.parametrize(("write", "update", "read", "result"), UPDATES)
def test_a_repeated_update_is_acknowledged_only_if_every_read_sees_it(write, update, read, result, delay_s):
    """One replica answers reads but stores nothing, and the coordinator cannot reach the other."""

    async def scenario(sites):
        coordinator, full, distant = roles(sites)
        first, second, reader = [await sites.connect(name) for name in (coordinator, coordinator, distant)]
        await first(*write.split())
        await sites.rest()
        await first(*read.split())
        await sites.rest()
        sites.cluster.nodes[full].disk.capacity_bytes = 0
        sites.cut([coordinator], [distant])
        first.send(update.split())
        if delay_s:
            await asyncio.sleep(delay_s)
        reply = await second(*update.split())
        assert isinstance(reply, Error) or await reader(*read.split()) == result
        assert isinstance(await first.take(), Error)

    at_distance(2, scenario)


@pytest.mark.parametrize(
    ("update", "later", "reply", "read", "result"),
    [
        ("SREM k a", "SET k v", OK, "GET k", "v"),
        ("SREM k a", "INCR k", 1, "GET k", "1"),
        ("HDEL k a", "SADD k a", 1, "SMEMBERS k", ["a"]),
        ("DEL k", "SET k v", OK, "GET k", "v"),
        ("DEL k", "SADD k a", 1, "SMEMBERS k", ["a"]),
    ],
)
def test_a_write_back_keeps_the_order_of_a_pipeline(update, later, reply, read, result):
    async def scenario(sites):
        coordinator, full, distant = roles(sites)
        client, disk = await sites.connect(coordinator), sites.cluster.nodes[full].disk
        await client("SET", "k", "old")
        await sites.rest()
        disk.capacity_bytes = 0
        assert await client("DEL", "k") == 1
        await sites.rest()
        sites.cut([coordinator], [distant])
        disk.capacity_bytes = UNLIMITED
        client.send(update.split())
        client.send(later.split())
        assert [await client.take(), await client.take(), await client(*read.split())] == [0, reply, result]

    at_distance(2, scenario)
