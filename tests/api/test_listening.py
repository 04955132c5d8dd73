"""Listeners: a crowd of new clients is let in at once, and one that vanished does not keep its place."""

from __future__ import annotations

import asyncio
import errno
import socket

import pytest
import uvloop

from sadik.api.listening import Listener, listen
from sadik.settings import Address


class Guest(asyncio.Protocol):
    def __init__(self, came: asyncio.Queue[asyncio.BaseTransport]) -> None:
        self.connection_made = came.put_nowait


class Guests:
    """Those whom a listener has let in."""

    def __init__(self) -> None:
        self.came: asyncio.Queue[asyncio.BaseTransport] = asyncio.Queue()

    def __call__(self) -> asyncio.Protocol:
        return Guest(self.came)

    async def meet(self, count: int) -> list[asyncio.BaseTransport]:
        async with asyncio.timeout(10):
            return [await self.came.get() for _ in range(count)]


def crowd(listener: Listener, count: int) -> list[socket.socket]:
    """Clients whose connections wait to be taken."""
    return [socket.create_connection(listener.address, timeout=5) for _ in range(count)]


async def part(*everybody: asyncio.BaseTransport | socket.socket) -> None:
    for one in everybody:
        one.close()
    for _ in range(5):
        await asyncio.sleep(0)


def test_hundred_clients_are_let_in_within_a_few_turns() -> None:
    """A turn may take long where many others are busy."""

    async def scenario() -> None:
        guests = Guests()
        listener = await listen(guests, Address("127.0.0.1", 0))
        clients = crowd(listener, 100)
        for _ in range(10):
            await asyncio.sleep(0)
        assert guests.came.qsize() == 100
        listener.close()
        await part(*clients, *await guests.meet(100))

    uvloop.run(scenario())


def test_silent_clients_are_asked_for_a_sign_of_life() -> None:
    """By the system, as told last; each connection as it was when it came."""

    async def scenario() -> None:
        guests = Guests()
        listener = await listen(guests, Address("127.0.0.1", 0))
        found = []
        for seconds in (None, 60, 1, 100_000, 0):
            if seconds is not None:
                listener.keep_alive(seconds)
            clients = crowd(listener, 1)
            (transport,) = await guests.meet(1)
            one = transport.get_extra_info("socket")
            alive = one.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            names = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
            found.append([alive, *(one.getsockopt(socket.IPPROTO_TCP, name) for name in names)])
            await part(*clients, transport)
        assert found[:4] == [[1, 300, 100, 3], [1, 60, 20, 3], [1, 1, 1, 3], [1, 32767, 10922, 3]]
        assert found[4][0] == 0
        listener.close()

    uvloop.run(scenario())


def test_closed_listener_gives_its_port_back() -> None:
    """At once, so that the next start of a node finds it."""

    async def scenario() -> None:
        guests = Guests()
        listener = await listen(guests, Address("127.0.0.1", 0))
        (late,) = crowd(listener, 1)
        listener.close()
        again = await listen(guests, listener.address)
        again.close()
        with pytest.raises(ConnectionResetError):
            late.recv(1)
        await part(late)
        assert guests.came.empty()

    uvloop.run(scenario())


def test_clients_that_cannot_be_taken_together_come_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Want of descriptors is the event loop's to notice and to wait out."""

    def scarce(listener: socket.socket) -> object:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket.socket, "accept", scarce)

    async def scenario() -> None:
        guests = Guests()
        listener = await listen(guests, Address("127.0.0.1", 0))
        clients = crowd(listener, 3)
        transports = await guests.meet(3)
        listener.close()
        await part(*clients, *transports)

    uvloop.run(scenario())


def test_a_node_that_sheds_load_opens_the_newest_connections_first() -> None:
    async def scenario() -> None:
        guests, shed = Guests(), []
        listener = await listen(guests, Address("127.0.0.1", 0))
        listener.is_shedding, listener.on_shed = lambda: True, lambda: shed.append(1)
        clients = crowd(listener, 140)
        transports = await guests.meet(129)
        assert clients[-1].getsockname() in [
            transport.get_extra_info("peername") for transport in transports[:5]
        ]
        assert [client.recv(1) for client in clients[1:12]] == [b""] * len(shed)
        listener.close()
        await part(*clients, *transports)

    uvloop.run(scenario())
