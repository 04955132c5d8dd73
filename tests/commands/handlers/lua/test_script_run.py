"""Reruns of a script: how many it takes, what a discarded run may do, and what happens at the timeout.

The tests count runs and frames between nodes, because times would depend on the machine.
"""

from __future__ import annotations

import logging
import tracemalloc
from collections import Counter
from typing import Any

import pytest

from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.commands.handlers.lua.clients import flat, limit_time, sender
from tests.node.cluster import Cluster, run

pytest.importorskip("lupa.lua51")

COUNT = 1000
FRAMES_MAX = 100
"""A script that asks other nodes for each of ``COUNT`` records sends thousands of frames."""


async def fall_behind(cluster: Cluster, name: str, *commands: list[Any]) -> None:
    """Run commands that one node does not store."""
    resume_storing = cluster.deafen(name)
    for words in commands:
        other = next(other for other in cluster.preference(words[1].encode()) if other != name)
        assert not isinstance(await sender(cluster, other)(*words), Exception)
    await cluster.pass_s(0.01)
    resume_storing()


LOOPS = {
    "read fields": ("redis.call('hget', KEYS[1], i)", "HSET", ("HLEN", COUNT)),
    "write fields": ("redis.call('hset', KEYS[1], 'new' .. i, i)", "HSET", ("HLEN", 2 * COUNT)),
    "delete fields": ("redis.call('hdel', KEYS[1], i)", "HSET", ("HLEN", 0)),
    "read scores": ("redis.call('zscore', KEYS[1], i)", "ZADD", ("ZCARD", COUNT)),
    "pop members": ("redis.call('zpopmin', KEYS[1])[2]", "ZADD", ("ZCARD", 0)),
    "add and count": (
        "redis.call('zadd', KEYS[1], i, 'new' .. i) * redis.call('zcard', KEYS[1]) - 1000",
        "ZADD",
        ("ZCARD", 2 * COUNT),
    ),
}
"""The term that a script adds up, the command that fills its key, and the size of the key afterwards."""


@pytest.mark.parametrize("nodes", [1, 3, 5])
@pytest.mark.parametrize("loop", LOOPS)
def test_loop_over_elements_takes_few_runs(loop: str, nodes: int, counts: Counter[str]) -> None:
    term, fill, (size, left) = LOOPS[loop]

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            send = sender(cluster, cluster.preference(b"k")[-1])
            await send(fill, "k", *flat((i, i) for i in range(1, COUNT + 1)))
            await send(size, "k")
            counts.clear()
            script = f"local sum = 0 for i = 1, {COUNT} do sum = sum + {term} end return sum"
            expected = COUNT if loop in ("write fields", "delete fields") else COUNT * (COUNT + 1) // 2
            assert await send("EVAL", script, 1, "k") == expected
            # One extra run may have started with only the records of KEYS, and ended at its first command.
            assert counts["runs"] <= (2 if nodes == 1 else 3)
            assert counts["frames"] <= FRAMES_MAX
            assert await send(size, "k") == left

    run(scenario())


@pytest.mark.parametrize(("nodes", "runs"), [(1, 1), (3, 2), (5, 5)])
def test_loop_over_unnamed_keys_takes_few_runs(nodes: int, runs: int, counts: Counter[str]) -> None:
    """One of five nodes lacks many of the keys, and the script cannot add a value that is missing."""

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            send = sender(cluster, "n1")
            await send("MSET", *flat((f"k{i}", i) for i in range(1, COUNT + 1)))
            counts.clear()
            script = f"local sum = 0 for i = 1, {COUNT} do sum = sum + redis.call('get', 'k' .. i) end"
            assert await send("EVAL", f"{script} return sum", 0) == COUNT * (COUNT + 1) // 2
            assert counts["runs"] <= runs
            assert counts["frames"] <= FRAMES_MAX

    run(scenario())


@pytest.mark.parametrize(("nodes", "runs"), [(1, 1), (3, 3), (5, 3)])
def test_loop_that_writes_unnamed_keys_takes_few_runs(nodes: int, runs: int, counts: Counter[str]) -> None:
    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(tags=True))
            await cluster.pass_s(0.5)
            send = sender(cluster, "n1")
            script = f"for i = 1, {COUNT} do redis.call('incrby', '{{tag}}' .. i, i) end return 1"
            counts.clear()
            assert await send("EVAL", script, 0) == 1
            assert counts["runs"] <= runs
            assert counts["frames"] <= FRAMES_MAX
            found = await send("MGET", *(f"{{tag}}{i}" for i in range(1, COUNT + 1)))
            assert found == [b"%d" % i for i in range(1, COUNT + 1)]

    run(scenario())


