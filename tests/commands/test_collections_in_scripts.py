"""Scripts on whole collections: a script sees its own changes, and other clients see them only after it
ends."""

from __future__ import annotations

import itertools
import random
import sys
from collections import Counter

import pytest

from sadik.commands.handlers.datatypes import sorted_set_ranges
from sadik.config import RespConfig
from tests.api.resp_harness import decode
from tests.api.resp_node import World, command
from tests.commands.handlers.lua.clients import Send, flat, limit_time, on_node, sender
from tests.node.cluster import Cluster, run

pytest.importorskip("lupa.lua51")

NOW = 1_000_000
LIMITER = """
    local now = tonumber(ARGV[1])
    local removed = redis.call('zremrangebyscore', KEYS[1], 0, now - 1000)
    if redis.call('zcard', KEYS[1]) >= tonumber(ARGV[2]) then return {0, removed} end
    redis.call('zadd', KEYS[1], now, now)
    redis.call('pexpire', KEYS[1], 600000)
    return {1, removed}"""
REMOVE = "redis.call('zremrangebyscore', KEYS[1], 0, 500000)"


def test_script_sees_a_collection_with_its_own_changes() -> None:
    async def scenario(send: Send, world: World) -> None:
        await send("SADD", "s", "a", "b", "c")
        script = """
            redis.call('sadd', KEYS[1], 'd')
            redis.call('srem', KEYS[1], 'a')
            local members = redis.call('smembers', KEYS[1])
            table.sort(members)
            return members"""
        assert await send("EVAL", script, 1, "s") == [b"b", b"c", b"d"]
        assert sorted(await send("SMEMBERS", "s")) == [b"b", b"c", b"d"]
        script = """
            redis.call('del', KEYS[1])
            redis.call('sadd', KEYS[1], 'new')
            return redis.call('smembers', KEYS[1])"""
        assert await send("EVAL", script, 1, "s") == [b"new"]
        assert await send("SMEMBERS", "s") == [b"new"]

    on_node(scenario)


def test_failed_script_leaves_a_collection_unchanged() -> None:
    """The script has read the collection with its own changes applied before it fails."""

    async def scenario(send: Send, world: World) -> None:
        await send("HSET", "h", "a", 1, "b", 2)
        change = "redis.call('hset', KEYS[1], 'a', 5, 'c', 6) redis.call('hdel', KEYS[1], 'b')"
        script = f"{change} error(table.concat(redis.call('hvals', KEYS[1]), '+'))"
        assert "5+6" in str(await send("EVAL", script, 1, "h")) or "6+5" in str(
            await send("EVAL", script, 1, "h")
        )
        found = await send("HGETALL", "h")
        assert dict(zip(found[::2], found[1::2], strict=True)) == {b"a": b"1", b"b": b"2"}
        assert await send("HLEN", "h") == 2

    on_node(scenario)


def test_spop_in_a_script_removes_the_members_that_it_returns() -> None:
    """The script is rerun until it has all the records that it needs, and SPOP draws the same members each
    time."""

    async def scenario(send: Send, world: World) -> None:
        await send("SADD", "s", *range(20))
        script = """
            local taken = redis.call('spop', KEYS[1], 5)
            return {#taken, redis.call('scard', KEYS[1]), redis.call('sismember', KEYS[1], taken[1])}"""
        for remaining in (15, 10, 5, 0):
            assert await send("EVAL", script, 1, "s") == [5, remaining, 0]
        assert await send("EXISTS", "s") == 0

    on_node(scenario)


def test_limit_holds_for_concurrent_clients() -> None:
    """This includes the first clients, for which the collection does not exist yet."""

    async def scenario(send: Send, world: World) -> None:
        script = b"""
            if redis.call('scard', KEYS[1]) < 5 then return redis.call('sadd', KEYS[1], ARGV[1]) end
            return 0"""
        for _ in range(3):
            clients = [world.connect() for _ in range(20)]
            for number, client in enumerate(clients):
                client.send(command(b"EVAL", script, b"1", b"s", b"%d" % number))
            replies = [(await client.wait(1))[0] for client in clients]
            assert replies.count(b":1\r\n") == 5
            assert await send("SCARD", "s") == 5
            await send("DEL", "s")

    on_node(scenario)


def test_sliding_window_log_rate_limiter() -> None:

    async def scenario(send: Send, world: World) -> None:
        script = """
            local now = tonumber(ARGV[1])
            redis.call('zremrangebyscore', KEYS[1], 0, now - 100)
            if redis.call('zcard', KEYS[1]) >= 3 then return 0 end
            redis.call('zadd', KEYS[1], now, now)
            redis.call('pexpire', KEYS[1], 1000)
            return 1"""
        allowed = [await send("EVAL", script, 1, "z", now) for now in (1, 2, 3, 4, 102, 103, 104, 500)]
        assert allowed == [1, 1, 1, 0, 1, 1, 1, 1]
        assert await send("ZRANGE", "z", 0, -1) == [b"500"]

    on_node(scenario)


