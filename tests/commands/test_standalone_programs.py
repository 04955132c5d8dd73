"""Programs written for a standalone Redis: scripts and transactions on keys in different slots."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from tests.commands.nodes import OK, QUEUED, Error, serving
from tests.node.cluster import BUCKET, run

REMEDY = "`sadik bucket set 0 together=true`"
ADD_JOB = """
local id = redis.call('INCR', ARGV[1])
redis.call('HSET', 'job:' .. id, 'queue', KEYS[1])
redis.call('RPUSH', KEYS[1], id)
return id
"""
KEYS = (b"job", b"ada", b"cy")
CLUSTERS = [(1, "plain", False), (3, "plain", False), (5, "plain", True), (5, "exact", True)]


@asynccontextmanager
async def like_standalone_redis(count, kind, together, seed=1):
    async with serving(count, kind, seed) as nodes:
        if together:
            assert "together" in await nodes.caller("n1")("SADIK.BUCKET", "SET", '{"together": true}')
        nodes.jitter(seed)
        yield nodes


def updates_of(nodes):
    return {nodes.node(name).buckets.properties(BUCKET).updates or None for name in nodes.names}


@pytest.mark.parametrize("declares", [True, False])
@pytest.mark.parametrize(("count", "kind", "together"), CLUSTERS)
def test_scripts_with_different_first_keys_never_take_the_same_id(count, kind, together, declares):
    async def scenario():
        async with like_standalone_redis(count, kind, together) as nodes:

            async def produce(number):
                caller, keys = (
                    nodes.caller(nodes.names[number % count]),
                    [f"queue:{number}", "id"][: 1 + declares],
                )
                return [await caller("EVAL", ADD_JOB, len(keys), *keys, "id") for _ in range(15)]

            async def count_up():
                caller = nodes.caller(nodes.names[-1])
                return [await caller("INCR", "id") for _ in range(15)]

            ids = await asyncio.gather(count_up(), *map(produce, range(4)))
            assert sorted(job_id for client_ids in ids for job_id in client_ids) == list(range(1, 76))
            assert len(await nodes.caller("n1")("KEYS", "job:*")) == 60
            assert updates_of(nodes) == {None if together else "one"}

    run(scenario())


@pytest.mark.parametrize(("count", "kind", "together"), CLUSTERS)
def test_only_the_last_part_of_a_chord_sees_all_parts(count, kind, together):
    async def scenario():
        async with like_standalone_redis(count, kind, together) as nodes:

            async def finish(chord, part):
                commands = [
                    ["ZADD", f"{chord}.j", part, part],
                    ["ZCARD", f"{chord}.j"],
                    ["EXPIRE", f"{chord}.t", 99],
                ]
                return (await nodes.caller(nodes.names[part % count]).run("multi", commands))[1]

            for chord in range(8):
                assert sorted(await asyncio.gather(*(finish(chord, part) for part in range(4)))) == [
                    1,
                    2,
                    3,
                    4,
                ]

    run(scenario())


def test_single_partition_and_per_key_commands_leave_updates_spread():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await caller.pipeline([["MSET", "a", 1, "b", 2], ["SUNIONSTORE", "c", "d"], ["DEL", "a", "b"]])
            for way in ("multi", "eval"):
                assert await caller.run(way, [["SET", "{t}a", 1], ["SET", "{t}b", 1]], ["{t}a"]) == [OK, OK]
                assert await caller.run(way, [["GET", "a"], ["GET", "b"]], ["a"]) == [None, None]
            assert updates_of(nodes) == {None}
            await caller("SADIK.BUCKET", "SET", '{"updates": "spread"}')
            await caller.run("multi", [["SET", "a", 1], ["SET", "b", 1]])
            await nodes.pass_s(1)
            assert updates_of(nodes) == {"spread"}

    run(scenario())


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_watch_survives_the_switch_to_one_coordinator(is_changed):
    async def scenario():
        async with serving(3, "plain") as nodes:
            watchers = {f"key:{number}": nodes.caller(nodes.names[number % 3]) for number in range(9)}
            other = nodes.caller("n2")
            for key, caller in watchers.items():
                assert await caller("WATCH", key) == OK
            for key, caller in watchers.items():
                if is_changed:
                    await other.pipeline([["SET", key, 1], ["DEL", key]])
                replies = await caller.pipeline([["MULTI"], ["SET", "other", 1], ["EXEC"]])
                assert replies == [OK, QUEUED, None if is_changed else [OK]], key
            assert updates_of(nodes) == {"one"}

    run(scenario())


def test_the_switch_works_while_a_node_is_down_and_survives_restarts():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await nodes.kill("n3")
            assert await nodes.caller("n1")("EVAL", ADD_JOB, 2, "queue", "id", "id") == 1
            await nodes.rest()
            await nodes.stop("n1")
            await nodes.restart("n1")
            assert updates_of(nodes) == {"one"}
            for dead in nodes.names:
                await nodes.kill(dead)
                adds = [nodes.caller(name)("EVAL", ADD_JOB, 2, name, "id", "id") for name in nodes.running]
                ids = await asyncio.gather(*adds)
                assert max(ids) - min(ids) == 1
                await nodes.rest()

    run(scenario())


@pytest.mark.parametrize(("count", "kind"), [(4, "plain"), (1, "exact")])
@pytest.mark.parametrize(
    "words",
    [
        ["EVAL", ADD_JOB, 2, "a", "b", "b"],
        ["EVAL", ADD_JOB, 1, "a", "b"],
        ["LMOVE", "a", "b", "LEFT", "LEFT"],
        ["MSETNX", "a", 1, "b", 1],
    ],
    ids=["declared", "undeclared", "lmove", "msetnx"],
)
def test_the_crossslot_error_names_a_remedy_that_works(count, kind, words):
    async def scenario():
        async with serving(count, kind) as nodes:
            caller = nodes.caller("n1")
            await caller("SET", "kept", "v")
            reply = await caller(*words)
            assert "CROSSSLOT" in reply.text
            assert REMEDY in reply.text
            await nodes.pass_s(1)
            assert updates_of(nodes) == {"one"}, "the doctor must know the bucket"
            assert "updates" not in json.loads(await caller("SADIK.BUCKET", "SET", '{"together": true}'))
            assert not isinstance(await caller(*words), Error)
            assert await caller("GET", "kept") == "v"

    run(scenario())


@pytest.mark.sampled
@pytest.mark.parametrize(("count", "kind", "together"), [*CLUSTERS, (3, "exact", False)])
@pytest.mark.parametrize("name", ["RENAME", "RENAMENX", "SMOVE"])
def test_two_concurrent_moves_of_one_source_have_one_winner_or_are_refused(count, kind, together, name):
    async def scenario():
        async with like_standalone_redis(count, kind, together) as nodes:
            first, second = nodes.caller("n1"), nodes.caller(nodes.names[-1])
            assert len({nodes.node("n1").batches.view.partition_of(nodes.digest(key)) for key in KEYS}) == (
                1 if together else 3
            )
            for _ in range(5):
                await first.pipeline([["DEL", "ada"], ["DEL", "cy"], ["SADD", "job", "m"]])
                rest = ["m"] * (name == "SMOVE")
                replies = await asyncio.gather(
                    first(name, "job", "ada", *rest), second(name, "job", "cy", *rest)
                )
                if kind == "exact" and not together:
                    assert all(
                        REMEDY in reply.text and reply.text.endswith("nothing was done") for reply in replies
                    )
                else:
                    assert sum(reply in (OK, 1) for reply in replies) == 1, replies
                assert await first("EXISTS", "job", "ada", "cy") == 1

    run(scenario())


PUSHES = {
    "list": (lambda key, value: ["RPUSH", key, value], lambda key: ["LRANGE", key, 0, -1]),
    "set": (lambda key, value: ["SADD", key, value], lambda key: ["SORT", key]),
    "zset": (lambda key, value: ["ZADD", key, value, value], lambda key: ["ZRANGE", key, 0, -1]),
    "stream": (lambda key, value: ["XADD", key, "*", "f", value], lambda key: ["XRANGE", key, "-", "+"]),
}


@pytest.mark.sampled
@pytest.mark.parametrize(("count", "size"), [(3, 5), (3, 2500), (5, 5), (5, 2500)])
@pytest.mark.parametrize("kind", PUSHES)
def test_a_rename_during_adds_loses_and_duplicates_nothing(kind, count, size):
    add, read = PUSHES[kind]

    async def scenario():
        async with like_standalone_redis(count, "plain", False) as nodes:
            caller, pusher, pushed = nodes.caller("n1"), nodes.caller("n2"), size
            await caller.pipeline([add("events", number) for number in range(size)])
            renaming = asyncio.ensure_future(caller("RENAME", "events", "batch"))
            while not renaming.done():
                assert not isinstance(await pusher(*add("events", pushed)), Error)
                pushed += 1
            assert renaming.result() == OK
            found = [element for key in ("batch", "events") for element in await caller(*read(key))]
            numbers = [int(element[1][1] if kind == "stream" else element) for element in found]
            assert (numbers if kind in ("list", "stream") else sorted(numbers)) == list(range(pushed))
            assert len(await caller(*read("batch"))) >= size

    run(scenario())


@pytest.mark.parametrize("size", [3, 1500])
def test_a_rename_during_increments_and_pops_applies_each_once(size):
    async def scenario():
        async with like_standalone_redis(5, "plain", False) as nodes:
            caller, other = nodes.caller("n1"), nodes.caller("n2")
            await caller("HSET", "events", *(word for number in range(size) for word in (number, 0)))
            renaming, added = asyncio.ensure_future(caller("RENAME", "events", "batch")), 0
            while not renaming.done():
                await other("HINCRBY", "events", 0, 1)
                added += 1
            assert renaming.result() == OK
            assert sum([int(await caller("HGET", key, 0) or 0) for key in ("events", "batch")]) == added

            await caller.pipeline([["DEL", "events"], ["RPUSH", "events", *range(size + 50)]])
            renaming, popped = asyncio.ensure_future(caller("RENAME", "events", "batch")), []
            while not renaming.done():
                popped += filter(None, [await other("LPOP", "events")])
            assert renaming.result() == OK
            left = await caller("LRANGE", "batch", 0, -1)
            assert sorted(map(int, popped + left)) == list(range(size + 50))

    run(scenario())