@pytest.mark.parametrize(("nodes", "runs"), [(1, 2), (3, 2), (5, 6)])
def test_loop_over_unnamed_collections_takes_few_runs(nodes: int, runs: int, counts: Counter[str]) -> None:
    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            send = sender(cluster, "n1")
            for i in range(1, 101):
                await send("SADD", f"s{i}", "a", "b")
            script = "local n = 0 for i = 1, 100 do n = n + redis.call('scard', 's' .. i) end return n"
            assert await send("EVAL", script, 0) == 200
            assert counts["runs"] <= runs

    run(scenario())


@pytest.mark.parametrize(("nodes", "length"), [(1, COUNT), (3, COUNT), (5, 50)])
def test_chain_of_keys_takes_a_run_for_each_key_of_other_nodes(
    nodes: int, length: int, counts: Counter[str]
) -> None:
    """Each key names the next one, so a node cannot see past a key that it does not hold."""

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            send = sender(cluster, "n1")
            await send("MSET", *flat((f"k{i}", f"k{i + 1}") for i in range(length)))
            foreign = sum("n1" not in cluster.preference(b"k%d" % i)[:3] for i in range(length))
            script = """
                local key, after = nil, 'k0'
                while after do key, after = after, redis.call('get', after) end
                return key"""
            assert await send("EVAL", script, 0) == b"k%d" % length
            assert counts["runs"] <= foreign + min(nodes, 2)

    run(scenario())


