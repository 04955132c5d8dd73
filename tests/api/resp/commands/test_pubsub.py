"""SUBSCRIBE and related commands, reply by reply, in RESP2 and RESP3."""

from __future__ import annotations

import asyncio

import pytest

from tests.api.cluster_port import slot_cluster
from tests.api.resp_harness import Harness, Redis, decode
from tests.api.resp_node import NIL, OK, bulk, command, pubsub_reply, running
from tests.node.cluster import Cluster, run


def test_subscriber_with_resp2_only_listens() -> None:
    """RESP2 cannot tell other replies from messages; RESET makes the connection an ordinary one."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            refusal = (
                b"-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
                b"allowed in this context\r\n"
            )
            for line, replies in (
                (b"UNSUBSCRIBE", [pubsub_reply(b"unsubscribe", None, 0)]),
                (b"MULTI", [OK]),
                (b"SUBSCRIBE a", [b"-ERR Command not allowed inside a transaction\r\n"]),
                (b"DISCARD", [OK]),
                (
                    b"SUBSCRIBE a a b",
                    [pubsub_reply(b"subscribe", name, n) for name, n in ((b"a", 1), (b"a", 1), (b"b", 2))],
                ),
                (b"PSUBSCRIBE " + b"x" * 1025, [b"-ERR pattern is longer than 1024 bytes\r\n"]),
                (b"PING", [pubsub_reply(b"pong", b"")]),
                (b"PING x", [pubsub_reply(b"pong", b"x")]),
                (b"GET key", [refusal]),
                (b"RESET", [b"+RESET\r\n"]),
                (b"PING", [b"+PONG\r\n"]),
                (b"GET key", [NIL]),
                (b"PUBSUB CHANNELS", [b"*0\r\n"]),
            ):
                before = len(client.replies())
                client.send(line + b"\r\n")
                assert (await client.wait(before + len(replies)))[before:] == replies, line

    asyncio.run(scenario())


def test_subscriber_with_resp3_can_still_run_commands() -> None:
    """Messages have their own push type and come between replies, even in a pipeline."""

    async def scenario() -> None:
        async with running() as world:
            client = world.connect()
            await client.call(b"HELLO", b"3")
            client.send(
                *(
                    b"SUBSCRIBE a\r\nSET key value\r\nPUBLISH a x\r\n",
                    b"GET key\r\nUNSUBSCRIBE\r\nPUBLISH a y\r\n",
                )
            )
            assert (await client.wait(8))[1:] == [
                b">" + pubsub_reply(b"subscribe", b"a", 1)[1:],
                OK,
                b">" + pubsub_reply(b"message", b"a", b"x")[1:],
                b":1\r\n",
                bulk(b"value"),
                b">" + pubsub_reply(b"unsubscribe", b"a", 0)[1:],
                b":0\r\n",
            ]

    asyncio.run(scenario())


async def connect_pubsub(cluster: Cluster) -> None:
    """Connect the nodes' pub/sub services to their peers, as a node process does at startup."""
    for name in cluster.names:
        cluster.connect(name)
        instance = cluster.running[name]
        assert instance.server is not None
        instance.server.pubsub.connect(instance.node.peers)
    for name in cluster.names[1:]:
        await cluster.isolate(name)
        await cluster.heal()


