"""A failed update that only the old coordinator stored never replaces a later coordinator's update."""

from __future__ import annotations

import asyncio

import pytest

from sadik.kernels import typed
from sadik.node.data import amounts
from tests.commands.nodes import OK, Nodes, done, serving, slow_link
from tests.node.cluster import run

pytestmark = pytest.mark.usefixtures("spread_owners")

SCRIPTS = {
    "GET+SET": "redis.call('get', KEYS[1]) return redis.call('set', KEYS[1], ARGV[1])",
    "GET+DEL": "redis.call('get', KEYS[1]) return redis.call('del', KEYS[1])",
    "HGET+HSET": "redis.call('hget', KEYS[1], 'f') return redis.call('hset', KEYS[1], 'f', ARGV[1])",
}
CASES = [
    # The setup, the failed updates, the later update, and a read that shows its effect.
    ("SET 0", ",".join(["APPEND a"] * 300), "APPEND b", "GET"),
    ("SET 0", "GET+SET a,GET+SET a", "GET+SET b", "GET"),
    ("SET 0,DEL", "SETNX a,APPEND a", "SETNX b", "GET"),
    ("GET", "SETNX a,APPEND a", "SETNX b", "GET"),
    ("INCR,PEXPIRE 20", "SETNX a,APPEND a", "SETNX b", "GET"),
    ("SET 0", "GET+SET a,GET+DEL", "APPEND b", "GET"),
    ("SET 0", "APPEND a,APPEND a", "GET+DEL", "GET"),
    ("SET 0", "APPEND a,APPEND a", "DEL", "GET"),
    ("SET 0", "APPEND a,APPEND a", "EXPIRE 900", "EXPIRETIME"),
    ("SET 0 EX 900", "EXPIRE 100,EXPIRE 200", "PERSIST", "EXPIRETIME"),
    ("HSET f 0", "HGET+HSET a,HGET+HSET a", "HGET+HSET b", "HGET f"),
    ("HSET f 0", "EXPIRE 100", "EXPIRE 900", "EXPIRETIME"),
    ("HSET f 0", "HEXPIRE 100 FIELDS 1 f", "HEXPIRE 900 FIELDS 1 f", "HEXPIRETIME FIELDS 1 f"),
    ("ZADD 1 m", "ZADD GT 2 m", "ZADD GT 3 m", "ZSCORE m"),
    ("RPUSH 0", "LSET 0 a", "LSET 0 b", "LINDEX 0"),
    ("RPUSH 0", "RPUSH a", "RPUSH b", "LINDEX -1"),
    ("RPUSH 0", "UNLINK", "RPUSH b", "LINDEX -1"),
    ("XADD 1-1 f 0", "XADD 2-1 f a", "XADD 3-1 f b", "XREVRANGE + - COUNT 1"),
]
SETUP, FAILED, LATER, READ = range(4)
DELAY_S = 0.005


def commands(text: str, key: bytes) -> list[list[bytes | str | int]]:
    return [
        ["EVAL", SCRIPTS[name], 1, key, *rest] if name in SCRIPTS else [name, key, *rest]
        for name, *rest in map(str.split, text.split(","))
    ]


async def run_all(nodes: Nodes, name: str, keys: list[bytes], column: int) -> list[object]:
    client = nodes.caller(name)
    requests = [
        request for case, key in zip(CASES, keys, strict=True) for request in commands(case[column], key)
    ]
    return await done(client, requests)


async def fail_updates(nodes: Nodes, name: str, keys: list[bytes]) -> None:
    """Crash a coordinator that has stored some updates, which all other replicas have dropped."""
    for other in set(nodes.names) - {name}:
        slow_link(nodes, name, other, DELAY_S)
    for case, key in zip(CASES, keys, strict=True):
        await nodes.caller(name).send(*commands(case[FAILED], key))
    undeafen = [nodes.deafen(other) for other in nodes.running if other != name]
    await nodes.pass_s(12 * DELAY_S)
    await nodes.kill(name)
    for restore in undeafen:
        restore()


