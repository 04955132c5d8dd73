"""Time passes without writes, up to the millisecond at which a key expires, and beyond the purge horizon.

Of three keys, two have the same history: one expires and one never does. The third is never written. Until
its expiry the first must reply like the second, and then like the third, at any node and through any
interface. No other reply changes, however long there is no write. Then all three are written again through
each node: the first and the third stay alike, and the second keeps its earlier data.
"""

from __future__ import annotations

import io
import random
import re
from collections.abc import Sequence
from http.client import HTTPResponse
from itertools import product
from typing import Any

import msgspec
import pytest

from sadik.api.backups import backups_of
from sadik.api.http import HttpServer
from sadik.metrics.registry import Registry
from sadik.sim.runtime.outside import SeededEntropy
from tests.api.resp_node import FakeTransport, bulk, command
from tests.node.cluster import Cluster, run

EXPIRING, PERSISTENT, ABSENT = b"key-m", b"key-f", b"key-n"
HOUR_MS = 3_600_000
LIMITS = {"horizon_ms": 6 * HOUR_MS, "clock_offset_max_ms": HOUR_MS}
"""All clocks jump together, and nodes that compare their clocks just then see a large offset."""
Words = Sequence[bytes]

HISTORIES = {
    "string": ["SET K 5", "APPEND K 5", "SETRANGE K 0 7", "GETSET K 12", "DEL K"],
    "counter": ["INCR K", "INCRBY K 5", "DECRBY K 2", "DEL K"],
    "set": ["SADD K a", "SADD K a b c", "SREM K a", "SREM K b", "DEL K"],
    "hash": ["HSET K a 1", "HSET K a 2 b 3", "HINCRBY K c 5", "HDEL K a", "DEL K"],
    "sorted set": ["ZADD K 1 a", "ZADD K 2 a 3 b", "ZINCRBY K 5 c", "ZREM K a", "DEL K"],
    "hyperloglog": ["PFADD K a", "PFADD K a b c", "DEL K"],
}
LAST = {
    "string": "SET K 34",
    "counter": "INCRBY K 3",
    "set": "SADD K d",
    "hash": "HSET K d 4",
    "sorted set": "ZADD K 4 d",
    "hyperloglog": "PFADD K d",
}
GENERIC_READS = ["TYPE K", "EXISTS K", "EXISTS K K", "TOUCH K", "OBJECT ENCODING K"]
READS = {
    "string": ["GET K", "MGET K K", "STRLEN K", "GETRANGE K 0 -1", "BITCOUNT K"],
    "counter": ["GET K", "MGET K K", "STRLEN K", "GETRANGE K 0 -1"],
    "set": [
        *("SMEMBERS K", "SCARD K", "SISMEMBER K d", "SMISMEMBER K a d", "SSCAN K 0", "SRANDMEMBER K 9"),
        *("SUNION K K", "SINTER K K", "SINTERCARD 2 K K", "SDIFF K other"),
    ],
    "hash": [
        *("HGETALL K", "HLEN K", "HGET K d", "HMGET K a d", "HEXISTS K d", "HKEYS K", "HVALS K", "HSCAN K 0"),
        *("HSTRLEN K d", "HRANDFIELD K 9"),
    ],
    "sorted set": [
        *("ZRANGE K 0 -1 WITHSCORES", "ZCARD K", "ZSCORE K d", "ZMSCORE K a d", "ZRANK K d", "ZSCAN K 0"),
        *("ZCOUNT K -inf +inf", "ZRANGEBYSCORE K 0 9", "ZLEXCOUNT K - +", "ZRANDMEMBER K 9", "ZUNION 1 K"),
    ],
    "hyperloglog": ["PFCOUNT K", "PFCOUNT K other", "STRLEN K", "GET K"],
}
PATHS = {"counter": b"counters", "set": b"sets", "hash": b"hashes", "sorted set": b"sorted-sets"}
WAYS = ("alone", "pipeline", "transaction", "script", "http", "export", "keys")


def words(text: str, key: bytes) -> list[bytes]:
    return [key if word == "K" else word.encode() for word in text.split()]