def test_pubsub_introspection_covers_all_nodes() -> None:
    """Programs connected to different nodes use it to count each other."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await connect_pubsub(cluster)
            clients = [cluster.connect(name) for name in cluster.names]
            await clients[1].call(b"SUBSCRIBE", b"news")
            await clients[2].call(b"SUBSCRIBE", b"news")
            await cluster.connect("n3").call(b"SUBSCRIBE", b"new")
            await cluster.connect("n2").call(b"PSUBSCRIBE", b"n*")
            await cluster.connect("n3").call(b"PSUBSCRIBE", b"n*")
            await cluster.connect("n3").call(b"PSUBSCRIBE", b"m*")
            local = clients[0]
            assert await local.call(b"PUBSUB", b"NUMSUB", b"news", b"none", b"new") == pubsub_reply(
                *(b"news", 2, b"none", 0, b"new", 1)
            )
            assert await local.call(b"PUBSUB", b"NUMSUB") == b"*0\r\n"
            assert set(decode(await local.call(b"PUBSUB", b"CHANNELS"))) == {b"news", b"new"}
            assert decode(await local.call(b"PUBSUB", b"CHANNELS", b"*s")) == [b"news"]
            assert await local.call(b"PUBSUB", b"NUMPAT") == b":2\r\n"
            assert await local.call(b"PUBSUB", b"PATTERNS") == b"*0\r\n"
            in_batch = [await local.call(*line.split()) for line in (b"MULTI", b"PUBSUB NUMPAT", b"EXEC")]
            assert in_batch[2] == b"*1\r\n:2\r\n"

            await cluster.isolate("n3")
            assert await local.call(b"PUBSUB", b"NUMSUB", b"news", b"new") == pubsub_reply(
                b"news", 1, b"new", 0
            )
            assert await local.call(b"PUBSUB", b"NUMPAT") == b":1\r\n"

    run(scenario())


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("word", [b"SUBSCRIBE", b"PSUBSCRIBE"])
def test_no_later_command_overtakes_subscriptions(nodes: int, word: bytes) -> None:
    """Celery sends many subscriptions, does not wait for them, and reads the result on another connection."""

    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            await connect_pubsub(cluster)
            subscriber, worker = cluster.connect("n1"), cluster.connect("n1")
            names = [b"task%d" % number for number in range(200)]
            subscriber.send(*[command(word, name) + command(b"UNSUBSCRIBE", b"none") for name in names])
            assert await worker.call(b"PUBLISH", names[-1], b"done") == b":1\r\n"
            *confirmations, message = map(decode, await subscriber.wait(401))
            assert confirmations[::2] == [[word.lower(), name, at + 1] for at, name in enumerate(names)]
            assert message[-2:] == [names[-1], b"done"]

    run(scenario())


@pytest.mark.parametrize("keeps_one", [True, False], ids=["beside another", "after a gap"])
@pytest.mark.parametrize("publisher", ["n1", "n2"])
def test_no_message_overtakes_a_subscription_that_waits_for_its_turn(publisher: str, keeps_one: bool) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await connect_pubsub(cluster)
            subscriber, worker = cluster.connect("n1"), cluster.connect(publisher)
            await subscriber.call(b"SUBSCRIBE", b"first")
            await subscriber.call(b"UNSUBSCRIBE", b"none" if keeps_one else b"first")
            await worker.call(b"PUBLISH", b"other", b"unheard")
            await cluster.pass_s(0.1)
            cluster.running["n1"].server.batcher.window.on_sent("requests that the next turn waits for")
            # The worker's connection is the first in the turn, but its command is complete last.
            request = command(b"PUBLISH", b"task", b"done")
            worker.send(request[:1])
            subscriber.send(command(b"SUBSCRIBE", b"task"))
            worker.send(request[1:])
            await cluster.pass_s(0.1)
            assert subscriber.replies()[2:] == [
                pubsub_reply(b"subscribe", b"task", 1 + keeps_one),
                pubsub_reply(b"message", b"task", b"done"),
            ]

    run(scenario())


def test_a_subscription_gets_no_message_whose_publish_was_answered_before() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await connect_pubsub(cluster)
            await cluster.connect("n1").call(b"SUBSCRIBE", b"other")
            client = cluster.connect("n1")
            client.send(command(b"PUBLISH", b"task", b"early"), command(b"SUBSCRIBE", b"task"))
            await cluster.pass_s(0.1)
            assert client.replies() == [b":0\r\n", pubsub_reply(b"subscribe", b"task", 1)]

    run(scenario())


def test_a_subscription_counts_while_an_earlier_one_waits_for_a_silent_node() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await connect_pubsub(cluster)
            subscriber, worker = cluster.connect("n1"), cluster.connect("n1")
            cluster.cut("n3")
            subscriber.send(command(b"SUBSCRIBE", b"a"))
            await cluster.pass_s(0.1)
            subscriber.send(command(b"SUBSCRIBE", b"b"), command(b"PING"))
            await worker.call(b"PUBLISH", b"b", b"done")
            await cluster.pass_s(3)
            assert subscriber.replies() == [
                pubsub_reply(b"subscribe", b"a", 1),
                pubsub_reply(b"subscribe", b"b", 2),
                pubsub_reply(b"message", b"b", b"done"),
                pubsub_reply(b"pong", b""),
            ]

    run(scenario())


def test_messages_wait_for_the_confirmation_while_a_node_is_silent() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await connect_pubsub(cluster)
            subscriber, worker = cluster.connect("n1"), cluster.connect("n1")
            cluster.cut("n3")
            subscriber.send(command(b"SUBSCRIBE", b"a"), command(b"PING"))
            for text in (b"1", b"2"):
                assert await worker.call(b"PUBLISH", b"a", text) == b":1\r\n"
            assert subscriber.replies() == []
            assert await subscriber.wait(4) == [
                pubsub_reply(b"subscribe", b"a", 1),
                pubsub_reply(b"message", b"a", b"1"),
                pubsub_reply(b"message", b"a", b"2"),
                pubsub_reply(b"pong", b""),
            ]

    run(scenario())


@pytest.mark.parametrize("protocol", [2, 3])
def test_sharded_channels_answer_as_in_redis(sadik: Harness, redis_7_2: Redis, protocol: int) -> None:
    sadik("HELLO", protocol)
    redis_7_2("HELLO", protocol)
    for line in (
        *("sunsubscribe", "ssubscribe", "ssubscribe a", "get k", "ping", "subscribe b", "ssubscribe c"),
        *("pubsub shardchannels a*", "pubsub channels", "pubsub shardnumsub a b", "spublish b x"),
        *("publish a x", "unsubscribe", "unsubscribe", "psubscribe *", "spublish b x", "sunsubscribe a"),
        *("sunsubscribe", "sunsubscribe", "ssubscribe a", "reset", "pubsub shardchannels", "spublish a x"),
    ):
        assert sadik(*line.split()) == redis_7_2(*line.split()), line


def test_sharded_messages_reach_both_ports_of_all_nodes() -> None:
    async def scenario() -> None:
        async with slot_cluster(3) as cluster:
            subscribers = [
                connect(name) for name in cluster.names for connect in (cluster.connect, cluster.client)
            ]
            for client in subscribers:
                assert await client.call(b"SSUBSCRIBE", b"a") == pubsub_reply(b"ssubscribe", b"a", 1)
            ordinary, local = cluster.connect("n2"), cluster.connect("n1")
            await ordinary.call(b"SUBSCRIBE", b"a")
            assert await local.call(b"SPUBLISH", b"a", b"1") == b":2\r\n"
            for line in (b"MULTI", b"INCR n", b"SPUBLISH a 2", b"EXEC"):
                await local.call(*line.split())
            script = b"redis.call('incr', KEYS[1]) redis.call('spublish', 'a', 3)"
            await local.call(b"EVAL", script + b" error('undone')", b"1", b"n")
            await local.call(b"EVAL", script, b"1", b"n")
            await local.call(b"PUBLISH", b"a", b"4")
            await cluster.pass_s(0.1)
            for client in subscribers:
                assert client.replies()[1:] == [pubsub_reply(b"smessage", b"a", b"%d" % n) for n in (1, 2, 3)]
            assert ordinary.replies()[1:] == [pubsub_reply(b"message", b"a", b"4")]
            assert await local.call(b"PUBSUB", b"SHARDNUMSUB", b"a") == pubsub_reply(b"a", 6)
            assert await cluster.client("n1").call(b"PUBSUB", b"SHARDNUMSUB", b"a") == pubsub_reply(b"a", 2)

    run(scenario())
