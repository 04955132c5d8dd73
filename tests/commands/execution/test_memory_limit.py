"""A node whose memory is full refuses commands that add data, and runs all others."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.http.socketless import ask
from tests.commands.nodes import BUCKETS, WAYS, Error, Nodes, Status, serving
from tests.node.cluster import run

HALF_FULL, FULL, OVERFULL = 50, 101, 120
OK = Status("OK")
ADDING = ["SET s v", "INCR c", "HSET h f 1 g 2", "RPUSH l a b c d", "SADD t a b c", "ZADD z 1 a 2 b"]
ADDING += ["XADD x 1-1 f v", "XADD x 1-2 f v", "APPEND a v", "SETNX n v"]
REMOVING = {
    "GET s": "v",
    "EXPIRE s 100": 1,
    "DEL s": 1,
    "EXPIRE c 100": 1,
    "DEL c": 1,
    "HDEL h f": 1,
    "HGETALL h": ["g", "2"],
    "EXPIRE h 100": 1,
    "DEL h": 1,
    "LPOP l": "a",
    "LTRIM l 0 1": OK,
    "LREM l 0 b": 1,
    "RPOP l": "c",
    "SREM t a b": 2,
    "SPOP t": "c",
    "ZPOPMIN z": ["a", "1"],
    "XDEL x 1-1": 1,
    "XTRIM x MAXLEN 0": 1,
    "GETDEL a": "v",
}


async def set_memory_usage(nodes: Nodes, used_mib: int, *names: str) -> None:
    """Set the memory usage of some nodes, or all, out of 100 MiB, and wait until the others know it."""
    for name in names or nodes.names:
        nodes.node(name).store.memory.note(used_mib << 20, 100 << 20)
    await nodes.pass_s(8)


def is_refused(reply: Any) -> bool:
    return "OOM the memory is full" in repr(reply) and "may have been applied" not in repr(reply)


@pytest.mark.sampled
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize(("count", "used_mib"), [(1, FULL), (4, FULL), (3, OVERFULL)])
def test_only_commands_that_add_are_refused(bucket: str, count: int, used_mib: int) -> None:
    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            client = nodes.caller("n1")

            async def send(way: str, line: str, suffix: str = "") -> Any:
                name, key, *rest = line.split()
                key += way + suffix
                return (await client.run(way, [[name, key, *rest]], [key]))[0]

            for way in WAYS:
                for line in ADDING:
                    assert not isinstance(await send(way, line), Error)
            await set_memory_usage(nodes, used_mib)
            for way in WAYS:
                for line in ADDING:
                    assert is_refused(await send(way, line, "new")), (way, line)
                    assert await send(way, f"EXISTS {line.split()[1]}", "new") == 0
                assert {line: await send(way, line) for line in REMOVING} == REMOVING, way
            assert await client("FLUSHDB") == OK
            await set_memory_usage(nodes, HALF_FULL)
            assert await client("SET", "k", "v") == OK

    run(scenario())


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("count", [1, 3])
def test_removals_succeed_between_refused_writes(bucket: str, count: int) -> None:
    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            client = nodes.caller("n1")
            await client.pipeline([["RPUSH", "q", "a", "b"], ["SET", "k", "v"], ["HSET", "h", "f", "v"]])
            await set_memory_usage(nodes, FULL)
            lines = ["RPUSH q c", "LPOP q", "SET k w", "GET k", "SET j w", "DEL k", "HSET h g v", "HDEL h f"]
            replies = await client.pipeline([line.split() for line in lines])
            assert all(map(is_refused, replies[::2])), replies
            assert replies[1::2] == ["a", "v", 1, 1]
            # A transaction is refused as a whole.
            assert is_refused(await client.run("multi", [["LPOP", "q"], ["RPUSH", "q", "c"]]))
            assert await client("BLPOP", "q", 1) == ["q", "b"]
            response = await ask(nodes, "n1", "PUT", "/v1/kv/0/k", None, b"v")
            assert (response.status, response.json()["code"]) == (507, "OOM")
            response = await ask(nodes, "n1", "GET", "/ready")
            assert response.status == 200
            assert "memory" in response.json()["trouble"]

    run(scenario())


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("used_mib", [FULL, OVERFULL])
def test_other_replicas_serve_for_a_full_one(bucket: str, used_mib: int) -> None:
    async def scenario() -> None:
        async with serving(3, bucket) as nodes:
            await nodes.caller("n1")("RPUSH", "q0", "old")
            await set_memory_usage(nodes, used_mib, "n1")
            small, large = nodes.node("n1").engine, nodes.node("n2").engine
            before = small.statistics().keys
            for number in range(9):
                client, queue = nodes.caller(f"n{number % 3 + 1}"), f"q{number}"
                assert await client("SET", number, "v") == OK
                assert await client("GET", number) == "v"
                assert await client("LPUSH", queue, "a", "b") in (2, 3)
                assert await client("LRANGE", queue, 0, 1) == ["b", "a"]
                assert await client("LPOP", queue) == "b"
            await nodes.pass_s(1)
            # An overfull node takes only the tombstones of the pops.
            assert small.statistics().keys == (
                before + 9 * (bucket == "plain") if used_mib == OVERFULL else large.statistics().keys
            )
            response = await ask(nodes, "n1", "GET", "/ready")
            assert response.status == 503
            assert "memory" in response.json()["detail"]
            await set_memory_usage(nodes, HALF_FULL)
            await nodes.wait_until(lambda: small.statistics().keys == large.statistics().keys, within_s=100)

    run(scenario())


def test_leader_refuses_writes_if_its_followers_are_full() -> None:
    async def scenario() -> None:
        async with serving(3, "exact") as nodes:
            client = nodes.caller("n1")
            assert await client("SET", "k", "v") == OK
            await set_memory_usage(nodes, OVERFULL, "n2", "n3")
            assert is_refused(await client("SET", "k", "longer"))
            assert await client("DEL", "k") == 1
            assert is_refused(await client("RPUSH", "k", "v"))
            await set_memory_usage(nodes, HALF_FULL, "n2")
            assert await client("RPUSH", "k", "v") == 1

    run(scenario())


def test_a_missed_quorum_names_the_memory_of_the_replicas() -> None:
    async def scenario() -> None:
        async with serving(3, BUCKETS[0]) as nodes:
            await set_memory_usage(nodes, OVERFULL, "n2", "n3")
            reply = await nodes.caller("n1")("SET", "k", "v")
            assert "its memory is full); may have been applied" in reply.text

    run(scenario())
