"""Pushes and pops that arrive together share their commits, and each gets its own reply."""

from __future__ import annotations

import pytest

from sadik.commands.core.replies import encode
from sadik.comms.messages import Kind
from sadik.kernels import resp, typed
from sadik.node.data.items import HashedKey
from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.api.typed_replies import words
from tests.commands.messages import corrupt_record, counted, full_disk, served
from tests.node.cluster import BUCKET, Cluster, run


async def fill_list(client, key, *values):
    """Push the values, then read the list so that its replicas compare it."""
    await client.call(b"RPUSH", key, *values)
    await client.call(b"LLEN", key)


def pipeline(*lines):
    return b"".join(command(*words(line)) for line in lines)


async def elements(client, key):
    return decode(await client.call(b"LRANGE", key, b"0", b"-1"))


def test_pushes_to_several_lists_are_one_commit():
    async def scenario():
        async with Cluster(3) as cluster:
            client, keys = (await served(cluster))["n1"], cluster.keys_of(["n1"], 2)
            for key in keys:
                await fill_list(client, key, b"a")
            messages = counted(cluster)
            client.send(
                b"".join(command(b"LPUSH", key, value, b"x") for value in (b"b", b"c") for key in keys)
            )
            assert (await client.wait(8))[4:] == [encode(3, 2), encode(3, 2), encode(5, 2), encode(5, 2)]
            assert messages[Kind.SETS] == 2
            for key in keys:
                assert await elements(cluster.connect("n2"), key) == [b"x", b"c", b"x", b"b", b"a"]

    run(scenario())


def test_each_command_sees_the_removals_before_it():
    async def scenario():
        async with Cluster(1) as cluster:
            client = cluster.connect("n1")
            await fill_list(client, b"l", b"a", b"b", b"c", b"d")
            client.send(pipeline("sadik.pop l left 3", "rpush l e", "sadik.pop l left 5"))
            assert [*map(decode, (await client.wait(5))[2:])] == [[b"a", b"b", b"c"], 2, [b"d", b"e", None]]

    run(scenario())


def test_a_pop_continues_past_an_unreadable_element():
    async def scenario():
        async with Cluster(3) as cluster:
            client, (key,) = (await served(cluster))["n1"], cluster.keys_of(["n1"])
            await fill_list(client, key, b"a", b"b", b"c")
            store = cluster.node("n1").store
            ((position, _),) = store.observer.get(cluster.digest(key)).collection.entries(1, 2)
            named = HashedKey.of(store.buckets.get(BUCKET), key, bytes((typed.LIST,)) + position)
            corrupt_record(cluster, "n1", named.digest)
            client.send(command(b"LPOP", key) * 4)
            assert (await client.wait(6))[2:] == [
                resp.bulk(b"a"),
                resp.bulk(b"b"),
                resp.bulk(b"c"),
                b"$-1\r\n",
            ]

    run(scenario())


def test_another_node_pushes_if_the_disk_of_the_coordinator_is_full():
    async def scenario():
        async with Cluster(3) as cluster:
            clients, (key,) = await served(cluster), cluster.keys_of(["n1"])
            await fill_list(clients["n1"], key, b"a")
            cluster.engines["n1"].write_batch = full_disk
            clients["n1"].send(command(b"RPUSH", key, b"b") + command(b"RPUSH", key, b"c"))
            assert (await clients["n1"].wait(4))[2:] == [encode(2, 2), encode(3, 2)]
            assert await elements(clients["n2"], key) == [b"a", b"b", b"c"]

    run(scenario())


def test_a_push_that_misses_its_quorum_reports_that_and_is_not_retried():
    async def scenario():
        async with Cluster(3) as cluster:
            client, (key,) = (await served(cluster))["n1"], cluster.keys_of(["n1"])
            await fill_list(client, key, b"a")
            cluster.engines["n2"].write_batch = cluster.engines["n3"].write_batch = full_disk
            reply = await client.call(b"RPUSH", key, b"b")
            assert (reply[:12], reply[-23:]) == (b"-UNAVAILABLE", b"may have been applied\r\n")
            del cluster.engines["n2"].write_batch, cluster.engines["n3"].write_batch
            assert await elements(client, key) == [b"a", b"b"]

    run(scenario())


def test_the_ttl_is_removed_with_the_last_element():
    async def scenario():
        async with Cluster(1) as cluster:
            client = cluster.connect("n1")
            await fill_list(client, b"l", b"a")
            lines = ("expire l 100", "rpush l b", "ttl l", "lpop l", "lpop l", "rpush l c", "ttl l")
            replies = [decode(await client.call(*line.encode().split())) for line in lines]
            assert replies == [1, 2, 100, b"a", b"b", 1, -1]

    run(scenario())