async def check_later_updates_survive(nodes: Nodes, name: str, keys: list[bytes], failed: str) -> None:
    await run_all(nodes, name, keys, LATER)
    expected = await run_all(nodes, name, keys, READ)
    await nodes.rest()
    await nodes.wait_until(nodes.are_all_in)
    found = await run_all(nodes, failed, keys, READ)
    assert [
        case[LATER:] for case, *pair in zip(CASES, expected, found, strict=True) if pair[0] != pair[1]
    ] == []


async def prepare_keys(nodes: Nodes, fast: str | None = None, age_s: float = 0.5) -> list[bytes]:
    """Write the key of each case. One node's clock may be ahead."""
    keys = nodes.keys_of(["n1", "n2"] if len(nodes.names) == 3 else ["n1"], len(CASES))
    if fast:
        nodes.running[fast].clock.offset_ms += 400
    await nodes.pass_s(7)
    await run_all(nodes, "n1", keys, SETUP)
    await nodes.pass_s(age_s)
    return keys


@pytest.mark.sampled
@pytest.mark.parametrize("age_s", [0.5, *(pytest.param(age_s, marks=pytest.mark.deep) for age_s in (4, 8))])
@pytest.mark.parametrize(
    ("size", "fast"), [(3, None), (3, "n1"), (3, "n2"), pytest.param(5, "n1", marks=pytest.mark.deep)]
)
def test_updates_after_a_takeover_survive(size, fast, age_s):
    async def scenario():
        async with serving(size, "plain") as nodes:
            keys = await prepare_keys(nodes, fast, age_s)
            await fail_updates(nodes, "n1", keys)
            await check_later_updates_survive(nodes, "n2", keys, "n1")

    run(scenario())


@pytest.mark.parametrize("fast", [None, "n2"])
def test_updates_of_a_restarted_coordinator_outrank_those_of_the_interim_one(fast):
    async def scenario():
        async with serving(3, "plain") as nodes:
            keys = await prepare_keys(nodes, fast)
            await nodes.kill("n1")
            await fail_updates(nodes, "n2", keys)
            await nodes.restart("n1")
            await nodes.wait_until(lambda: nodes.node("n3").routing.route(b"0", keys[0]) == "n1")
            await check_later_updates_survive(nodes, "n1", keys, "n2")

    run(scenario())


def test_updates_after_a_layout_change_outrank_those_that_one_replica_has():
    async def scenario():
        async with serving(4, "plain") as nodes:
            (key,) = nodes.keys_of(["n1", "n2"])
            await nodes.pass_s(7)
            assert await nodes.caller("n1")("SET", key, "0") == OK
            await nodes.pass_s(0.1)
            roll_backs = [nodes.snapshot(name) for name in nodes.names]
            await done(nodes.caller("n1"), commands("APPEND a,APPEND a", key))
            await nodes.pass_s(0.01)
            (failed,) = nodes.node("n1").store.records([(nodes.node("n1").buckets.get(b"0"), key)]).values()
            for roll_back in roll_backs:
                roll_back()
            administration = nodes.node("n2").administration
            plan = await administration.stage({"action": "leave", "node": "n1"})
            await administration.commit(plan["version"], force=False)
            await nodes.wait_until(lambda: nodes.node("n2").routing.route(b"0", key) != "n1")
            assert await nodes.caller("n2")("APPEND", key, "b") == 2
            nodes.node("n2").store.merge_items([(failed.digest, failed.name, failed.encoded)])
            assert await nodes.caller("n2")("GET", key) == "0b"

    run(scenario())


@pytest.mark.parametrize(
    ("write", "update", "read"),
    [
        ("SET", "APPEND b", "GET"),
        ("SET", "GET+SET b", "GET"),
        ("SET", "EXPIRE 900", "GET"),
        ("HSET f", "HGET+HSET b", "HGET f"),
    ],
)
def test_updates_after_a_takeover_lose_to_a_blind_write_that_was_in_flight(write, update, read):
    async def scenario():
        async with serving(3, "plain") as nodes:
            (key,) = nodes.keys_of(["n1", "n2"])
            writer, client = nodes.caller("n1"), nodes.caller("n2")
            await nodes.pass_s(7)
            await done(writer, commands(f"{write} old", key))
            await nodes.pass_s(0.002)
            nodes.cut("n1")
            await writer.send(*commands(f"{write} new", key))
            assert await client("SET", "other", "v") == OK
            await nodes.wait_until(lambda: nodes.is_demoted("n1"))
            for _ in range(60):
                await done(client, commands(update, key))
            nodes.network.heal()
            assert await writer.take() in ([OK], [0])
            assert await done(client, commands(read, key)) == ["new"]

    run(scenario())


