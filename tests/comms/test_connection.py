"""Connections between nodes: their ends."""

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


def test_bytes_for_a_connection_that_has_just_ended_go_nowhere() -> None:
    """The other side's reset may come in the turn that wrote them; the link is told as always."""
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
def test_last_words_arrive_though_the_other_side_speaks_too(
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    """A socket closed with unread bytes resets the connection, and takes back what was not read yet."""

    async def run() -> None:
        loop = asyncio.get_running_loop()
        made: list[PeerConnection] = []

        def make() -> PeerConnection:
            made.append(PeerConnection(lambda _: None, timeout_ms=1000))
            return made[-1]

        server = await loop.create_server(make, "127.0.0.1", 0)
        words = b"x" * 100_000
        with socket.create_connection(server.sockets[0].getsockname()) as peer:
            async with asyncio.timeout(20):
                while not made:  # noqa: ASYNC110
                    await asyncio.sleep(0.001)
            made[0].write(words)
            # In one step with the end: nobody reads it any more.
            peer.sendall(b"a sign of life")
            made[0].close()
            peer.settimeout(20)
            heard = await loop.run_in_executor(None, read_all, peer)
            assert heard == words
        server.close()
        await server.wait_closed()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(run())


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_end_of_a_connection_that_the_other_side_has_reset_is_no_error(
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    """Its reset comes between two steps of the loop: the system says "not connected" then."""
    errors: list[dict[str, Any]] = []

    async def run() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: errors.append(context))
        made: list[PeerConnection] = []

        def make() -> PeerConnection:
            made.append(PeerConnection(lambda _: None, timeout_ms=1000))
            return made[-1]

        server = await loop.create_server(make, "127.0.0.1", 0)
        peer = socket.create_connection(server.sockets[0].getsockname())
        async with asyncio.timeout(20):
            while not made:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        peer.close()
        made[0].close()
        made[0].abort()
        for _ in range(3):
            await asyncio.sleep(0)
        server.close()
        await server.wait_closed()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(run())
    assert errors == []


def read_all(peer: socket.socket) -> bytes:
    heard = bytearray()
    while data := peer.recv(4096):
        heard += data
    return bytes(heard)


def test_bytes_keep_their_order_when_the_socket_is_full_at_times() -> None:
    """A link sends straight to its socket only while the event loop has nothing queued."""
    rng, links = random.Random(1), []

    def attach(wire):
        links.append(Link(Mock(), wire, None, payload_bytes_max=1000, clock=SystemClock()))
        return links[0]

    async def run(near, far) -> None:
        transport, wire = await asyncio.get_running_loop().create_unix_connection(
            lambda: PeerConnection(attach, timeout_ms=1000), sock=near
        )
        sent, received, queues = bytearray(), bytearray(), set()
        for number in range(2000):
            if number < 1000 and number % 100 < 30:
                sent += (data := rng.randbytes(rng.choice((10, 30_000, 70_000))))
                links[0].write(data)
                queues.add(wire.queued_bytes() > 0)
            with suppress(BlockingIOError):
                received += far.recv(15_000, socket.MSG_DONTWAIT)
            if number % 2:
                await asyncio.sleep(0)
        transport.abort()
        links[0].write(b"too late")
        await asyncio.sleep(0)
        assert (received, queues, far.recv(100)) == (sent, {False, True}, b"")

    near, far = socket.socketpair()
    with near, far, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run(near, far))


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

    async def run(near, far) -> bytes:
        loop, link = asyncio.get_running_loop(), Mock()
        received = loop.create_future()
        link.stream.receive = received.set_result
        transport, _ = await loop.create_unix_connection(
            lambda: wrap(PeerConnection(lambda _: link, timeout_ms=1000)), sock=near
        )
        far.sendall(b"frame")
        try:
            return await asyncio.wait_for(received, 20)
        finally:
            transport.abort()

    near, far = socket.socketpair()
    with near, far, asyncio.Runner(loop_factory=new_loop) as runner:
        assert runner.run(run(near, far)) == expected


def test_event_loop_calls_the_link_of_a_plain_stream_directly() -> None:
    """A method in between would cost a Python call per packet."""

    async def run(near, far) -> str:
        loop, link = asyncio.get_running_loop(), Mock()
        caller = loop.create_future()
        link.stream.receive = lambda _: caller.set_result(sys._getframe(1).f_code.co_name)
        transport, _ = await loop.create_unix_connection(
            lambda: PeerConnection(lambda _: link, timeout_ms=1000), sock=near
        )
        far.sendall(b"frame")
        try:
            return await asyncio.wait_for(caller, 20)
        finally:
            transport.abort()

    near, far = socket.socketpair()
    with near, far:
        assert uvloop.run(run(near, far)) != "data_received"
