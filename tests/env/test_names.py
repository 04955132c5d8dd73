"""Names that are slow, wrong or half dead keep nobody from the other hosts. No name server is asked here."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager

import pytest
import uvloop

from sadik.env.imports import PYTHON
from sadik.env.names import HostNames, SocketAddress
from sadik.settings import Address

WAIT_S = 10


class NameServer:
    """Knows some names. Those in ``slow`` are answered once ``answers`` is set."""

    def __init__(self, **hosts: Sequence[str]) -> None:
        self.hosts = hosts
        self.slow: set[str] = set()
        self.answers = threading.Event()
        self.asked: list[str] = []

    def __call__(self, host: str) -> list[SocketAddress]:
        self.asked.append(host)
        if host in self.slow:
            assert self.answers.wait(WAIT_S)
        if host not in self.hosts:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [SocketAddress(socket.AF_INET, (ip, 0)) for ip in self.hosts[host]]


class Visit(asyncio.Protocol):
    """Notes where it has come to."""

    def __init__(self, found: list[str]) -> None:
        self._found = found

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._found.append(transport.get_extra_info("peername")[0])
        assert transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        transport.close()


@contextmanager
def swallower(port: int, ip: str) -> Iterator[None]:
    """An address where connections get no answer: its queue is full, so the system drops what comes."""
    with socket.create_server((ip, port), backlog=0), socket.socket() as waiting:
        waiting.connect((ip, port))
        yield


def run(story: Callable[[int], Awaitable[None]], ips: Sequence[str] = ("127.0.0.1",)) -> None:
    """With a host that listens at some addresses; the story gets the port."""

    async def whole() -> None:
        servers = []
        port = 0
        for ip in ips:
            servers.append(await asyncio.get_running_loop().create_server(asyncio.Protocol, ip, port))
            port = servers[0].sockets[0].getsockname()[1]
        async with asyncio.timeout(WAIT_S):
            await story(port)
        for server in servers:
            server.close()

    uvloop.run(whole())


def test_slow_name_delays_no_other_and_is_asked_for_once() -> None:
    """Whoever gives up leaves the look-up to those who come later."""

    async def scenario(port: int) -> None:
        server = NameServer(slow=["127.0.0.1"], quick=["127.0.0.1"])
        server.slow = {"slow", "dead"}
        names, found = HostNames(server), []
        for host in ("slow", "dead", "slow", "slow"):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01):
                    await names.connect(lambda: Visit(found), Address(host, port))
        assert (names.lacks("slow"), names.lacks("quick")) == (True, False)
        await names.connect(lambda: Visit(found), Address("quick", port))
        assert server.asked == ["slow", "dead", "quick"]
        waiting = [
            asyncio.ensure_future(names.connect(lambda: Visit(found), Address("slow", port)))
            for _ in range(3)
        ]
        dead = asyncio.ensure_future(names.connect(lambda: Visit(found), Address("dead", port)))
        server.answers.set()
        await asyncio.gather(*waiting)
        with pytest.raises(socket.gaierror, match="not known"):
            await dead
        assert len(found) == 4
        assert server.asked == ["slow", "dead", "quick"]

    run(scenario)


def test_last_known_address_serves_until_there_is_a_newer_one() -> None:
    """Also when the name server answers that there is none: a node that starts may be missing there."""

    async def scenario(port: int) -> None:
        server = NameServer(host=["127.0.0.2"])
        names, found = HostNames(server), []

        async def visit() -> str:
            await names.connect(lambda: Visit(found), Address("host", port))
            return found[-1]

        assert await visit() == "127.0.0.2"
        server.hosts["host"] = ["127.0.0.3"]
        server.slow = {"host"}
        assert [await visit() for _ in range(3)] == ["127.0.0.2"] * 3
        assert len(server.asked) == 2
        server.answers.set()
        while await visit() != "127.0.0.3":
            pass
        del server.hosts["host"]
        assert await visit() == "127.0.0.3"

    run(scenario, ["127.0.0.2", "127.0.0.3"])


def test_address_that_loses_every_packet_delays_little() -> None:
    """The system would try it for two minutes, and the next ones afterwards."""

    async def scenario(port: int) -> None:
        names, found = HostNames(NameServer(host=["127.0.0.2", "127.0.0.3", "127.0.0.4"])), []
        # 127.0.0.3 refuses.
        with swallower(port, "127.0.0.2"):
            async with asyncio.timeout(2):
                await names.connect(lambda: Visit(found), Address("host", port))
        assert found == ["127.0.0.4"]

    run(scenario, ["127.0.0.4"])


def test_what_cannot_be_reached_is_an_error_with_its_reason() -> None:
    async def scenario(port: int) -> None:
        names = HostNames(NameServer(host=["127.0.0.2", "127.0.0.3"]))
        with pytest.raises(ConnectionRefusedError):
            await names.connect(asyncio.Protocol, Address("host", port))
        with pytest.raises(OSError, match="too long"):
            # Refused before a name server is asked.
            await HostNames().connect(asyncio.Protocol, Address("x" * 64 + ".invalid", port))

    run(scenario)


def test_error_of_uvloop_is_one_of_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """Callers try again after an OSError only."""

    async def fail(*_: object, **__: object) -> None:
        raise RuntimeError("the handle is closed")

    async def scenario(port: int) -> None:
        with pytest.raises(OSError, match="the handle is closed"):
            await HostNames(NameServer(host=["127.0.0.1"])).connect(asyncio.Protocol, Address("host", port))

    monkeypatch.setattr("sadik.env.names.start_connection", fail)
    run(scenario)


def test_process_ends_though_a_look_up_goes_on() -> None:
    """A name server that does not answer must not keep a stopped node."""
    program = """
import asyncio, threading
from sadik.env.names import HostNames
from sadik.settings import Address

async def main():
    try:
        async with asyncio.timeout(0.01):
            names = HostNames(lambda host: threading.Event().wait())
            await names.connect(asyncio.Protocol, Address("host", 1))
    except TimeoutError:
        print("given up")

asyncio.run(main())
"""
    ran = subprocess.run([*PYTHON, "-c", program], capture_output=True, text=True, timeout=30)
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "given up\n", "")