def test_script_on_a_stale_coordinator_sees_the_data_of_the_other_replicas(counts: Counter[str]) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first = cluster.preference(b"k")[0]
            send = sender(cluster, first)
            await send("HSET", "k", *flat((i, 0) for i in range(1, 11)))
            await fall_behind(cluster, first, ["HSET", "k", *flat((i, i) for i in range(1, COUNT + 1))])
            script = f"""
                local sum = 0
                for i = 1, {COUNT} do sum = sum + redis.call('hget', KEYS[1], i) end
                redis.call('hset', KEYS[1], 'sum', sum)
                return sum"""
            assert await send("EVAL", script, 1, "k") == COUNT * (COUNT + 1) // 2
            assert 3 <= counts["runs"] <= 5
            assert await send("HGET", "k", "sum") == b"%d" % (COUNT * (COUNT + 1) // 2)

    run(scenario())


@pytest.mark.parametrize(
    "stale_branch",
    [
        "error('stale')",
        "while true do end",
        "local s = 'x' while true do s = s .. s end",
        "redis.call('set', KEYS[1], 'stale') redis.call('publish', 'c', 'stale') return 'stale'",
        "redis.call('sadd', 's', 'stale') redis.call('srem', 's', 'a') return redis.call('scard', 's')",
        "redis.call('scard', 's') redis.call('srem', 's', 'a') redis.call('scard', 's')"
        " redis.call('del', 's') redis.call('sadd', 's', 'a') return redis.call('scard', 's')",
        "redis.log(redis.LOG_WARNING, 'stale') return 'stale'",
    ],
)
def test_discarded_run_on_stale_data_has_no_side_effects(
    stale_branch: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            limit_time(cluster, 100)
            first = cluster.preference(b"k")[0]
            send, listener = sender(cluster, first), cluster.connect(first)
            await listener.call(b"SUBSCRIBE", b"c")
            await send("SET", "flag", "old")
            await send("SADD", "s", "a")
            assert await send("SMEMBERS", "s") == [b"a"]
            await fall_behind(cluster, first, ["SET", "flag", "new"])
            assert cluster.values(first, b"flag") == [b"old"]
            script = f"if redis.call('get', 'flag') == 'old' then {stale_branch} end return 'fresh'"
            assert await send("EVAL", script, 1, "k") == b"fresh"
            assert (await send("GET", "k"), await send("SMEMBERS", "s")) == (None, [b"a"])
            assert len(listener.replies()) == 1

    with caplog.at_level(logging.WARNING, "sadik.lua"):
        run(scenario())
    assert "stale" not in caplog.text


def test_stale_data_does_not_decide_where_a_script_runs() -> None:
    """The stale value names a key of other nodes, and the fresh value names a key of this node."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            pointer, own = cluster.keys_of(["n1"], 2)
            foreign = next(key for i in range(99) if "n1" not in cluster.preference(key := b"f%d" % i)[:3])
            send = sender(cluster, "n1")
            script = "return redis.call('append', redis.call('get', ARGV[1]), 'x')"
            for length, keys in enumerate(([], [own]), 1):
                await send("SET", pointer, foreign)
                await fall_behind(cluster, "n1", ["SET", pointer.decode(), own])
                assert await send("EVAL", script, len(keys), *keys, pointer) == length
            assert await send("GET", foreign) is None
            await send("SET", pointer, foreign)
            assert str(await send("EVAL", script, 1, own, pointer)).startswith("CROSSSLOT")

    run(scenario())


def test_key_that_only_a_discarded_run_reads_may_be_unavailable() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            (pointer,) = cluster.keys_of(["n1"])
            down = [name for name in cluster.names if name not in cluster.preference(pointer)[:3]]
            lost = next(key for i in range(99) if set(down) < set(cluster.preference(key := b"f%d" % i)[:3]))
            send = sender(cluster, "n1")
            await send("SET", pointer, lost)
            await fall_behind(cluster, "n1", ["SET", pointer.decode(), pointer])
            for name in down:
                cluster.cut(name)
            await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(pr=2))
            await cluster.pass_s(1)
            assert await send("EVAL", "return redis.call('get', redis.call('get', ARGV[1]))", 0, pointer) == (
                pointer
            )
            refusal = await send("EVAL", "return redis.call('get', ARGV[1])", 0, lost)
            assert str(refusal) == str(await send("GET", lost))
            assert isinstance(refusal, Exception)
            await cluster.heal()

    run(scenario())


@pytest.mark.parametrize("nodes", [1, 3])
def test_script_reads_no_more_bytes_than_a_request_may(nodes: int) -> None:
    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            send = sender(cluster, "n1")
            await send("MSET", *flat((f"k{i}", "x" * 1000) for i in range(100)))
            cluster.node("n1").store.read_bytes_max = 50_000
            script = "for i = 0, ARGV[1] - 1 do redis.pcall('strlen', 'k' .. i) end return 1"
            assert await send("EVAL", script, 0, 40) == 1
            assert "hold more than 50000 bytes" in str(await send("EVAL", script, 0, 100))

    run(scenario())


def test_script_keeps_few_earlier_states_of_a_value_that_it_changes_often() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            send = sender(cluster, "n1")
            await send("SET", "k", "x" * 500_000)
            script = "for i = 1, 600 do redis.call('setrange', 'k', i, 'y') end "
            script += "return redis.call(ARGV[1], 'k')"
            tracemalloc.start()
            try:
                assert "Unknown Redis command" in str(await send("EVAL", script, 0, "nonsense"))
                assert await send("GETRANGE", "k", 0, 2) == b"xxx"
                assert await send("EVAL", script, 0, "strlen") == 500_000
                assert tracemalloc.get_traced_memory()[1] < 64 << 20
            finally:
                tracemalloc.stop()
            assert await send("GETRANGE", "k", 599, 601) == b"yyx"

    run(scenario())


def test_consumers_of_one_queue_take_each_member_once(counts: Counter[str]) -> None:
    """The rerun of each script finds a different first member than its first run, without needing another
    run."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await sender(cluster, "n1")("ZADD", "q", *flat((i, i) for i in range(100)))
            script = b"""
                local first = redis.call('zrange', KEYS[1], 0, 0)[1]
                redis.call('zrem', KEYS[1], first)
                return first"""
            clients = [cluster.connect(cluster.names[number % 3]) for number in range(30)]
            for client in clients:
                client.send(command(b"EVAL", script, b"1", b"q"))
            taken = [int(decode((await client.wait(1))[0])) for client in clients]
            assert sorted(taken) == list(range(30))
            assert counts["runs"] <= 3 * 30

    run(scenario())


def test_script_reads_keys_that_are_named_by_random_members(counts: Counter[str]) -> None:
    """A discarded run changes the internal order of a set's members, and so the next run's random choice."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            send = sender(cluster, "n1")
            await send("SADD", "s", *range(COUNT))
            await send("MSET", *flat((f"job{i}", i) for i in range(COUNT)))
            await sender(cluster, cluster.preference(b"s")[0])("SCARD", "s")
            script = """
                local jobs = {}
                for i = 1, 20 do jobs[i] = redis.call('get', 'job' .. redis.call('spop', KEYS[1])) end
                return {redis.call('scard', KEYS[1]), jobs}"""
            left, jobs = await send("EVAL", script, 1, "s")
            assert (left, await send("SMISMEMBER", "s", *jobs)) == (COUNT - 20, [0] * 20)
            assert counts["runs"] <= 5

    run(scenario())


@pytest.mark.parametrize("nodes", [1, 3])
def test_endless_loop_over_new_keys_says_that_nothing_was_done(nodes: int) -> None:
    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            limit_time(cluster, 10)
            send = sender(cluster, "n1")
            reply = await send("EVAL", "for i = 1, 1e9 do redis.call('set', 'k' .. i, i) end", 0)
            assert "ms (--resp-script-max-ms), and was stopped; nothing was done" in str(reply)
            assert await send("DBSIZE") == 0

    run(scenario())


def test_long_command_is_stopped() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            limit_time(cluster, 1)
            send = sender(cluster, "n1")
            await send("SADD", "s", *range(10_000))
            reply = await send("EVAL", "return redis.pcall('sunionstore', 'copy', 's')", 0)
            assert "ms (--resp-script-max-ms), and was stopped; nothing was done" in str(reply)
            assert await send("EXISTS", "copy") == 0

    run(scenario())


def test_script_that_waits_too_long_for_its_data_says_that_nothing_was_done() -> None:
    async def scenario() -> None:
        async with Cluster(5, limits={"request_timeout_ms": 200}) as cluster:
            send = sender(cluster, cluster.preference(b"k")[0])
            cluster.delay = lambda: 0.01
            script = "redis.call('set', KEYS[1], 1) for i = 1, 99 do redis.call('keys', i) end return 1"
            assert str(await send("EVAL", script, 1, "k")).endswith("; nothing was done")
            cluster.delay = None
            assert await send("GET", "k") is None

    run(scenario())


def test_script_logs_each_line_once(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            send = sender(cluster, cluster.preference(b"k")[0])
            await send("SET", "k", "value")
            await send("EVAL", "redis.log(redis.LOG_WARNING, 'alone')", 0)
            script = "redis.log(3, 'first') redis.log(3, redis.call('get', 'k'))"
            await send("EVAL", script, 1, "k")

    with caplog.at_level(logging.WARNING, "sadik.lua"):
        run(scenario())
    lines = [record.getMessage() for record in caplog.records if record.name == "sadik.lua"]
    assert lines == ["script: alone", "script: first", "script: value"]


@pytest.mark.parametrize("count", [1, 14, 15, 200])
def test_arguments_of_all_types_reach_a_command_whatever_their_number(count: int) -> None:
    """Lua passes a few arguments unchanged, but converts those of a longer command itself."""
    script = b"""
        local words = {}
        for at = 1, ARGV[1] do words[at] = ({ 7, -2 ^ 53, 2 ^ 60, 1.5, 'text' })[at % 5 + 1] end
        redis.call('RPUSH', KEYS[1], unpack(words))
        words[#words] = {}
        return { redis.pcall('RPUSH', KEYS[1], unpack(words)).err, redis.call('LPOP', KEYS[1], ARGV[1]) }"""
    texts = [b"7", b"-9007199254740992", b"1152921504606846976", b"1.5", b"text"]

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            refusal, popped = await sender(cluster, "n1")(b"EVAL", script, b"1", b"q", b"%d" % count)
            assert refusal == b"ERR Lua redis lib command arguments must be strings or integers"
            assert popped == [texts[index % 5] for index in range(1, count + 1)]

    run(scenario())


def test_declared_keys_of_several_partitions_are_refused_even_if_unused() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            keys = *cluster.keys_of(["n1"]), *cluster.keys_of(["n2"])
            assert (await cluster.connect("n1").call(b"EVAL", b"return 1", b"2", *keys)).startswith(
                b"-CROSSSLOT"
            )

    run(scenario())


def test_a_script_gets_no_random_key_of_an_empty_bucket() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            assert await sender(cluster, "n1")("EVAL", "return {redis.call('randomkey'), 1}", 0) == [None, 1]

    run(scenario())
