"""Access to strongly consistent buckets from handlers, from HTTP and by whole-bucket commands."""

from __future__ import annotations

import asyncio

import pytest

from sadik.commands.core.replies import texts_of
from sadik.errors import Unavailable
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    UNKNOWN,
    call,
    leaders_of,
    partition_of,
    replicas_of,
    strong_cluster,
    term_of,
    until_served,
)
from tests.node.cluster import BUCKET, NO_OPTIONS, run


async def put(cluster, name, value, context=None):
    return await cluster.plain(name).write(
        BUCKET, b"k", value, context=context, metadata=b"", options=NO_OPTIONS
    )


async def values(cluster, name):
    return [value.payload for value in (await cluster.plain(name).read(BUCKET, b"k", NO_OPTIONS)).siblings]


def test_writes_without_a_context_leave_no_siblings():
    async def scenario():
        async with strong_cluster(4) as cluster:
            await asyncio.gather(*(put(cluster, name, name.encode()) for name in cluster.names))
            found = [await values(cluster, name) for name in cluster.names]
            assert len(found[0]) == 1
            assert found == [found[0]] * 4

    run(scenario())


def test_a_delete_with_a_context_spares_a_newer_value():
    async def scenario():
        async with strong_cluster(3) as cluster:
            old, new = await put(cluster, "n1", b"old"), await put(cluster, "n2", b"new")
            delete = cluster.plain("n3").delete
            await delete(BUCKET, b"k", context=old.context, options=NO_OPTIONS)
            assert await values(cluster, "n1") == [b"new"]
            await delete(BUCKET, b"k", context=new.context, options=NO_OPTIONS)
            assert await values(cluster, "n1") == []

    run(scenario())


def test_a_single_read_and_write_need_the_majority():
    async def scenario():
        async with strong_cluster(3) as cluster:
            (leader,) = leaders_of(cluster, b"k")
            cluster.cut(leader)
            read, write = await asyncio.gather(
                values(cluster, leader), put(cluster, leader, b"v"), return_exceptions=True
            )
            assert isinstance(read, Unavailable)
            assert (read.maybe_applied, write.maybe_applied) == (False, True)

    run(scenario())


def test_a_copy_stores_no_value_that_is_not_confirmed():
    """One node leads both keys, and only the source's partition has lost its majority."""

    async def scenario():
        async with strong_cluster(5) as cluster:
            leader, *followers = replicas_of(cluster, b"k")
            keys = (b"%d" % number for number in range(999))
            other = next(
                key
                for key in keys
                if (nodes := replicas_of(cluster, key))[0] == leader and {*nodes[1:]} - {*followers}
            )
            assert term_of(cluster, other) is not term_of(cluster, b"k")
            cluster.cut(leader, *followers)
            lost = asyncio.ensure_future(call(cluster, leader, "SET", "k", "unconfirmed"))
            await cluster.pass_s(0.01)
            assert (await call(cluster, leader, "COPY", "k", other)).startswith(b"-UNAVAILABLE")
            assert UNKNOWN in await lost
            assert await until_served(cluster, leader, "GET", other) == b"$-1\r\n"

    run(scenario())


def test_scan_lists_all_acknowledged_keys_and_a_flush_deletes_them():
    async def scenario():
        async with strong_cluster(5) as cluster:
            for name in cluster.names:
                assert await call(cluster, "n1", "MSET", *range(100)) == OK
                await call(cluster, "n1", "SADD", "set", "old")
                assert len([*texts_of(await call(cluster, name, "KEYS", "*"))]) == 51
                assert await call(cluster, name, "FLUSHDB") == OK
                assert await call(cluster, name, "KEYS", "*") == b"*0\r\n"
                await call(cluster, name, "SADD", "set", "new")
                assert await call(cluster, name, "SMEMBERS", "set") == b"*1\r\n" + bulk(b"new")
                await call(cluster, name, "DEL", "set")

    run(scenario())


@pytest.mark.parametrize("words", ["KEYS *", "FLUSHDB"])
def test_a_partition_without_a_majority_is_not_silently_skipped(words):
    async def scenario():
        async with strong_cluster(5) as cluster:
            await call(cluster, "n1", "SET", "k", "v")
            assert partition_of(cluster, b"k") < 16
            for name in replicas_of(cluster, b"k")[1:]:
                cluster.crash(name)
            await cluster.pass_s(3)
            for name in cluster.running:
                assert (await call(cluster, name, *words.split())).startswith(b"-UNAVAILABLE")

    run(scenario())
