"""Blocked clients are served in order of arrival, and cause no traffic while they wait."""

from __future__ import annotations

import pytest

from sadik.comms.messages import Kind
from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.api.typed_replies import blocked_client, words
from tests.commands.messages import counted, served
from tests.node.cluster import Cluster, run


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_clients_of_all_nodes_are_served_in_the_order_of_their_arrival(nodes):
    async def scenario():
        async with Cluster(nodes) as cluster:
            pusher = (await served(cluster))["n1"]
            clients = [
                await blocked_client(cluster, cluster.names[number * 2 % nodes], "brpop other q 0")
                for number in range(8)
            ]
            for number, client in enumerate(clients):
                await pusher.call(b"LPUSH", b"q", b"%d" % number)
                assert decode((await client.wait(1))[0]) == [b"q", b"%d" % number]
                await cluster.pass_s(0.02)
            assert await pusher.call(b"EXISTS", b"q") == b":0\r\n"
            assert not any(len(cluster.node(name).watches) for name in cluster.names)

    run(scenario())


def test_many_clients_wait_without_a_message_and_one_push_serves_them():
    async def scenario():
        async with Cluster(3) as cluster:
            pusher = (await served(cluster))["n1"]
            clients = [cluster.connect(cluster.names[number % 3]) for number in range(600)]
            for client in clients:
                client.send(command(b"BLPOP", b"q", b"0"))
            await cluster.pass_s(0.1)
            assert b"blocked_clients:200" in await pusher.call(b"INFO", b"clients")
            found = counted(cluster)
            await cluster.pass_s(3)
            assert not any(found[kind] for kind in (Kind.WATCH, Kind.WAKE, Kind.CALLS, Kind.READS, Kind.NEWS))
            values = [b"%d" % number for number in range(600)]
            await pusher.call(b"RPUSH", b"q", *values)
            assert sorted([decode((await client.wait(1))[0])[1] for client in clients]) == sorted(values)

    run(scenario())


@pytest.mark.parametrize(
    ("line", "writes", "reply"),
    [
        ("blpop q 0", ["rpush p a", "rename p q"], [b"q", b"a"]),
        ("blpop q 0", ["rpush p a", "lmove p q left left"], [b"q", b"a"]),
        ("blpop q 0", ["set q text", "del q", "rpush q a"], [b"q", b"a"]),
        ("blpop q 0", ["flushdb", "eval \"redis.call('rpush', 'q', 'a')\" 1 p"], [b"q", b"a"]),
        ("blmove q p left left 0", ["rpush q a"], b"a"),
        ("blmpop 0 2 p q left count 5", ["rpush q a b"], [b"q", [b"a", b"b"]]),
        ("bzpopmax q 0", ["zadd q 1 a 2 b"], [b"q", b"b", b"2"]),
        ("blpop q 1", [], None),
    ],
)
def test_every_write_of_an_element_ends_the_wait(line, writes, reply):
    async def scenario():
        async with Cluster(3) as cluster:
            other = (await served(cluster))["n2"]
            client = await blocked_client(cluster, "n3", line)
            for write in writes:
                await other.call(*words(write))
            assert decode((await client.wait(1))[0]) == reply

    run(scenario())


def test_disconnected_client_takes_no_element():
    async def scenario():
        async with Cluster(3) as cluster:
            other = (await served(cluster))["n2"]
            gone, second = (
                await blocked_client(cluster, "n1", "blpop q 0"),
                await blocked_client(cluster, "n3", "blpop q 0"),
            )
            gone.shut_writing()
            await cluster.pass_s(0.02)
            await other.call(b"RPUSH", b"q", b"a")
            await cluster.pass_s(0.02)
            assert [decode(reply) for reply in second.replies()] == [[b"q", b"a"]]

    run(scenario())


@pytest.mark.parametrize("line", ["blpop q 0", "brpop q 0", "blmpop 0 1 q left count 2"])
def test_elements_are_put_back_if_the_client_disconnects_during_its_first_pop(line):
    async def scenario():
        async with Cluster(3) as cluster:
            other = (await served(cluster))["n2"]
            await other.call(*words("rpush q a b c"))
            cluster.delay = lambda: 0.05
            for name in cluster.names:
                lost = cluster.connect(name)
                lost.send(command(*words(line)))
                await cluster.pass_s(0.01)
                lost.transport.abort()
                await cluster.pass_s(2)
                assert decode(await other.call(*words("lrange q 0 -1"))) == [b"a", b"b", b"c"]

    run(scenario())


def test_elements_of_several_disconnected_clients_all_return_to_the_head():
    """Each is pushed separately, so their order may change."""

    async def scenario():
        async with Cluster(3) as cluster:
            other = (await served(cluster))["n2"]
            await other.call(*words("rpush q a b c"))
            cluster.delay = lambda: 0.05
            lost = [cluster.connect("n3") for _ in range(2)]
            for client in lost:
                client.send(command(*words("blpop q 0")))
            await cluster.pass_s(0.01)
            for client in lost:
                client.transport.abort()
            await cluster.pass_s(2)
            *head, last = decode(await other.call(*words("lrange q 0 -1")))
            assert (sorted(head), last) == ([b"a", b"b"], b"c")

    run(scenario())


def test_blocking_time_does_not_count_for_the_slow_log():
    async def scenario():
        async with Cluster(1) as cluster:
            client = cluster.connect("n1")
            await client.call(b"BLPOP", b"q", b"3")
            assert await client.call(b"SLOWLOG", b"LEN") == b":0\r\n"

    run(scenario())
