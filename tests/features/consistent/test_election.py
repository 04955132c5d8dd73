"""New owners: when there is one, and from which copy it goes on."""

from __future__ import annotations

import logging
import random
from dataclasses import replace
from functools import partial

import pytest

from sadik.sim.runtime.files import SimFiles
from tests.api.resp_node import OK, bulk
from tests.features.consistent.stories import (
    at_rest,
    bucket_at,
    call,
    counting,
    exact_cluster,
    owners_of,
    partition_of,
    replicas_of,
    until_served,
)
from tests.node.cluster import run


async def write_without(one, absent, value):
    """Write k while one replica is cut off."""
    await one.isolate(absent)
    assert await until_served(one, replicas_of(one, b"k")[0], "SET", "k", value) == OK


def salvaged(one):
    return sum(life.node.strong.counts.salvaged for life in one.lives.values())


def test_a_partition_serves_again_soon_after_its_owner_is_killed():
    async def story():
        async with exact_cluster(4) as one:
            owner = replicas_of(one, b"k")[0]
            others = [name for name in one.names if name != owner]
            async with counting(one, others, [b"k"]):
                await one.pass_s(0.1)
                one.crash(owner)
                began = one.loop.time()
                for name in others:
                    await until_served(one, name, "GET", "k")
                assert one.loop.time() - began < 0.5

    run(story())


def test_a_candidate_that_is_behind_copies_before_it_serves():
    async def story():
        async with exact_cluster(3) as one:
            owner, second, _ = replicas_of(one, b"k")
            await write_without(one, second, "new")
            one.crash(owner)
            await one.heal()
            assert await until_served(one, second, "GET", "k") == bulk(b"new")

    run(story())


def test_a_replica_that_cannot_reach_the_owner_goes_by_way_of_another_one():
    async def story():
        async with exact_cluster(3) as one:
            owner, second, third = replicas_of(one, b"k")
            await one.isolate(owner, second)
            # Both ends of the link are passed over, so the owner changes once.
            await one.pass_s(6)
            assert await until_served(one, second, "GET", "k") == b"$-1\r\n"
            ballot = bucket_at(one, third).hard_state.promised[partition_of(one, b"k")]
            for number, words in enumerate(["INCR k", "INCRBYFLOAT k 1"] * 10, 1):
                assert (await call(one, second, *words.split())).split()[-1].lstrip(b":") == b"%d" % number
                await one.pass_s(0.3)
            assert bucket_at(one, third).hard_state.promised[partition_of(one, b"k")] == ballot

    run(story())


@pytest.mark.parametrize("loss", ["wiped", "restored"])
def test_a_replica_that_has_lost_its_disk_does_not_vote(loss):
    """Together with a replica that is behind it would be a majority without the last write."""

    async def story():
        async with exact_cluster(3, engine="log") as one:
            owner, second, third = replicas_of(one, b"k")
            await call(one, owner, "SET", "k", "old")
            await one.stop(second)
            old = one.disks[second].fork()
            await one.restart(second)
            await at_rest(one)
            await write_without(one, third, "new")
            one.crash(second)
            await one.isolate(owner, third)
            one.network.heal()
            one.cut(owner)
            if loss == "restored":
                config = one.configs[second]
                one.configs[second] = replace(config, storage=replace(config.storage, accept_loss=True))
            await one.restart(second, files=old if loss == "restored" else SimFiles(), agreed=False)
            await one.pass_s(5)
            assert (await call(one, third, "GET", "k")).startswith(b"-UNAVAILABLE")
            await one.heal()
            await at_rest(one)
            one.crash(owner)
            assert await until_served(one, third, "GET", "k") == bulk(b"new")
            assert salvaged(one) == 0

    run(story())


def test_a_partition_goes_on_from_the_last_copy_and_says_so(caplog):
    async def story():
        async with exact_cluster(3, engine="log") as one:
            await call(one, "n1", "SET", "k", "v")
            await at_rest(one)
            one.crash("n2")
            one.crash("n3")
            one.cut("n1")
            await one.wait_until(lambda: not owners_of(one, b"k") and not bucket_at(one, "n1").terms)
            one.network.heal()
            for name in ("n2", "n3"):
                await one.restart(name, files=SimFiles(), agreed=False)
            await at_rest(one)
            assert await call(one, "n3", "GET", "k") == bulk(b"v")
            assert salvaged(one) >= 16

    with caplog.at_level(logging.WARNING, "sadik.exact"):
        run(story())
    assert "may lack acknowledged writes" in caplog.text


