"""PUBLISH, SUBSCRIBE and their like: replies byte by byte, limits, and what nodes tell each other."""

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


class Side:
    """The subscriptions of a node with one RESP2 client, which keeps what it is sent."""

    def __init__(self, name: str = "") -> None:
        self.got: list[bytes] = []
        self.pubsub = PubSub({1: SimpleNamespace(closing=False, push=self.got.append)}, name)
        self.session = Session(id=1, address="", local_address="", created_ms=0, authenticated=True)


def test_nodes_send_messages_only_where_somebody_listens() -> None:
    """A node says so before it confirms the first subscription, and answers the first message too many."""

    async def scenario() -> None:
        two = PeerPair()
        here, there = Side(), Side()
        here.pubsub.connect(two.a)
        there.pubsub.connect(two.b)
        await two.link()
        sent: list[int] = []
        send = two.a.send
        two.a.send = lambda node, kind, request, parts, lane=DATA: (
            sent.append(kind) or send(node, kind, request, parts, lane)
        )
        here.pubsub.publish(b"c", b"unheard", b"0")
        assert sent == []
        for name in (b"c", b"d"):
            assert there.pubsub.subscribe(there.session, [name]) == [1]
            await there.pubsub.until_announced()
            for number in range(3):
                assert here.pubsub.publish(name, b"%d" % number, b"0") == 0
            await until(lambda: len(there.got) == 3)
            assert there.got == [pubsub_reply(b"message", name, b"%d" % number) for number in range(3)]
            there.got.clear()
            there.pubsub.leave(there.session)
            here.pubsub.publish(name, b"too late", b"0")
            await until(lambda: not here.pubsub.listening)
            sent.clear()
            here.pubsub.publish(name, b"unheard", b"0")
            assert sent == []
        assert there.got == []
        await end(two)

    run(scenario())


def test_the_first_subscription_of_a_process_gets_the_messages_of_its_siblings_at_once() -> None:
    async def scenario() -> None:
        two = PeerPair()
        here, there = Side(), Side(f"{A}~2")
        here.pubsub.connect(two.a)
        there.pubsub.connect(two.b)
        await two.link()
        await there.pubsub.until_announced()
        here.pubsub.publish(b"other", b"unheard", b"0")
        for _ in range(20):
            await asyncio.sleep(0)
        there.pubsub.subscribe(there.session, [b"c"])
        here.pubsub.publish(b"c", b"x", b"0")
        await until(lambda: bool(there.got))
        assert there.got == [pubsub_reply(b"message", b"c", b"x")]
        await end(two)

    run(scenario())


def test_node_of_a_version_without_publish_is_left_alone() -> None:
    """Its answer confirms the subscription at once, and it is sent no message."""

    async def scenario() -> None:
        two = PeerPair()
        here = Side()
        here.pubsub.connect(two.a)
        await two.link()
        async with asyncio.timeout(0.9):
            assert here.pubsub.subscribe(here.session, [b"c"]) == [1]
            await here.pubsub.until_announced()
        assert two.b.statistics().unasked == 1
        assert here.pubsub.publish(b"c", b"x", b"0") == 1
        assert here.got == [pubsub_reply(b"message", b"c", b"x")]
        assert two.a.is_up(B)
        assert two.b.is_up(A)
        await asyncio.sleep(0)
        assert two.b.statistics().unasked == 1
        assert Kind.PUBLISH not in two.b._delivery.handlers
        await end(two)

    run(scenario())


async def end(two: PeerPair) -> None:
    for peers in (two.a, two.b):
        await peers.stop()
    for transport in two.transports:
        await transport.stop()


def test_the_largest_buffer_goes_first_when_all_together_exceed_the_budget():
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
