"""Edge cases of the client: closing while connecting, silent nodes, and a node of another cluster."""

from __future__ import annotations

import asyncio
import time

import pytest

from sadik.client import Limits, ManyFailed, StaleRead
from sadik.errors import Unavailable
from tests.client.fake_nodes import (
    KEY,
    SILENCE,
    FakeNode,
    bulk,
    client,
    context_of,
    fakes,
    lay_out,
    nothing,
    turns,
    until,
    values,
)


def test_close_while_connecting_does_not_acknowledge_unsent_writes():
    """In a ``put_many`` to several nodes, keys that were never sent must not appear written."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(2)]
        async with fakes(*nodes):
            lay_out(nodes, [[0], [1]], tell=nodes[:1])
            session = await client(nodes[0]).open()
            nodes[1].hello = SILENCE
            keys = [b"%d" % number for number in range(20)]
            writing = asyncio.create_task(session.put_many(dict.fromkeys(keys, b"x")))
            await until(lambda: nodes[1].connected > 0 and bool(nodes[0].commands))
            await turns()
            await session.close()
            with pytest.raises(ManyFailed):
                await writing

    asyncio.run(scenario())


def test_close_while_connecting_raises_unavailable():
    """The caller must not get a CancelledError, since its task was not cancelled."""

    async def scenario() -> None:
        node = FakeNode(nothing)
        async with node:
            session = await client(node).open()
            await node.stop()
            await node.start()
            node.hello = SILENCE
            writing = asyncio.create_task(session.put(b"key", b"x"))
            await until(lambda: node.connected > 1)
            await turns()
            await session.close()
            with pytest.raises(Unavailable):
                await writing

    asyncio.run(scenario())


LIMITS = Limits(timeout_ms=3_000, attempt_timeout_ms=200, in_flight_max=100)


def test_many_reads_survive_a_silent_node():
    """The batch exceeds ``in_flight_max`` for the silent node, and the other replica still answers all of
    it."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: SILENCE), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(nodes[1], limits=LIMITS) as session:
                keys = [b"%d" % number for number in range(101)]
                assert len(await session.get_many(keys)) == 101

    asyncio.run(scenario())


def test_single_reads_survive_a_silent_node():
    """Many tasks send their reads before the client has noticed that the node is silent."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: SILENCE), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(nodes[1], limits=LIMITS) as session:
                found = await asyncio.gather(
                    *(session.get(b"%d" % number) for number in range(500)), return_exceptions=True
                )
                assert [str(result) for result in found if isinstance(result, Exception)] == []

    asyncio.run(scenario())


def test_write_may_take_as_long_as_its_own_timeout():
    """The connection stays open meanwhile, as for a large value on a slow link or disk."""

    async def scenario() -> None:
        node = FakeNode(nothing)
        limits = Limits(timeout_ms=500, refresh_interval_ms=10)
        async with node, client(node, limits=limits) as session:
            node.reads.clear()
            # The node still reads one more command.
            await session.put(b"warm", b"x")
            writing = asyncio.create_task(session.put(b"key", b"x", timeout_ms=10_000))
            late = time.monotonic() + 1.5
            await until(lambda: time.monotonic() > late)
            node.reads.set()
            await writing

    asyncio.run(scenario())


def test_stale_read_is_reported_even_if_the_last_node_tried_is_silent():
    """The error still carries the stale reply."""

    async def scenario() -> None:
        old, new = context_of(KEY, (1, 5)), context_of(KEY, (1, 6))
        nodes = [FakeNode(lambda _: values(new, b"new")) for _ in range(2)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes) as session:
                assert (await session.get(KEY)).value == b"new"
                nodes[0].script = lambda _: values(old, b"old")
                nodes[1].script = lambda _: SILENCE
                with pytest.raises(StaleRead) as caught:
                    await session.get(KEY, timeout_ms=1000)
                assert caught.value.reply.value == b"old"

    asyncio.run(scenario())


def test_layout_of_another_cluster_is_ignored():
    """Otherwise the wrong cluster would acknowledge writes, and they would be lost."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes, limits=Limits(refresh_interval_ms=10)) as session:
                await session.put(b"before", b"x")
                await nodes[2].stop()
                foreign_node = FakeNode(nothing)
                foreign_node.port = nodes[2].port
                async with foreign_node:
                    # Its own cluster has a higher layout version.
                    lay_out([foreign_node], version=7)
                    foreign_node.layout = bulk(
                        foreign_node.layout.split(b"\r\n")[1][:-1] + b', "cluster_id": "b"}'
                    )
                    layout_requests = foreign_node.asked
                    await until(lambda: foreign_node.asked > layout_requests + 3)
                    for number in range(20):
                        await session.put(b"%d" % number, b"x")
                    assert len(foreign_node.commands) == 0, (
                        f"{len(foreign_node.commands)} of 20 writes are lost"
                    )

    asyncio.run(scenario())
