"""Counters and collections that are deleted on one side of a network partition, and written on the other."""

from __future__ import annotations

import pytest

from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_harness import decode
from tests.api.resp_node import bulk
from tests.node.cluster import Cluster, run


async def split(cluster: Cluster) -> None:
    """Isolate n1 from n2 and n3, with quorums that let both sides write."""
    await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(r=1, w=1))
    await cluster.wait_until(
        lambda: all(cluster.node(n).buckets.properties(b"0").w == 1 for n in cluster.names)
    )
    await cluster.isolate("n1", "n2", "n3")


async def reply_of_all(cluster: Cluster, *words: bytes) -> object:
    """Check that all nodes give the same reply, and return it."""
    replies = [decode(await cluster.connect(name).call(*words)) for name in cluster.names]
    assert all(reply == replies[0] for reply in replies), replies
    return replies[0]


ADDS = {
    b"SADD": lambda name: [name],
    b"HSET": lambda name: [name, b"v"],
    b"ZADD": lambda name: [b"1", name],
}
READS = {b"SADD": [b"SMEMBERS"], b"HSET": [b"HKEYS"], b"ZADD": [b"ZRANGE"]}


@pytest.mark.parametrize("add", ADDS)
def test_elements_added_after_a_delete_survive(add: bytes) -> None:
    """Elements that are older than the DEL are removed, even those that it has not seen."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            read = [*READS[add], b"k", *([b"0", b"-1"] if add == b"ZADD" else [])]
            await cluster.connect("n1").call(add, b"k", *ADDS[add](b"old"))
            await cluster.settle()
            await split(cluster)
            here, there = cluster.connect("n1"), cluster.connect("n2")
            await there.call(add, b"k", *ADDS[add](b"before"))
            await cluster.pass_s(1)
            assert await here.call(b"DEL", b"k") == b":1\r\n"
            await cluster.pass_s(1)
            await there.call(add, b"k", *ADDS[add](b"after"))
            await cluster.heal()
            await cluster.settle()
            await cluster.collect(0.25)
            assert await reply_of_all(cluster, *read) == [b"after"]
            await cluster.settle()
            assert await reply_of_all(cluster, b"DBSIZE") == 1
            # It is a collection like any other.
            assert await here.call(add, b"k", *ADDS[add](b"new")) == b":1\r\n"
            assert sorted(await reply_of_all(cluster, *read)) == [b"after", b"new"]
            assert await there.call(b"DEL", b"k") == b":1\r\n"
            await cluster.collect(0.5)
            assert await reply_of_all(cluster, b"EXISTS", b"k") == 0

    run(scenario())


def test_value_that_replaced_a_collection_survives() -> None:
    """Elements newer than the SET do not revive the collection, and the old type does not replace a newer
    one."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            here, there = cluster.connect("n1"), cluster.connect("n2")
            for key in (b"text", b"hash"):
                await here.call(b"SADD", key, b"old")
            await cluster.settle()
            await split(cluster)
            await here.call(b"SET", b"text", b"v")
            await here.call(b"DEL", b"hash")
            await here.call(b"HSET", b"hash", b"f", b"v")
            await cluster.pass_s(1)
            for key in (b"text", b"hash"):
                await there.call(b"SADD", key, b"after")
            await cluster.heal()
            await cluster.settle()
            await cluster.collect(0.25)
            assert await reply_of_all(cluster, b"GET", b"text") == b"v"
            assert await reply_of_all(cluster, b"HGETALL", b"hash") == [b"f", b"v"]

    run(scenario())


def test_removing_all_elements_keeps_those_added_concurrently() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            here, there = cluster.connect("n1"), cluster.connect("n2")
            await here.call(b"SADD", b"s", b"old")
            await cluster.settle()
            await split(cluster)
            await there.call(b"SADD", b"s", b"before")
            await cluster.pass_s(1)
            await here.call(b"SREM", b"s", b"old")
            await cluster.heal()
            await cluster.settle()
            assert await reply_of_all(cluster, b"SMEMBERS", b"s") == [b"before"]

    run(scenario())