class _Received:
    def __init__(self, data: bytes) -> None:
        self._data = data

    def makefile(self, mode: str) -> io.BytesIO:
        return io.BytesIO(self._data)


class FrozenTimeClient:
    """A client of all nodes of a cluster, which freezes their clocks at ``now_ms``."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._clients = {name: cluster.connect(name) for name in cluster.names}
        self._http: dict[str, HttpServer] = {}
        for name, instance in cluster.running.items():
            assert instance.server is not None
            self._http[name] = HttpServer(
                instance.node,
                instance.node.config,
                Registry(),
                run=instance.server.run,
                values=instance.server.values,
                clock=instance.clock,
                logins=instance.server.logins,
                backups=backups_of(
                    instance.node, instance.server, instance.disk, SeededEntropy(1), instance.worker
                ),
            )
        self.now_ms = cluster.running["n1"].clock.wall_ms()

    def hold(self) -> None:
        for instance in self._cluster.running.values():
            instance.clock.offset_ms += self.now_ms - instance.clock.wall_ms()

    async def call(self, name: str, *asked: bytes) -> bytes:
        self.hold()
        return await self._clients[name].call(*asked)

    async def get(self, name: str, path: bytes) -> tuple[int, Any]:
        """The status and the document of a path, without times and contexts."""
        self.hold()
        connection = self._http[name].connect()
        transport = FakeTransport(self._cluster.loop, connection, 1)
        connection.connection_made(transport)
        head = b" HTTP/1.1\r\nHost: n\r\nAccept: application/json\r\nConnection: close\r\n\r\n"
        connection.data_received(b"GET " + path + head)
        await self._cluster.wait_until(lambda: transport.closing or transport.finished, "an answer over HTTP")
        answer = HTTPResponse(_Received(bytes(transport.received)))  # type: ignore[arg-type]
        answer.begin()
        return answer.status, answer.read()

    async def ask(self, name: str, way: str, kind: str, read: str, key: bytes) -> Any:
        """Return a reply, normalized so that the key's name and the order of elements do not matter."""
        asked = words(read, key)
        client = self._clients[name]
        if way == "alone":
            return _normalized(await self.call(name, *asked), key)
        if way == "script":
            return _normalized(
                await self.call(name, b"EVAL", b"return redis.call(unpack(ARGV))", b"1", key, *asked), key
            )
        if way in ("pipeline", "transaction"):
            self.hold()
            before = len(client.replies())
            pipeline = [asked, [b"GET", b"other"], asked]
            if way == "transaction":
                pipeline = [[b"MULTI"], *pipeline, [b"EXEC"]]
            client.send(b"".join(command(*arguments) for arguments in pipeline))
            replies = (await client.wait(before + len(pipeline)))[before:]
            return [_normalized(reply, key) for reply in replies]
        if way == "http":
            status, body = await self.get(name, b"/v1/%b/0/%b" % (PATHS.get(kind, b"kv"), key))
            document = msgspec.json.decode(body)
            for value in (document, *document.get("siblings", ())):
                for known in ("context", "expires_at_ms", "stamp_ms", "detail", "instance"):
                    value.pop(known, None)
            return status, _parts(document)
        if way == "export":
            status, body = await self.get(name, b"/v1/lines/0")
            lines = [msgspec.json.decode(line) for line in body.splitlines()]
            mine = [line for line in lines if line.get("key") == key.decode()]
            return status, [_parts({**line, "key": "", "expires_at_ms": 0}) for line in mine]
        found = await self.call(name, *self._rng.choice(([b"KEYS", b"*"], [b"SCAN", b"0", b"COUNT", b"999"])))
        return bulk(key) in found

    async def stop(self) -> None:
        for server in self._http.values():
            await server.stop(0)


def _normalized(reply: bytes, key: bytes) -> list[bytes]:
    return sorted(reply.replace(key, b"K").split(b"\r\n"))


def _parts(document: Any) -> list[bytes]:
    """The document's names and values, sorted."""
    return sorted(re.findall(rb"[^][{},]+", msgspec.json.encode(document)))


