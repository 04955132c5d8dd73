"""A client at its edges: closed, opened twice, behind a silent node, at another cluster's address."""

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


def test_closing_while_a_connection_opens_is_no_acknowledgement():
    """put_many to several nodes: what was never sent must not look written."""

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


def test_closing_while_a_connection_opens_is_unavailable():
    """And no cancellation of a task that nobody cancelled."""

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
    """More of them than may be in flight to it: the other replica answers, as for few."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: SILENCE), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(nodes[1], limits=LIMITS) as session:
                keys = [b"%d" % number for number in range(101)]
                assert len(await session.get_many(keys)) == 101

    asyncio.run(scenario())


def test_single_reads_survive_a_silent_node():
    """Those of many tasks that came in its first moment of silence."""

    async def scenario() -> None:
        nodes = [FakeNode(lambda _: SILENCE), FakeNode(nothing)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(nodes[1], limits=LIMITS) as session:
                found = await asyncio.gather(
                    *(session.get(b"%d" % number) for number in range(500)), return_exceptions=True
                )
                assert [str(one) for one in found if isinstance(one, Exception)] == []

    asyncio.run(scenario())


def test_write_has_the_time_that_its_caller_gives():
    """A big value on a slow line, a slow disk: the connection is not cut meanwhile."""

    async def scenario() -> None:
        node = FakeNode(nothing)
        limits = Limits(timeout_ms=500, refresh_interval_ms=10)
        async with node, client(node, limits=limits) as session:
            node.reads.clear()
            # One more command is read yet.
            await session.put(b"warm", b"x")
            writing = asyncio.create_task(session.put(b"key", b"x", timeout_ms=10_000))
            late = time.monotonic() + 1.5
            await until(lambda: time.monotonic() > late)
            node.reads.set()
            await writing

    asyncio.run(scenario())


def test_stale_read_is_told_whoever_was_asked_last():
    """What the cluster shows comes with the error: a silent node does not take that away."""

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


def test_layout_of_another_cluster_is_not_taken():
    """Writes would be acknowledged, and be where nobody looks for them."""

    async def scenario() -> None:
        nodes = [FakeNode(nothing) for _ in range(3)]
        async with fakes(*nodes):
            lay_out(nodes)
            async with client(*nodes, limits=Limits(refresh_interval_ms=10)) as session:
                await session.put(b"before", b"x")
                await nodes[2].stop()
                stranger = FakeNode(nothing)
                stranger.port = nodes[2].port
                async with stranger:
                    # Its own cluster has changed its layout more often.
                    lay_out([stranger], version=7)
                    stranger.layout = bulk(stranger.layout.split(b"\r\n")[1][:-1] + b', "cluster_id": "b"}')
                    asked = stranger.asked
                    await until(lambda: stranger.asked > asked + 3)
                    for number in range(20):
                        await session.put(b"%d" % number, b"x")
                    assert len(stranger.commands) == 0, f"{len(stranger.commands)} of 20 writes are lost"

    asyncio.run(scenario())
