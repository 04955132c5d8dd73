"""Converting or removing a bucket that has keys, with concurrent clients and failures."""

from __future__ import annotations

import asyncio
import json
import random
from collections import Counter

import pytest

from sadik.errors import SadikError
from sadik.node.buckets.bucket import ConversionPhase, spare_of
from sadik.node.buckets.registry import ELEMENTS, BucketProperties
from tests.commands.nodes import OK, Error, serving
from tests.features.keyspace.scenarios import (
    contents,
    filled,
    phase_at,
    set_properties,
    wait_for_phase,
)
from tests.node.cluster import BUCKET, run


def is_conversion_over(nodes):
    spares = [nodes.node(name).buckets.get(spare_of(BUCKET)) for name in nodes.running]
    is_paused = any(nodes.node(name).buckets.converting for name in nodes.running)
    return not is_paused and all(spare.is_removed or not spare.stored for spare in spares)


CHANGES = [
    {"together": True},
    {"partition": 0},
    {"consistent": True},
    {"together": False},
    {"slots": False, "tags": True},
    {"consistent": False, "tags": False},
    {"slots": True},
]


@pytest.mark.parametrize("count", [1, 3, 5])
def test_each_change_keeps_every_kind_of_key_while_clients_read_and_count(count):
    async def scenario():
        async with serving(count, "plain") as nodes:
            before, last = await filled(nodes), nodes.names[-1]
            counts, is_over = [], False

            async def count_up(name):
                caller = nodes.caller(name)
                while not is_over:
                    counts.append(await caller("INCR", "turns"))

            async def read():
                caller = nodes.caller(last)
                while not is_over:
                    assert await caller.pipeline([["GET", "string"], ["LLEN", "list"]]) == ["text", 1301]
                    phases.add(phase_at(nodes, last))

            phases = set()
            clients = asyncio.gather(read(), *map(count_up, nodes.names[:2]))
            for properties in CHANGES:
                shown = await set_properties(nodes.caller("n1"), **properties)
                assert {name: shown.get(name, False) for name in properties} == properties, shown
                assert await contents(nodes.caller(last)) == before, properties
            is_over = True
            await clients
            assert sorted(counts) == list(range(1, len(counts) + 1))
            assert count == 1 or ConversionPhase.COPYING in phases, "reads have waited"
            caller = nodes.caller(last)
            assert isinstance(await caller("XADD", "stream", "6-1", "f", "again"), Error)
            assert await caller("HINCRBY", "{t}hash", "n", 1) == 6
            await nodes.wait_until(lambda: is_conversion_over(nodes), "the spare bucket is gone")
            assert nodes.node(last).buckets.listed() == [BUCKET]

    run(scenario())


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(30))
def test_nodes_that_die_in_any_phase_lose_nothing(seed):
    rng = random.Random(seed)
    phase = [
        ConversionPhase.COPYING,
        ConversionPhase.PAUSED,
        ConversionPhase.PREPARED,
        ConversionPhase.SWITCHED,
        ConversionPhase.OVER,
    ][seed % 5]
    kind, properties = rng.choice(
        [("plain", {"together": True}), ("plain", {"consistent": True}), ("exact", {"together": True})]
    )

    async def scenario():
        async with serving(4, kind, seed) as nodes:
            before = await filled(nodes, seed)
            await nodes.pass_s(2)
            await nodes.caller("n1").send(["SADIK.BUCKET", "SET", json.dumps(properties)])
            await wait_for_phase(nodes, "n1", phase)
            await nodes.pass_s(rng.choice([0, 0.002, 0.01]) * rng.random())
            victims = rng.choice([["n1"], ["n3"], list(nodes.names)])
            for name in victims:
                nodes.crash(name).power_cut(rng)
            await nodes.pass_s(rng.choice([0.1, 20]))
            await nodes.rest()
            for name in nodes.names:
                nodes.server(name)
            await nodes.wait_until(
                lambda: is_conversion_over(nodes), "the conversion has ended", within_s=120
            )
            assert len({nodes.node(name).buckets.properties(BUCKET) for name in nodes.names}) == 1
            for name in ("n1", "n3"):
                assert await contents(nodes.caller(name)) == before
            assert await nodes.caller("n2")("INCR", "counter") == 8

    run(scenario())


@pytest.mark.parametrize("phase", [ConversionPhase.COPYING, ConversionPhase.PAUSED])
def test_writes_continue_when_the_driver_dies_before_the_bucket_is_changed(phase):
    async def scenario():
        async with serving(3, "plain") as nodes:
            before = await filled(nodes)
            await nodes.caller("n1").send(["SADIK.BUCKET", "SET", '{"together": true}'])
            await wait_for_phase(nodes, "n2", phase)
            await nodes.kill("n1")
            assert await nodes.caller("n2")("SET", "turns", 1) == OK
            assert await contents(nodes.caller("n3")) == before
            assert not nodes.node("n3").buckets.properties(BUCKET).together

    run(scenario())


def test_a_key_that_only_one_replica_has_is_kept_and_so_are_siblings():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await caller.pipeline(
                [["SET", "lone", "x"], *(["SADIK.PUT", "two", "", value] for value in "ab")]
            )
            await nodes.pass_s(1)
            for name in ("n1", "n2"):
                nodes.node(name).engine.remove(nodes.digest(b"lone"))
            assert (await set_properties(caller, together=True))["together"]
            assert await caller("GET", "lone") == "x"
            assert sorted(nodes.values("n2", b"two")) == [b"a", b"b"]
            assert (await set_properties(caller, consistent=True))["consistent"]
            assert await caller("GET", "two") == "b"

    run(scenario())


