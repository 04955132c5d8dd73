"""Leader election: when a partition gets a new leader, and from which copy it continues."""

from __future__ import annotations

import logging
import random
from dataclasses import replace
from functools import partial

import pytest

from sadik.sim.runtime.files import SimFiles
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    counting,
    leaders_of,
    partition_of,
    replicas_of,
    strong_cluster,
    until_served,
)
from tests.node.cluster import run


async def write_without(cluster, absent, value):
    """Write k while one replica is cut off."""
    await cluster.isolate(absent)
    assert await until_served(cluster, replicas_of(cluster, b"k")[0], "SET", "k", value) == OK


def salvaged(cluster):
    return sum(instance.node.strong.counts.salvaged for instance in cluster.running.values())


def test_a_partition_serves_again_soon_after_its_leader_is_killed():
    async def scenario():
        async with strong_cluster(4) as cluster:
            leader = replicas_of(cluster, b"k")[0]
            others = [name for name in cluster.names if name != leader]
            async with counting(cluster, others, [b"k"]):
                await cluster.pass_s(0.1)
                cluster.crash(leader)
                began = cluster.loop.time()
                for name in others:
                    await until_served(cluster, name, "GET", "k")
                assert cluster.loop.time() - began < 0.5

    run(scenario())


def test_a_candidate_that_is_behind_copies_before_it_serves():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            await write_without(cluster, second, "new")
            cluster.crash(leader)
            await cluster.heal()
            assert await until_served(cluster, second, "GET", "k") == bulk(b"new")

    run(scenario())


def test_a_replica_that_cannot_reach_the_leader_relays_through_another_one():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, third = replicas_of(cluster, b"k")
            await cluster.isolate(leader, second)
            # Both ends of the link are demoted, so the leader changes once.
            await cluster.pass_s(6)
            assert await until_served(cluster, second, "GET", "k") == b"$-1\r\n"
            ballot = bucket_at(cluster, third).hard_state.promised[partition_of(cluster, b"k")]
            for number, words in enumerate(["INCR k", "INCRBYFLOAT k 1"] * 10, 1):
                assert (await call(cluster, second, *words.split())).split()[-1].lstrip(
                    b":"
                ) == b"%d" % number
                await cluster.pass_s(0.3)
            assert bucket_at(cluster, third).hard_state.promised[partition_of(cluster, b"k")] == ballot

    run(scenario())


@pytest.mark.parametrize("loss", ["wiped", "restored"])
def test_a_replica_that_has_lost_its_disk_does_not_vote(loss):
    """Together with a stale replica, it would form a majority that lacks the last write."""

    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            leader, second, third = replicas_of(cluster, b"k")
            await call(cluster, leader, "SET", "k", "old")
            await cluster.stop(second)
            old = cluster.disks[second].fork()
            await cluster.restart(second)
            await at_rest(cluster)
            await write_without(cluster, third, "new")
            cluster.crash(second)
            await cluster.isolate(leader, third)
            cluster.network.heal()
            cluster.cut(leader)
            if loss == "restored":
                config = cluster.configs[second]
                cluster.configs[second] = replace(config, storage=replace(config.storage, accept_loss=True))
            await cluster.restart(second, files=old if loss == "restored" else SimFiles(), agreed=False)
            await cluster.pass_s(5)
            assert (await call(cluster, third, "GET", "k")).startswith(b"-UNAVAILABLE")
            await cluster.heal()
            await at_rest(cluster)
            cluster.crash(leader)
            assert await until_served(cluster, third, "GET", "k") == bulk(b"new")
            assert salvaged(cluster) == 0

    run(scenario())


def test_a_partition_is_salvaged_from_the_last_copy_with_a_warning(caplog):
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            await call(cluster, "n1", "SET", "k", "v")
            await at_rest(cluster)
            cluster.crash("n2")
            cluster.crash("n3")
            cluster.cut("n1")
            await cluster.wait_until(
                lambda: not leaders_of(cluster, b"k") and not bucket_at(cluster, "n1").terms
            )
            cluster.network.heal()
            for name in ("n2", "n3"):
                await cluster.restart(name, files=SimFiles(), agreed=False)
            await at_rest(cluster)
            assert await call(cluster, "n3", "GET", "k") == bulk(b"v")
            assert salvaged(cluster) >= 16

    with caplog.at_level(logging.WARNING, "sadik.exact"):
        run(scenario())
    assert "may lack acknowledged writes" in caplog.text