def test_a_power_cut_of_all_nodes_loses_nothing_acknowledged():
    async def story():
        async with exact_cluster(3, engine="log", storage={"sync": "always"}) as one:
            async with counting(one, one.names, [b"a", b"b", b"c"]):
                for seed in range(3):
                    await one.pass_s(0.5)
                    disks = {name: one.crash(name) for name in one.names}
                    for name, disk in disks.items():
                        disk.power_cut(random.Random(seed))
                        await one.restart(name, files=disk, agreed=False)
                    await at_rest(one, under_load=True)
            assert salvaged(one) == 0

    run(story())


@pytest.mark.parametrize("sync", ["interval", "never"])
@pytest.mark.parametrize("words", ["INCR k", "INCRBYFLOAT k 1"])
def test_a_power_cut_of_the_only_follower_with_the_last_writes_loses_none(sync, words):
    async def story():
        async with exact_cluster(3, engine="log", storage={"sync": sync, "sync_interval_ms": 60_000}) as one:
            owner, second, third = replicas_of(one, b"k")
            for number in range(20):
                if number == 10:
                    await one.isolate(third)
                    await one.node(second).sync.on_disk(one.node(second).store.ticket_last)
                assert not (await call(one, owner, *words.split())).startswith(b"-")
            one.crash(owner)
            one.crash(second).power_cut(random.Random(1))
            one.network.heal()
            await one.restart(second)
            assert await until_served(one, third, "GET", "k") == bulk(b"20")

    run(story())


@pytest.mark.parametrize(
    ("storage", "waits"),
    [
        ({}, True),
        ({"exact_without_sync": True}, False),
        ({"exact_without_sync": True, "sync": "always"}, True),
    ],
)
def test_an_answer_waits_for_the_disks_unless_the_nodes_are_told_otherwise(storage, waits):
    async def story():
        async with exact_cluster(3, engine="log", storage=storage) as one:
            for life in one.lives.values():
                life.worker.delay_s = 0.1
            began = one.loop.time()
            assert await call(one, "n1", "SET", "k", "v") == OK
            assert (one.loop.time() - began >= 0.1) == waits
            await one.pass_s(0.5)
            began = one.loop.time()
            assert await call(one, "n1", "GET", "k") == bulk(b"v")
            assert one.loop.time() - began < 0.1

    run(story())


def test_an_election_gets_no_promise_from_a_node_that_is_no_replica():
    """Such a node would store the promise, and later ask all replicas whether it may remove its copy."""

    async def story():
        async with exact_cluster(5) as one:
            buckets = [bucket_at(one, name) for name in one.names[1:]]

            def foreign_promises():
                return [
                    promised
                    for bucket in buckets
                    for wanted, promised in zip(bucket.assigned, bucket.hard_state.promised, strict=True)
                    if bucket.me not in wanted
                ]

            before = foreign_promises()
            one.crash(one.names[0])
            await one.pass_s(1)
            assert all(
                bucket.routes()[at] not in (None, "n1")
                for bucket in buckets
                for at in range(len(bucket.roles))
            )
            assert foreign_promises() == before

    run(story())


@pytest.mark.parametrize(("lag_s", "limit_s"), [(0, 0.015), (0.02, 0.1)])
@pytest.mark.parametrize("phase_ms", range(0, 50, 7))
def test_a_handover_waits_neither_for_a_tick_nor_long_for_a_late_follower(phase_ms, lag_s, limit_s):
    async def story():
        async with exact_cluster(3) as one:
            owner, heir, third = replicas_of(one, b"k")
            partition = partition_of(one, b"k")
            await one.pass_s(3 + phase_ms / 1000)
            one.delay = lambda: 0.001
            following = bucket_at(one, third).roles[partition]
            if lag_s:
                following._on_end = partial(one.loop.call_later, lag_s, following._on_end)
            bucket_at(one, heir).degraded = bucket_at(one, third).degraded = {owner}
            bucket_at(one, owner).resign()
            await one.pass_s(limit_s)
            assert bucket_at(one, heir).routes()[partition] in bucket_at(one, heir).terms

    run(story())
