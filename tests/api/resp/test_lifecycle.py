"""RESP server shutdown, and clients that share a turn."""

from __future__ import annotations

import asyncio

from tests.api.resp_node import NIL, OK, HandWorker, command, configuration, running


def test_stop_waits_for_pending_replies_even_if_the_server_was_idle_before() -> None:
    """Regression: "no clients left" was latched whenever it became true, so a later stop did not wait at all,
    and replies waiting for an fsync or a slow reader were lost. It is now evaluated at the stop."""

    async def scenario() -> None:
        worker = HandWorker(by_hand=True)
        async with running(configuration(storage={"sync": "always"}), worker=worker) as world:
            early = world.connect()
            early.transport.close()
            await world.settle()
            client = world.connect()
            client.send(command(b"SET", b"k", b"v"))
            await world.settle()
            stopping = asyncio.ensure_future(world.server.stop(60))
            await world.settle()
            assert not stopping.done()
            worker.run()
            await stopping
            assert client.replies() == [OK]
            assert client.closed

    asyncio.run(scenario())


def test_read_in_the_same_turn_as_a_write_does_not_register_its_bucket() -> None:
    """Regression: one SET in a turn registered the buckets of all readers in that turn. Each costs memory and
    log space forever, and clients choose the names freely. Now only a write registers its bucket."""

    async def scenario() -> None:
        async with running() as world:
            writer, reader = world.connect(), world.connect()
            await reader.call(b"SELECT", b"9")
            writer.send(command(b"SET", b"k", b"v"))
            reader.send(command(b"GET", b"k"))
            assert await writer.wait(1) == [OK]
            assert await reader.wait(2) == [OK, NIL]
            assert world.node.buckets.listed() == [b"0"]

    asyncio.run(scenario())