def test_script_renames_and_copies_a_collection() -> None:
    async def scenario(send: Send, world: World) -> None:
        await send("HSET", "h", "a", 1, "b", 2)
        script = """
            redis.call('rename', KEYS[1], KEYS[2])
            redis.call('hset', KEYS[2], 'c', 3)
            local length, value = redis.call('hlen', KEYS[2]), redis.call('hget', KEYS[2], 'a')
            return {redis.call('exists', KEYS[1]), length, value}"""
        assert await send("EVAL", script, 2, "h", "new") == [0, 3, b"1"]
        assert sorted(await send("HKEYS", "new")) == [b"a", b"b", b"c"]
        assert await send("EXISTS", "h") == 0

    on_node(scenario)


def random_command(draw: random.Random) -> list[str]:
    """A command on a sorted set or a hash, whose reply does not depend on time or chance."""
    key, other = draw.sample(("k", "l"), 2)
    low, high = sorted((draw.randrange(8), draw.randrange(8)))
    often = (
        f"zadd {key} {low} m{low} {high} m{high} {low + high} m{low + high}",
        f"zincrby {key} 1 m{low}",
        f"zrem {key} m{low} m{high}",
        f"zrange {key} 0 -1 withscores",
        f"zscore {key} m{low}",
        f"zpopmin {key} {low % 3}",
        f"zremrangebyscore {key} {low - 2} {high + 2}",
        f"exists {key}",
        f"expire {key} 1000 nx",
    )
    seldom = (
        f"del {key}",
        f"hset {key} f{low} 1",
        f"hdel {key} f{low} f{high}",
        f"hlen {key}",
        f"persist {key}",
        f"zunionstore {key} 2 {key} {other}",
        f"zrangestore {key} {other} 1 -1",
        f"copy {key} {other} replace",
    )
    return draw.choice(often * 3 + seldom).split()


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("seed", range(3))
def test_long_script_replies_as_its_commands_do_when_sent_separately(
    nodes: int, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One bucket gets commands, and another one gets the same commands in scripts. Some scripts fail."""
    monkeypatch.setattr(sorted_set_ranges, "PART_ELEMENTS", 2)
    draw = random.Random(seed)

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            direct, scripted = sender(cluster, "n1"), sender(cluster, "n1")
            await scripted("SELECT", 1)
            for _ in range(25):
                commands = [random_command(draw) for _ in range(draw.randrange(1, 30))]
                calls = ", ".join(f"redis.pcall({str(words)[1:-1]})" for words in commands)
                if draw.randrange(4) == 0:
                    assert "ERR" in str(await scripted("EVAL", f"error(#{{{calls}}})", 0))
                    continue
                found = await scripted("EVAL", f"return {{{calls}}}", *draw.choice(([0], [1, "k"])))
                expected = [await direct(*words) for words in commands]
                assert list(map(str, found)) == list(map(str, expected)), commands

    run(scenario())


def test_failed_command_in_a_script_restores_the_collection() -> None:
    """The command has emptied its destination before one of its records turns out to be too large."""

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            send = sender(cluster, "n1")
            await send("SADD", "s", "a", "b")
            await send("HSET", "source", "c", 1, "large", bytes(300_000))
            cluster.node("n1").replication_of(b"0").set_bytes_max = 1 << 18
            script = """
                redis.call('sadd', 's', 'd')
                redis.call('srem', 's', 'a')
                local before = redis.call('scard', 's')
                local refusal = redis.pcall('copy', 'source', 's', 'replace').err
                local members = redis.call('smembers', 's')
                table.sort(members)
                return {before, refusal, members}"""
            before, refusal, members = await send("EVAL", script, 0)
            assert (before, b"more than 262144 bytes" in refusal, members) == (2, True, [b"b", b"d"])
            assert sorted(await send("SMEMBERS", "s")) == [b"b", b"d"]

    run(scenario())


@pytest.mark.parametrize(
    "body",
    [
        "redis.call('zrem', KEYS[1], i)",
        "redis.call('zpopmin', KEYS[1])",
        "redis.call('zadd', KEYS[1], i, -i) redis.call('zcard', KEYS[1])",
        "redis.call('zadd', KEYS[1], i, -i) redis.call('zrem', KEYS[1], 1 - i)",
    ],
)
def test_cost_per_command_does_not_grow_with_script_length(body: str) -> None:
    """The cost is counted in Python function calls. The key has a TTL, so each removal checks for remaining
    members."""

    async def scenario(count: int) -> int:
        async with Cluster(1) as cluster:
            send = sender(cluster, "n1")
            await send("ZADD", "z", *flat((i, i) for i in range(1, count + 2)))
            await send("EXPIRE", "z", 100)
            await send("ZCARD", "z")
            await send("EVAL", "return 1", 0)
            calls = itertools.count()
            sys.setprofile(lambda *_: next(calls))
            try:
                assert await send("EVAL", f"for i = 1, {count} do {body} end return 1", 1, "z") == 1
            finally:
                sys.setprofile(None)
            return next(calls)

    assert run(scenario(400)) < 4.4 * run(scenario(100))


def test_no_key_expires_in_the_middle_of_a_script(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(send: Send, world: World) -> None:
        await send("SET", "a", 1, "PX", 100)
        await send("SET", "b", 2, "PX", 100)

        def pass_time(*_: object) -> bytes:
            world.clock.now_ms += 1000
            return b"12345678"

        # A script's first random number takes its seed from here.
        monkeypatch.setattr(world.node.entropy, "random_bytes", pass_time)
        script = "local a = redis.call('get', 'a') math.random() return {a, redis.call('get', 'b')}"
        assert await send("EVAL", script, 0) == [b"1", b"2"]
        assert await send("GET", "b") is None

    on_node(scenario)


# Large ranges, as rate limiters remove them.


async def fill(send: Send, old_members: int, *, mixed: bool) -> None:
    """Fill a sorted set with members older than the limiter's window. ``mixed`` first writes a current
    member."""
    if mixed:
        await send("ZADD", "z", NOW, "present")
    for first in range(0, old_members, 5000):
        await send("ZADD", "z", *flat((i, f"m{i}") for i in range(first, min(old_members, first + 5000))))


@pytest.mark.parametrize("nodes", [1, 3, 5])
@pytest.mark.parametrize("mixed", [False, True])
def test_limiter_recovers_from_a_large_backlog(nodes: int, mixed: bool, counts: Counter[str]) -> None:
    async def scenario() -> None:
        async with Cluster(nodes, limits={"clock_offset_max_ms": 200}) as cluster:
            send = sender(cluster, "n1")
            await fill(send, 3000, mixed=mixed)
            await cluster.pass_s(2)
            assert await send("EVAL", LIMITER, 1, "z", NOW, 5) == [1, 3000]
            assert counts["runs"] <= 5
            assert await send("ZCARD", "z") == 1 + mixed
            assert await send("EVAL", LIMITER, 1, "z", NOW + 1, 5) == [1, 0]

    run(scenario())


@pytest.mark.deep
@pytest.mark.parametrize("mixed", [False, True])
def test_limiter_removes_a_hundred_thousand_members(mixed: bool, counts: Counter[str]) -> None:
    """The script runs under the default time limit."""

    async def scenario() -> None:
        async with Cluster(1, engine="log") as cluster:
            limit_time(cluster, RespConfig().script_max_ms)
            send = sender(cluster, "n1")
            await fill(send, 100_000, mixed=mixed)
            assert await send("EVAL", LIMITER, 1, "z", NOW, 5) == [1, 100_000]
            assert counts["runs"] <= 5
            assert await send("ZCARD", "z") == 1 + mixed

    run(scenario())


def test_limit_holds_for_concurrent_clients_with_a_large_backlog() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(sender(cluster, "n1"), 3000, mixed=True)
            clients = [cluster.connect(cluster.names[number % 3]) for number in range(20)]
            for number, client in enumerate(clients):
                client.send(command(b"EVAL", LIMITER.encode(), b"1", b"z", b"%d" % (NOW + number), b"5"))
            replies = [decode((await client.wait(1))[0]) for client in clients]
            assert [sum(column) for column in zip(*replies, strict=True)] == [4, 3000]

    run(scenario())


@pytest.mark.parametrize("mixed", [False, True])
def test_failed_script_removes_nothing(mixed: bool) -> None:
    async def scenario() -> None:
        async with Cluster(1, limits={"clock_offset_max_ms": 200}) as cluster:
            send = sender(cluster, "n1")
            await fill(send, 3000, mixed=mixed)
            await cluster.pass_s(2)
            reply = await send("EVAL", f"{REMOVE} redis.call('set', 'k', 1) error('no')", 1, "z")
            assert isinstance(reply, Exception)
            assert "removed" not in str(reply)
            assert (await send("ZCARD", "z"), await send("GET", "k")) == (3000 + mixed, None)

    run(scenario())


@pytest.mark.parametrize(
    "script",
    [
        f"local jobs = redis.call('zrangebyscore', KEYS[1], 0, 500000) {REMOVE} return #jobs",
        "return redis.call('zremrangebyrank', KEYS[1], 0, 1499)",
    ],
)
def test_range_removal_runs_once_and_in_script_order(script: str) -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            send = sender(cluster, "n1")
            await fill(send, 3000, mixed=True)
            removed = await send("EVAL", script, 1, "z")
            assert removed == (1500 if "rank" in script else 3000)
            assert await send("ZCARD", "z") == 3001 - removed

    run(scenario())
