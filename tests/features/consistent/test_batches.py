"""Batches with operations of exact buckets."""

from __future__ import annotations

import asyncio

from sadik.kernels import batch as columns
from sadik.kernels import digest
from sadik.node.buckets.registry import BucketProperties
from tests.features.consistent.stories import call, exact_cluster, owners_of, replicas_of
from tests.node.cluster import BUCKET, GET, SET, Request, run


def test_clients_at_all_nodes_get_each_number_once():
    async def story():
        async with exact_cluster(5) as one:
            replies = await asyncio.gather(*(call(one, name, "INCR", "k") for name in one.names * 20))
            assert sorted(int(reply[1:]) for reply in replies) == list(range(1, 101))

    run(story())


def test_a_client_of_a_plain_bucket_does_not_wait_for_an_exact_one_in_its_batch():
    async def story():
        async with exact_cluster(3) as one:
            owner, *followers = replicas_of(one, b"k")
            await one.node(owner).bucket_changes.set_properties(b"p", BucketProperties(w=1))
            one.cut(owner, *followers)
            batch, request = columns.Batch(), Request(2)
            batch.append(SET, digest.address_name(BUCKET, b"k"), b"v")
            batch.append(SET, digest.address_name(b"p", b"k"), b"v")
            one.node(owner).batches.submit(
                batch, [1, 2], lambda batch, runs: request.take([1, 2], batch, runs)
            )
            await one.pass_s(0.02)
            assert request.replies[0] is None
            assert request.replies[1].ok
            assert (await one.answer(request))[0].unknown

    run(story())


def test_operations_wait_for_an_election_and_keep_their_order():
    async def story():
        async with exact_cluster(4) as one:
            (owner,) = owners_of(one, b"k")
            one.crash(owner)
            await one.wait_until(lambda: not any(one.sees(name, owner) for name in one.lives))
            for name in one.lives:
                operations = [(SET, b"k", b"1"), (GET, b"k", b""), (SET, b"k", b"2"), (GET, b"k", b"")]
                replies = await one.answer(one.submit(name, operations))
                assert [reply.value for reply in replies if reply.ok] == [None, b"1", None, b"2"]

    run(story())


def test_the_metrics_count_each_operation_once():
    async def story():
        async with exact_cluster(3) as one:
            await one.answer(one.submit("n1", [(SET, b"%d" % number, b"v") for number in range(30)]))
            await call(one, "n1", "EXPIRE", "1", 100)
            assert sum(one.node(name).instruments.done.value for name in one.names) == 31

    run(story())
