"""Listeners: a burst of new clients is accepted at once, and TCP keepalive detects vanished clients."""

from __future__ import annotations

import asyncio
import errno
import socket

import pytest
import uvloop

from sadik.api.listening import Listener, listen
from sadik.settings import Address


class AcceptedProtocol(asyncio.Protocol):
    def __init__(self, arrivals: asyncio.Queue[asyncio.BaseTransport]) -> None:
        self.connection_made = arrivals.put_nowait


class AcceptedConnections:
    """A protocol factory that collects the connections that a listener has accepted."""

    def __init__(self) -> None:
        self.arrivals: asyncio.Queue[asyncio.BaseTransport] = asyncio.Queue()

    def __call__(self) -> asyncio.Protocol:
        return AcceptedProtocol(self.arrivals)

    async def meet(self, count: int) -> list[asyncio.BaseTransport]:
        async with asyncio.timeout(10):
            return [await self.arrivals.get() for _ in range(count)]


def connect_clients(listener: Listener, count: int) -> list[socket.socket]:
    """Clients whose connections wait in the accept queue."""
    return [socket.create_connection(listener.address, timeout=5) for _ in range(count)]


async def close_all(*connections: asyncio.BaseTransport | socket.socket) -> None:
    for connection in connections:
        connection.close()
    for _ in range(5):
        await asyncio.sleep(0)


def test_hundred_clients_are_accepted_within_a_few_turns() -> None:
    """A turn can be long on a busy server."""

    async def scenario() -> None:
        accepted = AcceptedConnections()
        listener = await listen(accepted, Address("127.0.0.1", 0))
        clients = connect_clients(listener, 100)
        for _ in range(10):
            await asyncio.sleep(0)
        assert accepted.arrivals.qsize() == 100
        listener.close()
        await close_all(*clients, *await accepted.meet(100))

    uvloop.run(scenario())


def test_accepted_connections_get_the_current_keepalive_setting() -> None:
    """The kernel sends the probes; each connection uses the setting at the time it was accepted."""

    async def scenario() -> None:
        accepted = AcceptedConnections()
        listener = await listen(accepted, Address("127.0.0.1", 0))
        settings = []
        for seconds in (None, 60, 1, 100_000, 0):
            if seconds is not None:
                listener.keep_alive(seconds)
            clients = connect_clients(listener, 1)
            (transport,) = await accepted.meet(1)
            sock = transport.get_extra_info("socket")
            alive = sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            names = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
            settings.append([alive, *(sock.getsockopt(socket.IPPROTO_TCP, name) for name in names)])
            await close_all(*clients, transport)
        assert settings[:4] == [[1, 300, 100, 3], [1, 60, 20, 3], [1, 1, 1, 3], [1, 32767, 10922, 3]]
        assert settings[4][0] == 0
        listener.close()

    uvloop.run(scenario())


def test_closed_listener_releases_its_port() -> None:
    """At once, so that the next start of a node can bind it."""

    async def scenario() -> None:
        accepted = AcceptedConnections()
        listener = await listen(accepted, Address("127.0.0.1", 0))
        (late,) = connect_clients(listener, 1)
        listener.close()
        again = await listen(accepted, listener.address)
        again.close()
        with pytest.raises(ConnectionResetError):
            late.recv(1)
        await close_all(late)
        assert accepted.arrivals.empty()

    uvloop.run(scenario())


def test_clients_are_accepted_one_by_one_if_bulk_accept_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    """Running out of descriptors is left to the event loop, which detects it and backs off."""

    attempts = []

    def out_of_descriptors(listener: socket.socket) -> object:
        attempts.append(listener)
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket.socket, "accept", out_of_descriptors)

    async def scenario() -> None:
        accepted = AcceptedConnections()
        listener = await listen(accepted, Address("127.0.0.1", 0))
        clients = connect_clients(listener, 3)
        transports = await accepted.meet(3)
        assert [t.get_extra_info("peername") for t in transports] == [c.getsockname() for c in clients]
        assert len(attempts) == 3, "one failed bulk accept per client"
        listener.close()
        await close_all(*clients, *transports)

    uvloop.run(scenario())


def test_a_node_that_sheds_load_opens_the_newest_connections_first() -> None:
    async def scenario() -> None:
        accepted, shed = AcceptedConnections(), []
        listener = await listen(accepted, Address("127.0.0.1", 0))
        listener.is_shedding, listener.on_shed = lambda: True, lambda: shed.append(1)
        clients = connect_clients(listener, 140)
        transports = await accepted.meet(129)
        assert clients[-1].getsockname() in [
            transport.get_extra_info("peername") for transport in transports[:5]
        ]
        assert [client.recv(1) for client in clients[1:12]] == [b""] * len(shed)
        listener.close()
        await close_all(*clients, *transports)

    uvloop.run(scenario())
