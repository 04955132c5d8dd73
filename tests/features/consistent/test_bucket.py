"""Where requests go, and how a damaged copy is replaced."""

from __future__ import annotations

import pytest

from sadik.node.data.items import HashedKey
from tests.api.resp_node import OK, bulk
from tests.features.consistent.stories import (
    at_rest,
    bucket_at,
    call,
    exact_cluster,
    records_at,
    replicas_of,
    until_served,
)
from tests.node.cluster import BUCKET, run
from tests.node.faults import SICK, fail_syncs, fail_writes, fill_disk


@pytest.mark.parametrize("words", ["SET k v", "GET k", "INCRBYFLOAT k 1", "SMEMBERS k", "RPUSH k v"])
def test_without_a_majority_a_request_is_refused_at_once_and_names_the_missing_nodes(words):
    async def story():
        async with exact_cluster(4) as one:
            first, second, third = replicas_of(one, b"k")
            one.crash(first)
            one.crash(third)
            await one.pass_s(3)
            for name in one.lives:
                began = one.loop.time()
                reply = await call(one, name, *words.split())
                assert reply.startswith(
                    b"-UNAVAILABLE 1 of 2 replicas of the strongly consistent partition can be reached"
                )
                assert f"{first}: down".encode() in reply
                assert reply.endswith(b"nothing was done\r\n")
                assert one.loop.time() - began < 0.05
            assert one.no_hints()
            assert not records_at(one, second)

    run(story())


def test_a_plain_bucket_does_not_notice_an_exact_one_without_a_majority():
    async def story():
        async with exact_cluster(5) as one:
            for name in replicas_of(one, b"k")[1:]:
                one.crash(name)
            await one.pass_s(3)
            for name in one.lives:
                assert (await call(one, name, "SET", "k", "v")).startswith(b"-")
                assert (await one.set(name, b"k", b"v", bucket=b"plain")).ok
                assert not one.node(name).health.demoted_nodes

    run(story())


def rot(one, name, needle):
    disk = one.disks[name]
    (path,) = [path for path in disk.paths() if needle in disk.content(path)]
    disk.flip(path, disk.content(path).index(needle))


@pytest.mark.parametrize("words", ["GET k", "STRLEN k"])
def test_a_record_that_the_owner_cannot_read_comes_from_another_replica(words):
    async def story():
        async with exact_cluster(3, engine="log") as one:
            owner = replicas_of(one, b"k")[0]
            assert await call(one, owner, "SET", "k", "precious") == OK
            await at_rest(one)
            rot(one, owner, b"precious")
            digest = HashedKey.of(one.node(owner).buckets.get(BUCKET), b"k").digest
            assert records_at(one, owner)[digest] is None
            assert await call(one, owner, *words.split()) in (bulk(b"precious"), b":8\r\n")
            await at_rest(one)
            assert b"precious" in records_at(one, owner)[digest]
            assert not one.node(owner).strong.counts.salvaged

    run(story())


@pytest.mark.parametrize("fault", [fill_disk, fail_writes, fail_syncs])
def test_an_owner_whose_disk_fails_hands_its_partitions_over(fault):
    async def story():
        async with exact_cluster(3, engine="log", storage={"sync": "always"}) as one:
            fault(one)
            for _ in range(30):
                replies = [await call(one, SICK, "SET", key, "v" * 10_000) for key in range(10)]
                await one.pass_s(0.1)
                if replies == [OK] * 10 and not bucket_at(one, SICK).terms:
                    break
            else:
                pytest.fail(f"the replies stay {replies}")
            one.crash(SICK)
            assert await until_served(one, "n1", "STRLEN", 9) == b":10000\r\n"

    run(story())
