"""A partition that has lost all of its copies is not mistaken for a new one."""

from __future__ import annotations

import logging
from dataclasses import replace

import pytest

from sadik.features.consistent.hard_state import LOSS_REPORTED_MS
from sadik.node.buckets.registry import BucketProperties
from sadik.sim.runtime.files import SimFiles
from tests.api.node_reports import overview_of
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    partition_of,
    replicas_of,
    strong_cluster,
    until_served,
)
from tests.node.cluster import BUCKET, Cluster, run


def emptied(cluster):
    """The partitions that some node reports as restarted without any data."""
    losses = [
        loss for name in cluster.running for loss in bucket_at(cluster, name).hard_state.recent_losses()
    ]
    return sorted(partition for loss in losses if loss.is_total for partition in loss.partitions)


def key_apart_from(cluster, name):
    return next(key for number in range(99) if name not in replicas_of(cluster, key := b"%d" % number))


async def wipe(cluster, names):
    for name in names:
        cluster.crash(name)
    for name in names:
        await cluster.restart(name, files=SimFiles(), agreed=False)
    await at_rest(cluster)


@pytest.mark.parametrize(("nodes", "n"), [(2, 1), (4, 3), (5, 3)])
def test_the_loss_of_all_copies_is_counted_and_remembered_for_a_day(nodes, n, caplog):
    async def scenario():
        async with strong_cluster(nodes, n=n, engine="log") as cluster:
            key = key_apart_from(cluster, "n1")
            assert await call(cluster, "n1", "INCR", key) == b":1\r\n"
            assert emptied(cluster) == []
            losers, wanted = replicas_of(cluster, key), bucket_at(cluster, "n1").assigned
            await wipe(cluster, losers)
            assert await until_served(cluster, "n1", "INCR", key) == b":1\r\n"
            lost = [partition for partition, replicas in enumerate(wanted) if {*replicas} == {*losers}]
            assert emptied(cluster) == lost
            assert sum(cluster.node(name).strong.counts.salvaged for name in losers) >= len(lost)
            for name in losers:
                cluster.crash(name)
                await cluster.restart(name)
            await at_rest(cluster)
            assert emptied(cluster) == lost
            cluster.set_clocks(LOSS_REPORTED_MS / 3_600_000)
            assert emptied(cluster) == []

    with caplog.at_level(logging.WARNING, "sadik.exact"):
        run(scenario())
    assert "have lost all of their copies" in caplog.text


def test_the_doctor_names_the_partitions_that_have_lost_data():
    async def scenario():
        async with strong_cluster(4, engine="log") as cluster:
            wanted = bucket_at(cluster, "n1").assigned
            await wipe(cluster, ["n2", "n3", "n4"])
            overviews = [overview_of(cluster, name) for name in cluster.names]
            await cluster.pass_s(3)
            document = await overviews[0].document()
            (bucket,) = document["exact"]
            assert bucket["emptied"] == [number for number, nodes in enumerate(wanted) if "n1" not in nodes]
            assert bucket["salvaged"] == [number for number, nodes in enumerate(wanted) if "n1" in nodes]
            lost, salvaged = (
                problem["text"]
                for problem in document["troubles"]
                if "consistent bucket 0" in problem["text"]
            )
            assert lost.startswith(
                f"Strongly consistent bucket 0 has lost all keys in partitions {bucket['emptied'][0]}"
            )
            assert "may have lost acknowledged writes in partitions" in salvaged
            for overview in overviews:
                overview.stop()

    run(scenario())


def test_a_member_that_was_wiped_earlier_relearns_which_partitions_have_opened():
    async def scenario():
        async with strong_cluster(2, n=1, engine="log") as cluster:
            key = key_apart_from(cluster, "n2")
            await wipe(cluster, ["n2"])
            assert partition_of(cluster, key) not in emptied(cluster)
            await cluster.pass_s(5)
            cluster.crash("n2")
            await cluster.restart("n2")
            cluster.configs["n1"] = replace(cluster.configs["n1"], seed_nodes=(cluster.configs["n2"].peer,))
            await wipe(cluster, ["n1"])
            assert partition_of(cluster, key) in emptied(cluster)

    run(scenario())


def test_a_bucket_that_is_removed_and_recreated_has_lost_nothing():
    async def scenario():
        async with strong_cluster(4, engine="log") as cluster:
            for name in ("n2", "n3"):
                assert await call(cluster, "n1", "INCR", "k") == b":1\r\n"
                cluster.delay = lambda: 0.003
                await cluster.node(name).bucket_changes.remove(BUCKET)
                await cluster.node(name).bucket_changes.set_properties(
                    BUCKET, BucketProperties(consistent=True)
                )
                await at_rest(cluster)
            assert not any(cluster.node(name).strong.counts.salvaged for name in cluster.names)

    run(scenario())


def test_a_new_bucket_has_lost_nothing_if_its_first_elections_fail():
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            cluster.delay = lambda: 0.02
            node = cluster.node("n1")
            node.buckets.set_properties(
                BUCKET, BucketProperties(consistent=True), node.store.timestamp_above(0)
            )
            hard_state = bucket_at(cluster, "n1").hard_state
            await cluster.wait_until(lambda: any(ballot.number for ballot in hard_state.promised))
            await cluster.pass_s(0.03)
            for name in cluster.names:
                cluster.crash(name)
            for name in cluster.names:
                await cluster.restart(name, agreed=False)
            await at_rest(cluster)
            assert not any(bucket_at(cluster, name).hard_state.losses for name in cluster.names)

    run(scenario())
