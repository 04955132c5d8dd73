"""Batched reads and pops of whole collections: each client gets the reply that it would get alone."""

from __future__ import annotations

import random

import pytest

from sadik.commands.core.replies import texts_of
from sadik.comms.messages import Kind
from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.commands.messages import counted, served
from tests.node.cluster import Cluster, run

MEMBERS = [b"%03d" % number for number in range(120)]


async def fill(cluster: Cluster) -> None:
    client = cluster.connect("n1")
    await client.call(b"SADD", b"s", *MEMBERS)
    await client.call(b"ZADD", b"z", *(word for name in MEMBERS for word in (name, name)))


def test_reads_of_all_clients_share_their_replica_requests() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            clients = [cluster.connect("n1") for _ in range(5)]
            await cluster.connect("n1").call(b"ZADD", b"z", b"1", b"a", b"2", b"b")
            await cluster.connect("n1").call(b"HSET", b"h", b"f", b"v")
            found = counted(cluster)
            together = command(b"ZRANGE", b"z", b"0", b"0"), command(b"ZCARD", b"z"), command(b"HLEN", b"h")
            for client in clients:
                client.send(b"".join(together) * 20)
            for client in clients:
                assert [decode(reply) for reply in await client.wait(60)] == [[b"a"], 2, 1] * 20
            assert found.total() < 20

    run(scenario())


def test_reads_see_the_writes_before_them() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n2")
            for number in range(40):
                client.send(
                    command(b"SADD", b"s", b"%d" % number) + command(b"SCARD", b"s") + command(b"DEL", b"t")
                )
                client.send(
                    command(b"SMEMBERS", b"t") + command(b"SADD", b"t", b"x") + command(b"SCARD", b"t")
                )
            replies = [decode(reply) for reply in await client.wait(240)]
            assert replies[1::6] == list(range(1, 41))
            assert (replies[3::6], replies[5::6]) == ([[]] * 40, [1] * 40)

    run(scenario())


