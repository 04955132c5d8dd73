"""Lingering close after a protocol error: the error arrives, and the socket is not kept forever."""

from __future__ import annotations

import asyncio
import socket
from typing import Any, cast

import pytest

from sadik.api.resp.connection import RespConnection
from sadik.commands.core.session import Session
from sadik.commands.monitoring.instruments import RespInstruments
from sadik.config import RespConfig
from sadik.kernels import resp
from sadik.metrics.registry import Registry
from tests.api.resp_node import OK, bulk, command, configuration, running

TICKS_MAX = 30
TOO_LONG = "Protocol error: invalid bulk length"


class Transport(asyncio.Transport):
    """Records the calls made to it, in order."""

    def __init__(self) -> None:
        super().__init__()
        self.done: list[Any] = []

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...

    def resume_reading(self) -> None: ...

    def is_closing(self) -> bool:
        return "close" in self.done

    def write(self, data: Any) -> None:
        self.done.append(bytes(data))

    def write_eof(self) -> None:
        if "eof" not in self.done:
            self.done.append("eof")

    def close(self) -> None:
        self.done.append("close")


class Server:
    """As much of a server as a connection without input needs."""

    def __init__(self) -> None:
        self.limits = RespConfig()
        self.instruments = RespInstruments(Registry())
        self.ready_queue = resp.ReadyQueue(lambda: None, lambda: None)

    def on_open(self, connection: RespConnection) -> None:
        connection.session = Session(id=1, address="", local_address="", created_ms=0, authenticated=True)

    def on_eof(self, connection: RespConnection) -> None: ...

    def on_close(self, connection: RespConnection) -> None: ...

    def allowance_of(self, session: Session) -> None: ...


@pytest.fixture
def connection() -> RespConnection:
    connection = RespConnection(Server())
    connection.connection_made(Transport())
    return connection


def done(connection: RespConnection) -> list[Any]:
    return cast("Transport", connection.transport).done


def test_input_after_the_error_is_discarded_until_eof(connection: RespConnection) -> None:
    """Closing with unread input resets the connection; the reset would overtake the error."""
    connection.send(b"-ERR\r\n")
    connection.linger_after_replies(TOO_LONG)
    for _ in range(3):
        connection.data_received(b"x" * 65536)
    assert done(connection) == [b"-ERR\r\n", "eof"]
    assert len(connection.server.ready_queue) == 0
    assert connection.buffer.received == connection.buffer.buffered() == 0
    # False makes the event loop close the transport.
    assert connection.eof_received() is False


def test_reply_in_flight_is_sent_before_the_close(connection: RespConnection) -> None:
    """Even if another client closes the connection meanwhile, the pending reply is sent."""
    connection.buffer.wait()
    connection.close_after_replies()
    assert done(connection) == []
    connection.send(b"+OK\r\n")
    connection.resume()
    assert done(connection) == [b"+OK\r\n", "close"]


def test_lingering_ends_with_the_first_tick_without_input(connection: RespConnection) -> None:
    """The error may occur just before a tick, so the first tick does not count."""
    connection.linger_after_replies(TOO_LONG)
    connection.linger_tick()
    connection.data_received(b"x")
    connection.linger_tick()
    assert done(connection) == ["eof"]
    connection.linger_tick()
    assert done(connection) == ["eof", "close"]


def test_client_that_keeps_sending_after_the_error_is_closed(connection: RespConnection) -> None:
    """At the next tick, within a second: nothing that it sends will ever be answered."""
    connection.linger_after_replies("Protocol error: invalid multibulk length")
    connection.data_received(b"x")
    assert done(connection) == ["eof"]
    connection.linger_tick()
    assert done(connection) == ["eof", "close"]


def test_client_that_never_stops_sending_its_value_is_closed(connection: RespConnection) -> None:
    """A hostile client keeps a socket for half a minute, and no memory."""
    connection.linger_after_replies(TOO_LONG)
    for tick in range(TICKS_MAX):
        assert "close" not in done(connection), tick
        connection.data_received(b"x")
        connection.linger_tick()
    assert done(connection) == ["eof", "close"]


def test_stopping_node_does_not_wait_for_a_lingering_connection(connection: RespConnection) -> None:
    """A drain closes lingering connections like all others."""
    connection.linger_after_replies(TOO_LONG)
    connection.close_after_replies()
    assert done(connection) == ["eof", "close"]


@pytest.mark.parametrize(
    ("value_bytes", "gets", "sets"),
    [(1 << 20, 20, 20), (2000, 20_000, 0)],
    ids=["large values", "many replies"],
)
def test_client_that_reads_only_after_sending_everything_gets_all_replies(
    value_bytes: int, gets: int, sets: int
) -> None:
    """Most clients send a whole pipeline before they read. A server that stopped reading would deadlock."""

    async def scenario() -> None:
        async with running() as world:
            value = bytes(value_bytes)
            sent = (
                command(b"SET", b"k", value)
                + command(b"GET", b"k") * gets
                + command(b"SET", b"k", value) * sets
            )
            expected = OK + bulk(value) * gets + OK * sets
            loop = asyncio.get_running_loop()
            with socket.create_connection((world.address.host, world.address.port)) as client:
                client.setblocking(False)
                async with asyncio.timeout(30):
                    await loop.sock_sendall(client, sent)
                    received = bytearray()
                    while len(received) < len(expected):
                        received += await loop.sock_recv(client, 1 << 20)
            assert received == expected

    asyncio.run(scenario())


def test_client_that_keeps_sending_and_never_reads_is_cut_off() -> None:
    """Its requests are buffered up to the output limit; then the soft limit's timeout applies."""

    async def scenario() -> None:
        config = configuration(resp={"output_bytes_max": 1 << 20, "output_soft_bytes_max": 1 << 20})
        async with running(config) as world:
            client = world.connect()
            client.transport.taking = False
            client.send(command(b"SET", b"k", bytes(1 << 19)) + command(b"GET", b"k"))
            await world.settle()
            while client.transport.reading:
                client.send(command(b"GET", b"k") * 1000)
                await world.settle()
                assert client.connection.buffer.buffered() < 2 << 20
            for second in range(12):
                assert not client.connection.closing or second > 10
                world.clock.now_ms += 1000
                client.connection.on_tick(world.clock.monotonic_ns())
            assert client.connection.closing

    asyncio.run(scenario())
