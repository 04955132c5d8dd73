"""Clients keep writing during a conversion, which can be cancelled at any time before its switch."""

from __future__ import annotations

import asyncio
import random

import msgspec
import pytest

from sadik.errors import InvalidRequest
from sadik.features.conversions import sender
from sadik.kernels import replica
from sadik.node.buckets.bucket import Conversion, ConversionPhase, spare_of
from sadik.node.buckets.properties import BucketProperties
from sadik.node.data.items import digest_of_name
from sadik.node.ranges import LAST_DIGEST
from tests.commands.nodes import OK, Error, done, serving
from tests.features.keyspace.scenarios import begin_slowly, contents, filled, set_properties, wait_for_phase
from tests.node.cluster import BUCKET, run

CHANGES = [
    ("plain", {"together": True}),
    ("plain", {"consistent": True}),
    ("plain", {"slots": False}),
    ("exact", {"consistent": False}),
    ("exact", {"together": True}),
]
NUMBERS = range(25)
READS = [
    words
    for n in NUMBERS
    for words in (["MGET", f"s{n}", f"c{n}"], ["LRANGE", f"l{n}", 0, -1], ["ZRANGE", f"z{n}", 0, -1])
]


def random_write(rng):
    n, value = rng.choice(NUMBERS), rng.randrange(8)
    return rng.choice(
        [
            ["SET", f"s{n}", value],
            ["INCR", f"c{n}"],
            ["RPUSH", f"l{n}", value, "x"],
            ["LPOP", f"l{n}"],
            ["ZADD", f"z{n}", value, value],
            ["ZREM", f"z{n}", value],
            ["DEL", f"{rng.choice('sclz')}{n}"],
        ]
    )


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(15))
def test_a_bucket_being_converted_replies_like_an_unconverted_one(seed, monkeypatch):
    monkeypatch.setattr(sender, "PAGE_KEYS", 4)
    rng, (kind, properties) = random.Random(seed), CHANGES[seed % 5]

    async def scenario():
        async with serving([4, 1, 5][seed // 5], kind, seed) as nodes:
            nodes.jitter(seed)
            callers, model = [nodes.caller(name) for name in nodes.names], nodes.caller("n1")
            first, now = [random_write(rng) for _ in range(300)], asyncio.get_running_loop().time
            await done(model, [["SELECT", 5], *first])
            await done(callers[0], first)
            converting, waits = await begin_slowly(nodes, bytes_per_second=1500, **properties), []
            while not converting.done():
                words, began = random_write(rng), now()
                reply = await rng.choice(callers)(*words)
                waits.append(now() - began)
                assert reply == await model(*words), words
                await nodes.pass_s(0.01)
            assert not isinstance(converting.result(), Error)
            assert (len(waits) > 50, max(waits) < 0.5) == (True, True), (len(waits), max(waits))
            for caller in callers:
                assert await caller.pipeline(READS) == await model.pipeline(READS)

    run(scenario())


def test_a_write_that_the_sender_has_missed_is_in_the_copy():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await filled(nodes)
            _, other, _ = nodes.preference(b"late")
            stored = nodes.holds(other, b"string")
            converting = asyncio.ensure_future(set_properties(nodes.caller("n1"), together=True))
            await wait_for_phase(nodes, other, ConversionPhase.PAUSED)
            nodes.node(other).store.merge_items([(nodes.digest(b"late"), b"\x010\x00\x04late", stored)])
            assert (await converting)["together"]
            assert [nodes.values(name, b"late") for name in nodes.names] == [[b"text"]] * 3

    run(scenario())


@pytest.mark.parametrize(("kind", "properties"), CHANGES)
def test_a_cancelled_conversion_leaves_no_trace_even_after_a_restart(kind, properties):
    async def scenario():
        async with serving(4, kind) as nodes:
            before, coordinator = await filled(nodes), nodes.node("n3")
            properties_before = coordinator.buckets.properties(BUCKET)
            converting = await begin_slowly(nodes, **properties)
            assert await coordinator.conversions.cancel(BUCKET)
            assert (await converting).text.endswith("cancelled the conversion; nothing was done")
            assert not await coordinator.conversions.cancel(BUCKET)
            for name in nodes.names:
                nodes.crash(name)
            await nodes.rest()
            callers = [nodes.caller(name) for name in nodes.names]
            assert {nodes.node(name).buckets.properties(BUCKET) for name in nodes.names} == {
                properties_before
            }
            assert await contents(callers[0]) == before
            await callers[0]("DEL", "string")
            assert not isinstance(await set_properties(callers[1], **properties), Error)
            assert await callers[2]("MGET", "string", "counter") == [None, "7"]

    run(scenario())


@pytest.mark.parametrize(("kind", "properties"), CHANGES)
def test_a_flush_during_the_copy_stays_in_effect(kind, properties):
    async def scenario():
        async with serving(3, kind) as nodes:
            await filled(nodes)
            converting, caller = await begin_slowly(nodes, **properties), nodes.caller("n2")
            assert await caller.pipeline([["FLUSHDB"], ["SADD", "set", "new"]]) == [OK, 1]
            assert not isinstance(await converting, Error)
            assert await caller.pipeline([["KEYS", "*"], ["SMEMBERS", "set"]]) == [["set"], ["new"]]

    run(scenario())


def test_a_late_repair_or_hint_under_an_old_digest_is_dropped():
    async def scenario():
        async with serving(3, "plain") as nodes:
            await filled(nodes)
            node, caller = nodes.node("n2"), nodes.caller("n2")
            (old,) = node.engine.entries(nodes.digest(b"string"))
            await caller("DEL", "string")
            await set_properties(caller, slots=False)
            assert list(node.store.merge_items([(old.digest, old.name, old.value)])) == [replica.INVALID]
            node.hints.add_sets("n3", [(old.digest, old.name, old.value)])
            await nodes.wait_until(nodes.no_hints)
            assert await caller("KEYS", "str?ng") == []

    run(scenario())


@pytest.mark.parametrize(("kind", "properties"), CHANGES)
def test_the_other_nodes_keep_serving_if_a_member_misses_the_switch(kind, properties):
    async def scenario():
        async with serving(3, kind) as nodes:
            await filled(nodes)
            buckets, caller = nodes.node("n1").buckets, nodes.caller("n1")
            on_switch = buckets.on_switch
            buckets.on_switch = lambda *both: (nodes.cut("n3", "n1", "n2"), on_switch(*both))
            await set_properties(caller, **properties)
            assert nodes.node("n3").buckets.get(BUCKET).is_sealed
            assert await caller("INCR", "counter") == 8
            after = await contents(caller)
            await nodes.heal()
            assert await contents(nodes.caller("n3")) == after

    run(scenario())


def test_keys_that_an_earlier_version_has_left_in_a_spare_bucket_come_back():
    async def scenario():
        async with serving(3, "plain") as nodes:
            before, spare = await filled(nodes), spare_of(BUCKET)
            await nodes.wait_until(nodes.equal)
            for node in map(nodes.node, nodes.names):
                bucket = node.buckets.for_merge(spare)
                for entry in node.engine.scan(b"", LAST_DIGEST, 10_000):
                    name = bucket.prefix + entry.name[2:]
                    node.store.merge_items([(digest_of_name(bucket, name), name, entry.value)])
            await nodes.caller("n1")("FLUSHDB")
            driver, target = (
                nodes.node("n1"),
                msgspec.json.encode(BucketProperties(together=True, partition=3)),
            )
            timestamp = driver.store.timestamp_above(0)
            driver.buckets.convert(
                BUCKET, Conversion(timestamp, ConversionPhase.FILLING, 0, "n1", True, target)
            )
            await nodes.wait_until(lambda: driver.buckets.get(spare).is_removed)
            assert driver.buckets.properties(BUCKET).together
            assert await contents(nodes.caller("n2")) == before

    run(scenario())


def test_an_empty_bucket_becomes_strongly_consistent_in_a_few_round_trips():
    async def scenario():
        async with serving(3, "plain") as nodes:
            callers, now = [nodes.caller(name) for name in nodes.names], asyncio.get_running_loop().time
            nodes.delay = lambda: 0.1
            await nodes.pass_s(10)
            converting, began = asyncio.ensure_future(set_properties(callers[0], consistent=True)), now()
            await nodes.pass_s(0.15)
            assert await callers[1]("SET", "k", "v") == OK
            assert now() - began < 12 * 0.2
            assert (await converting)["consistent"]

    run(scenario())


@pytest.mark.parametrize("choice", [{"together": True}, {"updates": "spread"}])
def test_a_fourth_node_joins_only_after_a_bucket_with_transactions_is_configured(choice):
    async def scenario():
        async with serving(4, "plain") as nodes:
            caller, operator = (
                [nodes.caller(name) for name in reversed(nodes.names)].pop(),
                nodes.node("n1").administration,
            )
            await operator.commit(
                (await operator.stage({"action": "leave", "node": "n4"}))["version"], force=False
            )
            await nodes.wait_until(nodes.is_settled, within_s=60)
            await caller.run("multi", [["SET", "a", 1], ["SET", "b", 1]])
            version = (await operator.stage({"action": "join", "node": "n4"}))["version"]
            with pytest.raises(InvalidRequest, match="sadik bucket set 0 together=true"):
                await operator.commit(version, force=False)
            await set_properties(caller, **choice)
            assert (await operator.commit(version, force=False))["version"] == version

    run(scenario())
