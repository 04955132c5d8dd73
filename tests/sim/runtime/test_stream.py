"""One end of a simulated connection, as its protocol sees it."""

from __future__ import annotations

import asyncio

import pytest

from sadik.sim.runtime.stream import WINDOW_BYTES
from tests.sim.hosts import A, B, Hosts, hosts


@pytest.mark.parametrize("how", ["close", "write_eof"])
def test_close_delivers_buffered_bytes_and_then_eof(how: str) -> None:
    """After a full close, or a half close that the peer answers by closing, nothing of the connection
    remains."""

    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        client.transport.write(b"last words")
        getattr(client.transport, how)()
        client.transport.write(b"too late")
        await asyncio.sleep(1)
        assert server.data == b"last words"
        assert server.eof
        assert client.eof == (how == "write_eof")
        assert client.lost == server.lost == [None]
        assert pair.network.reset(A, B) == pair.network.reset(B, A) == 0

    hosts(scenario)


def test_an_abort_resets_the_other_end() -> None:
    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        client.transport.abort()
        await asyncio.sleep(1)
        assert client.lost == [None]
        assert isinstance(server.lost[0], ConnectionResetError)

    hosts(scenario)


def test_writer_is_paused_while_its_peer_does_not_read() -> None:
    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        server.transport.pause_reading()
        for _ in range(10):
            client.transport.write(bytes(WINDOW_BYTES // 4))
        await asyncio.sleep(1)
        assert client.paused == 1
        assert client.transport.get_write_buffer_size() > 0
        assert not server.data
        server.transport.resume_reading()
        await asyncio.sleep(1)
        assert client.paused == 0
        assert len(server.data) == 10 * (WINDOW_BYTES // 4)

    hosts(scenario)


def test_a_writer_is_paused_one_byte_beyond_the_window_and_its_buffer() -> None:
    async def scenario(pair: Hosts) -> None:
        client, _ = await pair.connect()
        client.transport.set_write_buffer_limits(high=1000)
        client.transport.write(bytes(WINDOW_BYTES + 1000))
        assert client.paused == 0
        client.transport.write(b"x")
        assert client.paused == 1

    hosts(scenario)


def test_write_to_a_vanished_peer_causes_a_reset() -> None:
    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        server.transport.vanish(silent=True)
        client.transport.write(b"hello")
        await asyncio.sleep(1)
        assert isinstance(client.lost[0], ConnectionResetError)

    hosts(scenario)