def sum_of(history: Sequence[str]) -> int:
    """What a counter holds after some commands."""
    total = 0
    for name, _, *amount in map(str.split, history):
        number = int(*amount or "1")
        total = 0 if name == "DEL" else total - number if name == "DECRBY" else total + number
    return total


async def collect(cluster: Cluster, hours: int, but: str) -> None:
    """Run garbage collection on all nodes but one. Nothing is purged until rebalancing has ended and
    anti-entropy has compared the replicas."""
    await cluster.wait_until(
        lambda: all(instance.node.rebalancing.is_over() for instance in cluster.running.values())
    )
    await cluster.repair()
    for quarter in range(1, 4 * hours + 1):
        cluster.set_clocks(quarter / 4)
        for name, instance in cluster.running.items():
            if name != but:
                instance.node.collect()


async def scenario(seed: int) -> None:
    rng = random.Random(seed)
    kind = list(HISTORIES)[seed % len(HISTORIES)]
    # The shortest time after which counter totals could be folded by mistake, and the time after which they
    # are folded.
    hours = (0, 30, 24 * 20)[min(seed // len(HISTORIES), 2)]
    async with Cluster(rng.choice((3, 5)), seed=seed, limits=LIMITS) as cluster:
        client = FrozenTimeClient(cluster, rng)
        history = [*rng.choices(HISTORIES[kind], k=rng.randint(0, 5)), LAST[kind]]
        for step in history:
            client.now_ms += rng.choice((0, 1, 50))
            for key in (EXPIRING, PERSISTENT):
                reply = await client.call(rng.choice(cluster.names), *words(step, key))
                assert not reply.startswith(b"-"), (step, reply)
        ends_ms = client.now_ms + rng.choice((5, 700, 5000, HOUR_MS // 2))
        end = rng.choice(
            (
                [b"PEXPIREAT", EXPIRING, b"%d" % ends_ms],
                [b"PEXPIRE", EXPIRING, b"%d" % (ends_ms - client.now_ms)],
            )
        )
        assert await client.call(rng.choice(cluster.names), *end) == b":1\r\n"
        await cluster.pass_s(0.05)

        async def compare(dead: bool) -> None:
            for way in WAYS:
                for read in rng.sample(READS[kind] + GENERIC_READS, 4 if way in WAYS[:4] else 1):
                    name = rng.choice(cluster.names)
                    found = [
                        await client.ask(name, way, kind, read, key) for key in (EXPIRING, PERSISTENT, ABSENT)
                    ]
                    description = (
                        f"{read} by {way} at {name}, {client.now_ms - ends_ms} ms after the end of {history}"
                    )
                    assert found[0] == found[2 if dead else 1], description
                    assert found[1] == known.setdefault((way, read), found[1]), description

        known: dict[tuple[str, str], Any] = {}
        await compare(dead=False)
        for after_ms in (-1, 0, 1, 1500):
            client.now_ms = ends_ms + after_ms
            await compare(dead=after_ms >= 0)
            left = b":%d\r\n" % (-after_ms if after_ms < 0 else -2)
            assert await client.call(rng.choice(cluster.names), b"PTTL", EXPIRING) == left
        if hours:
            await collect(cluster, hours, but=rng.choice(cluster.names))
            assert max(instance.node.store.horizon for instance in cluster.running.values()) > 0
            # The nodes measure each other's clocks again.
            await cluster.pass_s(3)
            client.now_ms = cluster.running["n1"].clock.wall_ms()
            await compare(dead=True)
        for name, key in product(cluster.names, (EXPIRING, ABSENT, PERSISTENT)):
            reply = await client.call(name, *words(LAST[kind], key))
            assert not reply.startswith(b"-"), reply
        if kind == "counter":
            assert (await client.call(name, b"GET", PERSISTENT)).split()[1] == b"%d" % (
                sum_of(history) + 3 * len(cluster.names)
            )
            known.clear()
        await compare(dead=True)
        await client.stop()


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [*range(12), 13, 15, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(16, 24))]
)
def test_replies_change_when_a_key_expires_and_at_no_other_time(seed: int) -> None:
    run(scenario(seed))