def test_a_power_cut_of_all_nodes_loses_nothing_acknowledged():
    async def scenario():
        async with strong_cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            async with counting(cluster, cluster.names, [b"a", b"b", b"c"]):
                for seed in range(3):
                    await cluster.pass_s(0.5)
                    disks = {name: cluster.crash(name) for name in cluster.names}
                    for name, disk in disks.items():
                        disk.power_cut(random.Random(seed))
                        await cluster.restart(name, files=disk, agreed=False)
                    await at_rest(cluster, under_load=True)
            assert salvaged(cluster) == 0

    run(scenario())


@pytest.mark.parametrize("sync", ["interval", "never"])
@pytest.mark.parametrize("words", ["INCR k", "INCRBYFLOAT k 1"])
def test_a_power_cut_of_the_only_follower_with_the_last_writes_loses_none(sync, words):
    async def scenario():
        async with strong_cluster(
            3, engine="log", storage={"sync": sync, "sync_interval_ms": 60_000}
        ) as cluster:
            leader, second, third = replicas_of(cluster, b"k")
            for number in range(20):
                if number == 10:
                    await cluster.isolate(third)
                    await cluster.node(second).sync.on_disk(cluster.node(second).store.ticket_last)
                assert not (await call(cluster, leader, *words.split())).startswith(b"-")
            cluster.crash(leader)
            cluster.crash(second).power_cut(random.Random(1))
            cluster.network.heal()
            await cluster.restart(second)
            assert await until_served(cluster, third, "GET", "k") == bulk(b"20")

    run(scenario())


@pytest.mark.parametrize(
    ("storage", "waits"),
    [
        ({}, True),
        ({"exact_without_sync": True}, False),
        ({"exact_without_sync": True, "sync": "always"}, True),
    ],
)
def test_a_reply_waits_for_fsync_unless_configured_otherwise(storage, waits):
    async def scenario():
        async with strong_cluster(3, engine="log", storage=storage) as cluster:
            for instance in cluster.running.values():
                instance.worker.delay_s = 0.1
            began = cluster.loop.time()
            assert await call(cluster, "n1", "SET", "k", "v") == OK
            assert (cluster.loop.time() - began >= 0.1) == waits
            await cluster.pass_s(0.5)
            began = cluster.loop.time()
            assert await call(cluster, "n1", "GET", "k") == bulk(b"v")
            assert cluster.loop.time() - began < 0.1

    run(scenario())


def test_an_election_gets_no_promise_from_a_node_that_is_no_replica():
    """Such a node would store the promise, and later ask all replicas whether it may remove its copy."""

    async def scenario():
        async with strong_cluster(5) as cluster:
            buckets = [bucket_at(cluster, name) for name in cluster.names[1:]]

            def foreign_promises():
                return [
                    promised
                    for bucket in buckets
                    for wanted, promised in zip(bucket.assigned, bucket.hard_state.promised, strict=True)
                    if bucket.me not in wanted
                ]

            before = foreign_promises()
            cluster.crash(cluster.names[0])
            await cluster.pass_s(1)
            assert all(
                bucket.routes()[partition] not in (None, "n1")
                for bucket in buckets
                for partition in range(len(bucket.roles))
            )
            assert foreign_promises() == before

    run(scenario())


@pytest.mark.parametrize(("lag_s", "limit_s"), [(0, 0.015), (0.02, 0.1)])
@pytest.mark.parametrize("phase_ms", range(0, 50, 7))
def test_a_handover_waits_neither_for_a_tick_nor_long_for_a_late_follower(phase_ms, lag_s, limit_s):
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, successor, third = replicas_of(cluster, b"k")
            partition = partition_of(cluster, b"k")
            await cluster.pass_s(3 + phase_ms / 1000)
            cluster.delay = lambda: 0.001
            following = bucket_at(cluster, third).roles[partition]
            if lag_s:
                following._on_end = partial(cluster.loop.call_later, lag_s, following._on_end)
            bucket_at(cluster, successor).degraded = bucket_at(cluster, third).degraded = {leader}
            bucket_at(cluster, leader).resign()
            await cluster.pass_s(limit_s)
            assert bucket_at(cluster, successor).routes()[partition] in bucket_at(cluster, successor).terms

    run(scenario())
