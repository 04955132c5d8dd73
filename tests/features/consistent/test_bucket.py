"""Where requests go, and how a damaged copy is replaced."""

from __future__ import annotations

import pytest

from sadik.node.data.items import HashedKey
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    at_rest,
    bucket_at,
    call,
    records_at,
    replicas_of,
    strong_cluster,
    until_served,
)
from tests.node.cluster import BUCKET, run
from tests.node.faults import SICK, fail_syncs, fail_writes, fill_disk


@pytest.mark.parametrize("words", ["SET k v", "GET k", "INCRBYFLOAT k 1", "SMEMBERS k", "RPUSH k v"])
def test_request_without_a_majority_is_refused_at_once_and_names_the_missing_nodes(words):
    async def scenario():
        async with strong_cluster(4) as cluster:
            first, second, third = replicas_of(cluster, b"k")
            cluster.crash(first)
            cluster.crash(third)
            await cluster.pass_s(3)
            for name in cluster.running:
                began = cluster.loop.time()
                reply = await call(cluster, name, *words.split())
                assert reply.startswith(
                    b"-UNAVAILABLE 1 of 2 replicas of the strongly consistent partition can be reached"
                )
                assert f"{first}: down".encode() in reply
                assert reply.endswith(b"nothing was done\r\n")
                assert cluster.loop.time() - began < 0.05
            assert cluster.no_hints()
            assert not records_at(cluster, second)

    run(scenario())


def test_an_eventually_consistent_bucket_works_while_a_strong_one_lacks_a_majority():
    async def scenario():
        async with strong_cluster(5) as cluster:
            for name in replicas_of(cluster, b"k")[1:]:
                cluster.crash(name)
            await cluster.pass_s(3)
            for name in cluster.running:
                assert (await call(cluster, name, "SET", "k", "v")).startswith(b"-")
                assert (await cluster.set(name, b"k", b"v", bucket=b"plain")).ok
                assert not cluster.node(name).health.demoted_nodes

    run(scenario())


def corrupt(cluster, name, needle):
    disk = cluster.disks[name]
    (path,) = [path for path in disk.paths() if needle in disk.content(path)]
    disk.flip(path, disk.content(path).index(needle))


@pytest.mark.parametrize("words", ["GET k", "STRLEN k"])
def test_a_record_that_the_leader_cannot_read_comes_from_another_replica(words):
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            leader = replicas_of(cluster, b"k")[0]
            assert await call(cluster, leader, "SET", "k", "precious") == OK
            await at_rest(cluster)
            corrupt(cluster, leader, b"precious")
            digest = HashedKey.of(cluster.node(leader).buckets.get(BUCKET), b"k").digest
            assert records_at(cluster, leader)[digest] is None
            assert await call(cluster, leader, *words.split()) in (bulk(b"precious"), b":8\r\n")
            await at_rest(cluster)
            assert b"precious" in records_at(cluster, leader)[digest]
            assert not cluster.node(leader).strong.counts.salvaged

    run(scenario())


@pytest.mark.parametrize("fault", [fill_disk, fail_writes, fail_syncs])
def test_a_leader_whose_disk_fails_hands_its_partitions_over(fault):
    async def scenario():
        async with strong_cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            fault(cluster)
            for _ in range(30):
                replies = [await call(cluster, SICK, "SET", key, "v" * 10_000) for key in range(10)]
                await cluster.pass_s(0.1)
                if replies == [OK] * 10 and not bucket_at(cluster, SICK).terms:
                    break
            else:
                pytest.fail(f"the replies stay {replies}")
            cluster.crash(SICK)
            assert await until_served(cluster, "n1", "STRLEN", 9) == b":10000\r\n"

    run(scenario())