@pytest.mark.parametrize("nodes", [1, 3])
def test_each_concurrent_push_returns_the_length_after_its_own_element(nodes):
    async def scenario():
        async with Cluster(nodes) as cluster:
            reader = (await served(cluster))["n1"]
            clients = [cluster.connect(cluster.names[-1]) for _ in range(600)]
            for number, client in enumerate(clients):
                client.send(command(b"RPUSH", b"l", b"%d" % number))
            lengths = [decode((await client.wait(1))[0]) for client in clients]
            values = decode(await reader.call(b"LRANGE", b"l", b"0", b"-1"))
            assert [values[length - 1] for length in lengths] == [b"%d" % number for number in range(600)]

    run(scenario())


def test_pushes_of_several_clients_share_one_message_but_count_as_separate_commands():
    async def scenario():
        async with Cluster(3) as cluster:
            first, (key,) = (await served(cluster))["n1"], cluster.keys_of(["n2"])
            for _ in range(2):
                await first.call(b"LPUSH", key, b"v")
            clients, messages = [cluster.connect("n3") for _ in range(3)], counted(cluster)
            for client in clients:
                client.send(command(b"LPUSH", key, b"v") * 4)
            replies = [reply for client in clients for reply in await client.wait(4)]
            assert replies == [encode(length, 2) for length in range(3, 15)]
            assert (messages[Kind.CALLS], messages[Kind.SETS]) == (1, 2)
            assert b"cmdstat_lpush:calls=12," in await clients[0].call(b"INFO", b"commandstats")

    run(scenario())


def test_pops_beyond_the_end_get_the_null_of_their_protocol():
    async def scenario():
        async with Cluster(1) as cluster:
            resp2, resp3 = cluster.connect("n1"), cluster.connect("n1")
            await resp3.call(b"HELLO", b"3")
            await resp2.call(b"RPUSH", b"l", b"a", b"$-1\r\n")
            resp2.send(command(b"LPOP", b"l") * 3)
            resp3.send(command(b"LPOP", b"l"))
            assert (await resp2.wait(4))[1:] == [resp.bulk(b"a"), resp.bulk(b"$-1\r\n"), b"$-1\r\n"]
            assert (await resp3.wait(2))[1] == b"_\r\n"

    run(scenario())


@pytest.mark.parametrize("nodes", [1, 3])
def test_pops_that_do_not_fit_into_one_commit_run_afterwards(nodes):
    async def scenario():
        async with Cluster(nodes) as cluster:
            values = [bytes([number]) * 400_000 for number in range(7)]
            for client in (await served(cluster)).values():
                await client.call(b"RPUSH", b"l", *values)
                client.send(command(b"LPOP", b"l") * 8)
                assert (await client.wait(9))[1:] == [*map(resp.bulk, values), b"$-1\r\n"]

    run(scenario())


def test_an_oversized_push_fails_without_affecting_the_rest_of_the_pipeline():
    async def scenario():
        async with Cluster(1, limits={"value_bytes_max": 1024}) as cluster:
            client = cluster.connect("n1")
            client.send(pipeline("rpush l a", "rpush l b", f"rpush l {'c' * 1025}", "rpush l d", "rpop l"))
            assert [reply[:6] for reply in await client.wait(5)] == [
                *(encode(1, 2), encode(2, 2), b"-LIMIT", encode(3, 2), resp.bulk(b"d")[:6])
            ]

    run(scenario())


def test_each_pipelined_pop_gets_its_own_wrongtype_error():
    async def scenario():
        async with Cluster(1) as cluster:
            client = cluster.connect("n1")
            await client.call(b"SET", b"k", b"v")
            client.send(command(b"RPOP", b"k") * 3)
            assert [reply[:10] for reply in (await client.wait(4))[1:]] == [b"-WRONGTYPE"] * 3
            assert b"errorstat_WRONGTYPE:count=3" in await client.call(b"INFO", b"errorstats")

    run(scenario())


def test_commands_that_arrive_during_a_replica_comparison_keep_their_order():
    async def scenario():
        async with Cluster(3, peers={"takeover_ms": 10_000}) as cluster:
            first, (key,) = (await served(cluster))["n1"], cluster.keys_of(["n1"])
            for _ in range(2):
                await first.call(b"RPUSH", key, b"v")
            cluster.delay = lambda: 0.2
            clients = [cluster.connect("n1") for _ in range(10)]
            for client in clients:
                client.send(command(b"RPUSH", key, b"v"))
                await cluster.pass_s(0.02)
            assert [(await client.wait(1))[0] for client in clients] == [b":%d\r\n" % i for i in range(3, 13)]

    run(scenario())


def test_a_list_that_cannot_be_read_fails_no_command_on_another_list():
    async def scenario():
        async with Cluster(1) as cluster:
            client, index = cluster.connect("n1"), cluster.node("n1").collections.cache
            await client.call(b"RPUSH", b"large", *[b"v"] * 1000)
            index.clear()
            index._bytes_max, cluster.node("n1").store.memory.is_overfull = 50_000, True
            client.send(command(b"LPOP", b"large") + command(b"LPOP", b"small"))
            large, small = (await client.wait(3))[1:]
            assert (large[:6], small) == (b"-LIMIT", b"$-1\r\n")

    run(scenario())