def test_increments_that_continue_a_deleted_counter_are_discarded() -> None:
    """The node adds to a total that it began before the delete."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            here, there, (key,) = cluster.connect("n1"), cluster.connect("n2"), cluster.keys_of(["n2"])
            await there.call(b"INCRBY", key, b"10")
            await cluster.settle()
            await split(cluster)
            await here.call(b"DEL", key)
            await cluster.pass_s(1)
            await there.call(b"INCRBY", key, b"100")
            await cluster.heal()
            await cluster.settle()
            assert await reply_of_all(cluster, b"EXISTS", key) == 0
            assert await there.call(b"INCRBY", key, b"5") == b":5\r\n"
            assert await here.call(b"GET", key) == bulk(b"5")

    run(scenario())


LONG_TTL_MS = b"9000000000"


@pytest.mark.parametrize("expires_first", [True, False])
@pytest.mark.parametrize("add", ADDS)
def test_ttl_applies_to_a_collection_that_both_sides_create(add: bytes, expires_first: bool) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await split(cluster)
            here, there = cluster.connect("n1"), cluster.connect("n2")
            await here.call(add, b"k", *ADDS[add](b"here"))
            await cluster.pass_s(1)
            if not expires_first:
                await there.call(add, b"k", *ADDS[add](b"there"))
                await cluster.pass_s(1)
            assert await here.call(b"PEXPIRE", b"k", LONG_TTL_MS) == b":1\r\n"
            await cluster.pass_s(1)
            if expires_first:
                await there.call(add, b"k", *ADDS[add](b"there"))
            await cluster.heal()
            await cluster.settle()
            await cluster.collect(0.25)
            # The elements from the other side share the TTL.
            await there.call(add, b"k", *ADDS[add](b"later"))
            for name in cluster.names:
                client = cluster.connect(name)
                assert decode(await client.call(b"PTTL", b"k")) > 8_000_000_000
                read = [*READS[add], b"k", *([b"0", b"-1"] if add == b"ZADD" else [])]
                assert sorted(decode(await client.call(*read))) == [b"here", b"later", b"there"]
            assert await here.call(b"PERSIST", b"k") == b":1\r\n"
            assert await reply_of_all(cluster, b"PTTL", b"k") == -1

    run(scenario())


@pytest.mark.parametrize("expires_first", [True, False])
@pytest.mark.parametrize(
    ("write", "shown", "keeps_expiry"), [(b"INCR k", b"6", True), (b"SET k 7", b"7", False)]
)
def test_expire_does_not_overwrite_concurrent_writes(
    write: bytes, shown: bytes, keeps_expiry: bool, expires_first: bool
) -> None:
    """EXPIRE rewrites a string, but the concurrent writes of clients count as newer."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.connect("n1").call(b"SET", b"k", b"5")
            await cluster.settle()
            await split(cluster)
            here, there = cluster.connect("n1"), cluster.connect("n2")
            if not expires_first:
                await there.call(*write.split())
                await cluster.pass_s(60)
            assert await here.call(b"PEXPIRE", b"k", LONG_TTL_MS) == b":1\r\n"
            await cluster.pass_s(1)
            if expires_first:
                await there.call(*write.split())
            await cluster.heal()
            await cluster.settle()
            assert await reply_of_all(cluster, b"GET", b"k") == shown
            assert decode(await here.call(b"PTTL", b"k")) > 8_000_000_000 * keeps_expiry - 2

    run(scenario())


@pytest.mark.parametrize("exists", [True, False])
def test_both_sides_push_and_pop_and_the_merged_list_is_in_time_order(exists: bool) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            here, there = cluster.connect("n1"), cluster.connect("n2")
            if exists:
                await here.call(b"RPUSH", b"q", b"old")
                await cluster.settle()
            await split(cluster)
            for client, job in ((here, b"a"), (there, b"b"), (there, b"c"), (here, b"d")):
                await client.call(b"RPUSH", b"q", job)
                await cluster.pass_s(0.1)
            if exists:
                assert [await client.call(b"LPOP", b"q") for client in (here, there)] == [bulk(b"old")] * 2
            await cluster.heal()
            await cluster.settle()
            assert await reply_of_all(cluster, b"LRANGE", b"q", b"0", b"-1") == [b"a", b"b", b"c", b"d"]

    run(scenario())


def test_a_counter_that_starts_just_after_the_other_sides_reset_keeps_its_increments() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await split(cluster)
            await cluster.pass_s(3)
            assert await cluster.connect("n2").call(b"SET", b"k", b"100") == b"+OK\r\n"
            await cluster.pass_s(0.01)
            assert await cluster.connect("n1").call(b"INCR", b"k") == b":1\r\n"
            await cluster.heal()
            await cluster.settle()
            assert await reply_of_all(cluster, b"GET", b"k") == b"101"

    run(scenario())


@pytest.mark.parametrize("wait_s", [0.1, 1, 5])
@pytest.mark.parametrize("first", [["INCRBY k 100", "PEXPIRE k 500"], ["SET k 10 PX 500", "INCRBY k 90"]])
def test_the_ttl_of_a_new_counter_renews_no_expired_increments(first, wait_s):
    """The network heals before or after the other side has removed them."""

    async def scenario():
        async with Cluster(3) as cluster:
            await split(cluster)
            here, there = cluster.connect("n1"), cluster.connect("n2")
            for command in first:
                await there.call(*command.encode().split())
            await cluster.pass_s(0.5 + wait_s)
            assert decode(await there.call(b"GET", b"k")) is None
            await here.call(b"INCR", b"k")
            await here.call(b"EXPIRE", b"k", b"600")
            await cluster.heal()
            await cluster.settle()
            assert await reply_of_all(cluster, b"GET", b"k") == b"1"

    run(scenario())


@pytest.mark.parametrize("wait_s", [0.1, 5])
def test_a_counter_that_began_before_an_unseen_expiry_is_renewed_by_its_own_ttl(wait_s):
    async def scenario():
        async with Cluster(3) as cluster:
            await split(cluster)
            here, there = cluster.connect("n1"), cluster.connect("n2")
            await there.call(b"SET", b"k", b"10", b"PX", b"2000")
            await there.call(b"INCR", b"k")
            await cluster.pass_s(1)
            await here.call(b"INCRBY", b"k", b"100")
            await cluster.pass_s(1 + wait_s)
            await here.call(b"EXPIRE", b"k", b"600")
            await cluster.heal()
            await cluster.settle()
            assert await reply_of_all(cluster, b"GET", b"k") in (b"100", b"101")

    run(scenario())
