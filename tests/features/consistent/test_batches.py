"""Batches with operations on strongly consistent buckets."""

from __future__ import annotations

import asyncio

from sadik.kernels import batch as columns
from sadik.kernels import digest
from sadik.node.buckets.registry import BucketProperties
from tests.features.consistent.harness import call, leaders_of, replicas_of, strong_cluster
from tests.node.cluster import BUCKET, GET, SET, Request, run


def test_clients_at_all_nodes_get_each_number_once():
    async def scenario():
        async with strong_cluster(5) as cluster:
            replies = await asyncio.gather(*(call(cluster, name, "INCR", "k") for name in cluster.names * 20))
            assert sorted(int(reply[1:]) for reply in replies) == list(range(1, 101))

    run(scenario())


def test_an_eventually_consistent_write_does_not_wait_for_a_strong_one_in_its_batch():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, *followers = replicas_of(cluster, b"k")
            await cluster.node(leader).bucket_changes.set_properties(b"p", BucketProperties(w=1))
            cluster.cut(leader, *followers)
            batch, request = columns.Batch(), Request(2)
            batch.append(SET, digest.address_name(BUCKET, b"k"), b"v")
            batch.append(SET, digest.address_name(b"p", b"k"), b"v")
            cluster.node(leader).batches.submit(
                batch, [1, 2], lambda batch, runs: request.take([1, 2], batch, runs)
            )
            await cluster.pass_s(0.02)
            assert request.replies[0] is None
            assert request.replies[1].ok
            assert (await cluster.answer(request))[0].unknown

    run(scenario())


def test_operations_wait_for_an_election_and_keep_their_order():
    async def scenario():
        async with strong_cluster(4) as cluster:
            (leader,) = leaders_of(cluster, b"k")
            cluster.crash(leader)
            await cluster.wait_until(lambda: not any(cluster.sees(name, leader) for name in cluster.running))
            for name in cluster.running:
                operations = [(SET, b"k", b"1"), (GET, b"k", b""), (SET, b"k", b"2"), (GET, b"k", b"")]
                replies = await cluster.answer(cluster.submit(name, operations))
                assert [reply.value for reply in replies if reply.ok] == [None, b"1", None, b"2"]

    run(scenario())


def test_the_metrics_count_each_operation_once():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await cluster.answer(cluster.submit("n1", [(SET, b"%d" % number, b"v") for number in range(30)]))
            await call(cluster, "n1", "EXPIRE", "1", 100)
            assert sum(cluster.node(name).instruments.done.value for name in cluster.names) == 31

    run(scenario())