def test_a_conversion_is_refused_while_a_node_is_down_and_the_error_names_it():
    async def scenario():
        async with serving(3, "plain") as nodes:
            caller = nodes.caller("n1")
            await caller("SET", "k", "v")
            await nodes.kill("n3")
            reply = await set_properties(caller, together=True)
            assert "`sadik remove n3`; nothing was done" in reply.text
            assert await caller("SET", "k", "v") == OK

    run(scenario())


def test_a_blocked_client_gets_its_element_after_the_conversion():
    async def scenario():
        async with serving(5, "plain") as nodes:
            waiter, caller = nodes.caller("n2"), nodes.caller("n1")
            await caller("SET", "k", "v")
            await waiter.send(["BLPOP", "jobs", 0])
            await nodes.pass_s(0.1)
            await set_properties(caller, together=True)
            await caller("RPUSH", "jobs", "one")
            assert await waiter.take(within_s=1) == [["jobs", "one"]]

    run(scenario())


@pytest.mark.parametrize("kind", ["plain", "exact"])
def test_a_removed_bucket_leaves_no_key_and_no_property_and_can_be_used_again(kind):
    async def scenario():
        async with serving(4, kind) as nodes:
            await filled(nodes)
            caller, coordinator = nodes.caller("n2"), nodes.node("n2")
            await set_properties(caller, ttl_ms=1_000_000)
            assert await coordinator.bucket_changes.remove(BUCKET)
            assert not await coordinator.bucket_changes.remove(BUCKET)
            await nodes.pass_s(2)
            await nodes.stop("n3")
            await nodes.restart("n3")
            for name in nodes.names:
                node = nodes.node(name)
                space = node.buckets.get(BUCKET).space
                assert (node.buckets.listed(), node.strong.buckets) == ([], {})
                assert node.buckets.properties(BUCKET) == BucketProperties(slots=True)
                assert node.engine.count(space) == node.engine.count(space | ELEMENTS) == 0
            assert await caller.pipeline([["KEYS", "*"], ["INCR", "counter"], ["TTL", "counter"]]) == [
                [],
                1,
                -1,
            ]
            await nodes.pass_s(2)
            assert all(nodes.node(name).buckets.listed() == [BUCKET] for name in nodes.names)
            assert (await set_properties(caller, consistent=True))["consistent"]
            assert await caller("KEYS", "*") == ["counter"]

    run(scenario())


def test_other_changes_are_refused_during_a_conversion():
    async def scenario():
        async with serving(3, "plain") as nodes:
            before = await filled(nodes)
            converting = asyncio.ensure_future(set_properties(nodes.caller("n1"), together=True))
            await wait_for_phase(nodes, "n2", ConversionPhase.COPYING)
            coordinator = nodes.node("n2")
            for work in (
                coordinator.bucket_changes.remove(BUCKET),
                coordinator.bucket_changes.set_properties(BUCKET, BucketProperties(r=1)),
            ):
                with pytest.raises(SadikError, match="is being converted"):
                    await work
            assert (await converting)["together"]
            assert await contents(nodes.caller("n2")) == before

    run(scenario())


def test_single_partition_buckets_spread_evenly_over_the_nodes():
    async def scenario():
        async with serving(5, "plain") as nodes:
            first_primary_counts, replica_counts = Counter(), Counter()
            for number in range(20):
                coordinator = nodes.node(nodes.names[number % 5])
                await coordinator.bucket_changes.set_properties(
                    b"b%d" % number, BucketProperties(together=True)
                )
                replicas = coordinator.batches.view.preference(
                    coordinator.buckets.properties(b"b%d" % number).partition, 3
                )
                first_primary_counts[replicas[0]] += 1
                replica_counts.update(replicas)
            assert len(first_primary_counts) == 5
            assert set(first_primary_counts.values()) <= {3, 4, 5}, first_primary_counts
            # With 16 partitions there are few sets of replicas to choose from.
            assert set(replica_counts.values()) <= {*range(9, 16)}, replica_counts

    run(scenario())


def test_another_node_completes_the_commit_when_the_driver_is_removed():
    async def scenario():
        async with serving(4, "plain") as nodes:
            before = await filled(nodes)
            await nodes.caller("n4").send(["SADIK.BUCKET", "SET", '{"together": true}'])
            await wait_for_phase(nodes, "n1", ConversionPhase.PREPARED)
            await nodes.kill("n4")
            reply = await nodes.caller("n2")("SADIK.PUT", "k", "", "v", "TIMEOUT_MS", 100)
            assert reply.text.endswith("is being converted, as `sadik doctor` shows; nothing was done")
            operator = nodes.node("n1").administration
            await operator.commit(
                (await operator.stage({"action": "leave", "node": "n4"}))["version"], force=False
            )
            await nodes.pass_s(5)
            operator.remove("n4")
            await nodes.wait_until(
                lambda: is_conversion_over(nodes), "the conversion has ended", within_s=120
            )
            await nodes.wait_until(lambda: nodes.node("n2").members.view.layout.is_settled, within_s=120)
            assert (await set_properties(nodes.caller("n2"), together=True))["together"]
            assert await contents(nodes.caller("n3")) == before

    run(scenario())
