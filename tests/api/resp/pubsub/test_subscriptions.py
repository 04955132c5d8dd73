"""PUBLISH, SUBSCRIBE and related commands: replies byte by byte, limits, and the protocol between nodes."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from sadik.api.resp.pubsub.subscriptions import PubSub
from sadik.commands.core.session import Session
from sadik.comms.messages import DATA, Kind
from tests.api.resp_node import configuration, pubsub_reply, running
from tests.comms.worlds import A, B, PeerPair, until
from tests.network import run


def test_subscriber_that_does_not_read_is_cut_off_and_a_silent_one_stays() -> None:
    async def scenario() -> None:
        limits = {
            "output_bytes_max": 1 << 20,
            "output_soft_bytes_max": 1 << 20,
            "idle_timeout_ms": 1000,
        }
        async with running(configuration(resp=limits)) as world:
            slow, quick, idle, publisher = (world.connect() for _ in range(4))
            for client in (slow, quick):
                assert await client.call(b"SUBSCRIBE", b"a") == pubsub_reply(b"subscribe", b"a", 1)
            for _ in range(3):
                world.clock.now_ms += 2000
                for client in (slow, quick, idle):
                    client.connection.on_tick(world.clock.monotonic_ns())
                await world.settle()
            assert (slow.closed, quick.closed, idle.closed) == (False, False, True)
            slow.transport.taking = False
            receivers = [await publisher.call(b"PUBLISH", b"a", bytes(100_000)) for _ in range(20)]
            assert receivers == [b":2\r\n"] * 11 + [b":1\r\n"] * 9
            assert slow.transport.aborted
            assert await quick.wait(21) == [
                pubsub_reply(b"subscribe", b"a", 1),
                *[pubsub_reply(b"message", b"a", bytes(100_000))] * 20,
            ]
            assert await publisher.call(b"PUBSUB", b"NUMSUB", b"a", b"b") == pubsub_reply(b"a", 1, b"b", 0)

    asyncio.run(scenario())


class PubSubNode:
    """The subscriptions of a node with one RESP2 client, which records what it is sent."""

    def __init__(self, name: str = "") -> None:
        self.pushed: list[bytes] = []
        self.pubsub = PubSub({1: SimpleNamespace(closing=False, push=self.pushed.append)}, name)
        self.session = Session(id=1, address="", local_address="", created_ms=0, authenticated=True)


def test_messages_are_sent_only_to_nodes_with_subscribers() -> None:
    """A node announces its first subscription before confirming it. After its last one has ended, it tells
    the sender of the next message to stop."""

    async def scenario() -> None:
        pair = PeerPair()
        local, remote = PubSubNode(), PubSubNode()
        local.pubsub.connect(pair.a)
        remote.pubsub.connect(pair.b)
        await pair.link()
        sent: list[int] = []
        send = pair.a.send
        pair.a.send = lambda node, kind, request, parts, lane=DATA: (
            sent.append(kind) or send(node, kind, request, parts, lane)
        )
        local.pubsub.publish(b"c", b"unheard", b"0")
        assert sent == []
        for name in (b"c", b"d"):
            assert remote.pubsub.subscribe(remote.session, [name]) == [1]
            await remote.pubsub.until_announced()
            for number in range(3):
                assert local.pubsub.publish(name, b"%d" % number, b"0") == 0
            await until(lambda: len(remote.pushed) == 3)
            assert remote.pushed == [pubsub_reply(b"message", name, b"%d" % number) for number in range(3)]
            remote.pushed.clear()
            remote.pubsub.leave(remote.session)
            local.pubsub.publish(name, b"too late", b"0")
            await until(lambda: not local.pubsub.listening)
            sent.clear()
            local.pubsub.publish(name, b"unheard", b"0")
            assert sent == []
        assert remote.pushed == []
        await stop_pair(pair)

    run(scenario())


def test_the_first_subscription_of_a_process_gets_the_messages_of_its_siblings_at_once() -> None:
    async def scenario() -> None:
        pair = PeerPair()
        local, remote = PubSubNode(), PubSubNode(f"{A}~2")
        local.pubsub.connect(pair.a)
        remote.pubsub.connect(pair.b)
        await pair.link()
        await remote.pubsub.until_announced()
        local.pubsub.publish(b"other", b"unheard", b"0")
        for _ in range(20):
            await asyncio.sleep(0)
        remote.pubsub.subscribe(remote.session, [b"c"])
        local.pubsub.publish(b"c", b"x", b"0")
        await until(lambda: bool(remote.pushed))
        assert remote.pushed == [pubsub_reply(b"message", b"c", b"x")]
        await stop_pair(pair)

    run(scenario())


def test_node_of_a_version_without_publish_is_sent_no_messages() -> None:
    """Its response to the announcement lets the subscription be confirmed at once."""

    async def scenario() -> None:
        pair = PeerPair()
        local = PubSubNode()
        local.pubsub.connect(pair.a)
        await pair.link()
        async with asyncio.timeout(0.9):
            assert local.pubsub.subscribe(local.session, [b"c"]) == [1]
            await local.pubsub.until_announced()
        assert pair.b.statistics().unasked == 1
        assert local.pubsub.publish(b"c", b"x", b"0") == 1
        assert local.pushed == [pubsub_reply(b"message", b"c", b"x")]
        assert pair.a.is_up(B)
        assert pair.b.is_up(A)
        await asyncio.sleep(0)
        assert pair.b.statistics().unasked == 1
        assert Kind.PUBLISH not in pair.b._delivery.handlers
        await stop_pair(pair)

    run(scenario())


async def stop_pair(pair: PeerPair) -> None:
    for peers in (pair.a, pair.b):
        await peers.stop()
    for transport in pair.transports:
        await transport.stop()


def test_client_with_the_largest_buffer_is_evicted_when_the_total_exceeds_the_budget():
    async def scenario():
        async with running(configuration()) as world:
            publisher, *clients = (world.connect() for _ in range(4))
            await publisher.call(b"CONFIG", b"SET", b"maxmemory-clients", b"3mb")
            await clients[0].call(b"CLIENT", b"NO-EVICT", b"ON")
            for client, count in zip(clients, (40, 25, 10), strict=True):
                await client.call(b"SUBSCRIBE", b"%d" % count)
                client.transport.taking = False
                for _ in range(count):
                    await publisher.call(b"PUBLISH", b"%d" % count, bytes(100_000))
            assert [client.transport.aborted for client in clients] == [False, True, False]

    asyncio.run(scenario())