def test_each_command_gets_its_own_error() -> None:
    """As for a single command, argument errors come first. The other commands are still answered."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            client.send(command(b"SET", b"t", b"text") + command(b"ZADD", b"z", b"1", b"a"))
            client.send(command(b"ZRANGE", b"t", b"0", b"x") + command(b"ZRANGE", b"t", b"0", b"1"))
            client.send(command(b"ZRANGE", b"z", b"0", b"x") + command(b"ZRANGE", b"z", b"0", b"1"))
            found = [reply.split(b"\r\n")[0][:10] for reply in (await client.wait(6))[2:]]
            assert found == [b"-ERR value", b"-WRONGTYPE", b"-ERR value", b"*1"]
            await cluster.isolate("n1", "n2", "n3")
            client = cluster.connect("n1")
            client.send(command(b"ZCARD", b"z") * 3)
            assert {reply.split()[0] for reply in await client.wait(3)} == {b"-UNAVAILABLE"}

    run(scenario())


@pytest.mark.parametrize("nodes", [1, 3])
def test_long_replies_of_a_pipeline_are_complete_and_in_order(nodes: int) -> None:
    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            client, value = cluster.connect("n1"), bytes(700_000)
            await cluster.connect("n1").call(b"HSET", b"h", b"a", value, b"b", value, b"c", value)
            await cluster.connect("n1").call(b"SADD", b"s", b"x")
            client.send((command(b"HGETALL", b"h") + command(b"SMEMBERS", b"s") + command(b"HLEN", b"h")) * 3)
            everything = [word for name in (b"a", b"b", b"c") for word in (name, value)]
            for reply in (found := [decode(reply) for reply in await client.wait(9)])[::3]:
                assert sorted(reply) == sorted(everything)
            assert (found[1::3], found[2::3]) == ([[b"x"]] * 3, [3] * 3)

    run(scenario())


def test_other_clients_run_between_slow_commands() -> None:
    """Their writes are visible to the later commands of the pipeline."""

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n1")
            await other.call(b"SADD", b"s", *(b"%05d" % number for number in range(20_000)))
            await other.call(b"SCARD", b"s")
            client.send(command(b"SMEMBERS", b"s") * 30)
            await cluster.turns(3)
            other.send(command(b"SADD", b"s", b"y"))
            await cluster.wait_until(lambda: client.transport.received.count(b"*") == 30)
            found = [int(part.partition(b"\r")[0]) for part in client.transport.received.split(b"*")[1:]]
            assert found == sorted(found)
            assert set(found) == {20_000, 20_001}

    run(scenario())


def test_node_without_the_collection_forwards_the_reads_in_one_message() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            holders = cluster.preference(b"z")[:3]
            non_replica = next(name for name in cluster.names if name not in holders)
            client = cluster.connect(non_replica)
            await cluster.connect(non_replica).call(b"ZADD", b"z", b"1", b"a", b"2", b"b")
            await served(cluster)
            found = counted(cluster)
            client.send(command(b"ZRANGE", b"z", b"0", b"-1") * 30)
            assert [decode(reply) for reply in await client.wait(30)] == [[b"a", b"b"]] * 30
            assert found[Kind.CALLS] == 1

    run(scenario())


@pytest.mark.parametrize("seed", range(4))
def test_no_two_clients_get_the_same_element(seed: int) -> None:
    """Clients of all nodes pop concurrently. Those for which no element is left get an empty reply."""

    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(3) as cluster:
            await fill(cluster)
            clients = [cluster.connect(rng.choice(cluster.names)) for _ in range(8)]
            for key, pop in (b"s", b"SPOP"), (b"z", b"ZPOPMIN"):
                counts = [rng.randint(1, 30) for _ in clients]
                before = [len(client.replies()) for client in clients]
                for client, count in zip(clients, counts, strict=True):
                    client.send(command(pop, key) * count)
                popped = []
                for client, first, count in zip(clients, before, counts, strict=True):
                    popped += [decode(reply) for reply in (await client.wait(first + count))[first:]]
                found = [reply[0] if isinstance(reply, list) else reply for reply in popped if reply]
                assert len(popped) == sum(counts)
                assert len(found) == min(sum(counts), len(MEMBERS)) == len(set(found))
                left = await cluster.connect("n2").call(b"SCARD" if key == b"s" else b"ZCARD", key)
                assert decode(left) == len(MEMBERS) - len(found)

    run(scenario())


def test_replies_are_those_of_single_pops() -> None:
    """This holds in RESP2 and RESP3, in order, and mixed with other commands."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster)
            old, new = cluster.connect("n1"), cluster.connect("n1")
            await new.call(b"HELLO", b"3")
            for client in (old, new):
                client.send(
                    command(b"ZPOPMIN", b"z") * 2 + command(b"ZPOPMAX", b"z") + command(b"ZCARD", b"z")
                )
                client.send(command(b"SPOP", b"none") + command(b"ZPOPMIN", b"none") + command(b"SPOP", b"z"))
            resp2, resp3 = await old.wait(7), (await new.wait(8))[1:]
            assert (resp2[4:6], resp3[4:6]) == ([b"$-1\r\n", b"*0\r\n"], [b"_\r\n", b"*0\r\n"])
            assert resp2[6] == resp3[6]
            assert resp2[6].startswith(b"-WRONGTYPE")
            names = [next(texts_of(reply)) for reply in (*resp2[:3], *resp3[:3])]
            assert sorted(names) == [*MEMBERS[:4], *MEMBERS[-2:]]
            assert resp2[0] == b"*2\r\n$3\r\n%b\r\n$1\r\n%d\r\n" % (names[0], int(names[0]))
            assert resp3[0] == b"*2\r\n$3\r\n%b\r\n,%d\r\n" % (names[3], int(names[3]))

    run(scenario())


def test_pops_of_a_turn_are_one_commit() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster)
            clients, found = (
                [cluster.connect(cluster.preference(b"s")[0]) for _ in range(5)],
                counted(cluster),
            )
            for client in clients:
                client.send(command(b"SPOP", b"s") * 20)
            for client in clients:
                assert None not in [decode(reply) for reply in await client.wait(20)]
            assert found[Kind.SETS] == 2

    run(scenario())


def test_each_pop_is_refused_without_a_quorum() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster)
            await cluster.isolate("n1", "n2", "n3")
            client = cluster.connect("n1")
            client.send(command(b"SPOP", b"s") * 3)
            assert {reply.split()[0] for reply in await client.wait(3)} == {b"-UNAVAILABLE"}
            await cluster.heal()
            assert decode(await cluster.connect("n1").call(b"SCARD", b"s")) == len(MEMBERS)

    run(scenario())
