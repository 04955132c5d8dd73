"""How a connection between nodes is closed, and how its bytes are passed on."""

from __future__ import annotations

import asyncio
import random
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest
import uvloop

from sadik.comms.connection import PeerConnection
from sadik.comms.link import Link
from sadik.env.clock import SystemClock


def test_write_to_a_just_aborted_connection_is_dropped_silently() -> None:
    """The peer's reset may arrive in the same turn as the write. The link is notified as usual."""
    errors: list[dict[str, Any]] = []

    async def run() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: errors.append(context))
        server = await loop.create_server(asyncio.Protocol, "127.0.0.1", 0)
        host, port = server.sockets[0].getsockname()
        transport, connection = await loop.create_connection(
            lambda: PeerConnection(lambda _: None, timeout_ms=1000), host, port
        )
        transport.abort()
        connection.write(b"a frame")
        for _ in range(3):
            await asyncio.sleep(0)
        server.close()
        await server.wait_closed()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run())
    assert errors == []


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_close_delivers_buffered_bytes_despite_unread_input(
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    """Closing a socket with unread input resets the connection, which discards what the peer has not read
    yet."""

    async def run() -> None:
        loop = asyncio.get_running_loop()
        connections: list[PeerConnection] = []

        def make() -> PeerConnection:
            connections.append(PeerConnection(lambda _: None, timeout_ms=1000))
            return connections[-1]

        server = await loop.create_server(make, "127.0.0.1", 0)
        payload = b"x" * 100_000
        with socket.create_connection(server.sockets[0].getsockname()) as peer:
            async with asyncio.timeout(20):
                while not connections:  # noqa: ASYNC110
                    await asyncio.sleep(0.001)
            connections[0].write(payload)
            # Sent in the same turn as the close, so these bytes stay unread.
            peer.sendall(b"a sign of life")
            connections[0].close()
            peer.settimeout(20)
            received = await loop.run_in_executor(None, read_all, peer)
            assert received == payload
        server.close()
        await server.wait_closed()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(run())


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_closing_a_connection_that_the_peer_has_reset_is_no_error(
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    """The reset arrives between two turns of the loop, so the OS reports "not connected"."""
    errors: list[dict[str, Any]] = []

    async def run() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: errors.append(context))
        connections: list[PeerConnection] = []

        def make() -> PeerConnection:
            connections.append(PeerConnection(lambda _: None, timeout_ms=1000))
            return connections[-1]

        server = await loop.create_server(make, "127.0.0.1", 0)
        peer = socket.create_connection(server.sockets[0].getsockname())
        async with asyncio.timeout(20):
            while not connections:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        peer.close()
        connections[0].close()
        connections[0].abort()
        for _ in range(3):
            await asyncio.sleep(0)
        server.close()
        await server.wait_closed()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(run())
    assert errors == []


def read_all(peer: socket.socket) -> bytes:
    received = bytearray()
    while data := peer.recv(4096):
        received += data
    return bytes(received)


def test_bytes_keep_their_order_when_the_socket_buffer_fills_up() -> None:
    """A link sends straight to its socket only while the event loop has nothing queued."""
    rng, links = random.Random(1), []

    def attach(wire):
        links.append(Link(Mock(), wire, None, payload_bytes_max=1000, clock=SystemClock()))
        return links[0]

    async def run(local, remote) -> None:
        transport, wire = await asyncio.get_running_loop().create_unix_connection(
            lambda: PeerConnection(attach, timeout_ms=1000), sock=local
        )
        sent, received, queues = bytearray(), bytearray(), set()
        for number in range(2000):
            if number < 1000 and number % 100 < 30:
                sent += (data := rng.randbytes(rng.choice((10, 30_000, 70_000))))
                links[0].write(data)
                queues.add(wire.queued_bytes() > 0)
            with suppress(BlockingIOError):
                received += remote.recv(15_000, socket.MSG_DONTWAIT)
            if number % 2:
                await asyncio.sleep(0)
        transport.abort()
        links[0].write(b"too late")
        await asyncio.sleep(0)
        assert (received, queues, remote.recv(100)) == (sent, {False, True}, b"")

    local, remote = socket.socketpair()
    with local, remote, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run(local, remote))


class Wrapper:
    """Delegates everything to a protocol or a stream."""

    def __init__(self, inner: object) -> None:
        self.inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)


class StreamWrapping(Wrapper):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.inner.connection_made(Wrapper(transport))


class Decoding(Wrapper):
    def data_received(self, data: bytes) -> None:
        self.inner.data_received(data.upper())


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize(
    ("wrap", "expected"),
    [
        (Decoding, b"FRAME"),
        (lambda wire: Decoding(StreamWrapping(wire)), b"FRAME"),
        (StreamWrapping, b"frame"),
    ],
)
def test_received_bytes_pass_through_the_wrappers_of_a_transport(new_loop, wrap, expected) -> None:
    """``set_protocol`` would remove a wrapper from the socket. uvloop caches ``data_received``."""

    async def run(local, remote) -> bytes:
        loop, link = asyncio.get_running_loop(), Mock()
        received = loop.create_future()
        link.stream.receive = received.set_result
        transport, _ = await loop.create_unix_connection(
            lambda: wrap(PeerConnection(lambda _: link, timeout_ms=1000)), sock=local
        )
        remote.sendall(b"frame")
        try:
            return await asyncio.wait_for(received, 20)
        finally:
            transport.abort()

    local, remote = socket.socketpair()
    with local, remote, asyncio.Runner(loop_factory=new_loop) as runner:
        assert runner.run(run(local, remote)) == expected


def test_event_loop_calls_the_link_of_a_plain_stream_directly() -> None:
    """A method in between would cost a Python call per packet."""

    async def run(local, remote) -> str:
        loop, link = asyncio.get_running_loop(), Mock()
        caller = loop.create_future()
        link.stream.receive = lambda _: caller.set_result(sys._getframe(1).f_code.co_name)
        transport, _ = await loop.create_unix_connection(
            lambda: PeerConnection(lambda _: link, timeout_ms=1000), sock=local
        )
        remote.sendall(b"frame")
        try:
            return await asyncio.wait_for(caller, 20)
        finally:
            transport.abort()

    local, remote = socket.socketpair()
    with local, remote:
        assert uvloop.run(run(local, remote)) != "data_received"