def increment_only_at(nodes: Nodes, name: str, *, is_field: bool) -> None:
    store = nodes.node(name).store
    key = store.buckets.get(b"0"), b"k"
    *_, record = store.records([key, *[(*key, bytes((typed.HASH,)) + b"f")] * is_field]).values()
    record.add(amounts.UNIT)
    store.commit([record])


@pytest.mark.parametrize("gap_s", [0.02, 1], ids=["overlapping", "sequential"])
@pytest.mark.parametrize(("count", "words"), [(3, ["INCR", b"k"]), (5, ["HINCRBY", b"k", "f", 1])])
def test_failed_increment_on_one_replica_causes_no_duplicate_result(count, words, gap_s):
    async def scenario():
        async with serving(count, "plain") as nodes:
            await nodes.wait_until(nodes.are_all_in)
            await done(nodes.caller("n1"), [words])
            await nodes.pass_s(0.1)
            first, ahead, behind = nodes.preference(b"k")[:3]
            increment_only_at(nodes, ahead, is_field=count > 3)
            # The first increment reads from the replica that is ahead, and the second from the other one.
            slow_link(nodes, first, behind, 0.03)
            slow_link(nodes, first, ahead, 0.02)
            earlier = asyncio.create_task(done(nodes.caller(first), [words]))
            await nodes.pass_s(gap_s + 0.005)
            slow_link(nodes, first, ahead, 0.045)
            later = await done(nodes.caller(first), [words])
            assert await earlier + later == [3, 4]

    run(scenario())


@pytest.mark.parametrize("words", [["INCR", b"k"], ["HINCRBY", b"k", "f", 1]])
def test_an_increment_does_not_count_a_later_one_that_has_overtaken_its_read(words):
    async def scenario():
        async with serving(3, "plain") as nodes:
            await nodes.wait_until(nodes.are_all_in)
            await done(nodes.caller("n1"), [words])
            await nodes.pass_s(0.1)
            first, ahead, behind = nodes.preference(b"k")
            increment_only_at(nodes, ahead, is_field=len(words) > 2)
            slow_link(nodes, first, ahead, 0.04)
            slow_link(nodes, first, behind, 0.045)
            calls = []
            for _ in range(2):
                calls.append(asyncio.create_task(done(nodes.caller(first), [words])))
                await nodes.pass_s(0.015)
            entries = nodes.node(first).engine.scan(b"", b"\xff" * 16, 10)
            nodes.node(ahead).store.merge_items(
                [(entry.digest, entry.name, entry.value) for entry in entries]
            )
            assert await asyncio.gather(*calls) == [[3], [4]]

    run(scenario())


def test_a_late_response_does_not_change_an_increment_that_waits_in_a_pipeline():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await nodes.wait_until(nodes.are_all_in)
            await done(nodes.caller("n1"), [["INCR", b"k"]])
            await nodes.pass_s(0.1)
            first, ahead, behind = nodes.preference(b"k")
            remote = next(key for key in range(99) if nodes.preference(b"%d" % key)[0] == ahead)
            increment_only_at(nodes, ahead, is_field=False)
            slow_link(nodes, first, ahead, 0.02)
            slow_link(nodes, ahead, behind, 0.01)
            pipeline = asyncio.create_task(done(nodes.caller(first), [["INCR", b"k"], ["INCR", remote]]))
            await nodes.pass_s(0.01)
            assert await done(nodes.caller(first), [["INCR", b"k"]]) == [3]
            assert await pipeline == [2, 1]

    run(scenario())
