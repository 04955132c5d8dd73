"""Slow, wrong or partly dead host names do not delay connections to other hosts. No real DNS query is
made."""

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
    """A fake resolver. Names in ``slow`` are answered only once ``answers`` is set."""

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


class PeerRecorder(asyncio.Protocol):
    """Records the IP address that it has connected to."""

    def __init__(self, found: list[str]) -> None:
        self._found = found

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._found.append(transport.get_extra_info("peername")[0])
        assert transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        transport.close()


@contextmanager
def black_hole(port: int, ip: str) -> Iterator[None]:
    """An address that never answers: its accept queue is full, so the kernel drops new connections."""
    with socket.create_server((ip, port), backlog=0), socket.socket() as waiting:
        waiting.connect((ip, port))
        yield


def run(scenario: Callable[[int], Awaitable[None]], ips: Sequence[str] = ("127.0.0.1",)) -> None:
    """Run a scenario with servers on ``ips``, and pass it their port."""

    async def main() -> None:
        servers = []
        port = 0
        for ip in ips:
            servers.append(await asyncio.get_running_loop().create_server(asyncio.Protocol, ip, port))
            port = servers[0].sockets[0].getsockname()[1]
        async with asyncio.timeout(WAIT_S):
            await scenario(port)
        for server in servers:
            server.close()

    uvloop.run(main())


def test_slow_name_delays_no_other_and_is_looked_up_once() -> None:
    """A caller that times out leaves the lookup running for later callers."""

    async def scenario(port: int) -> None:
        server = NameServer(slow=["127.0.0.1"], quick=["127.0.0.1"])
        server.slow = {"slow", "dead"}
        names, found = HostNames(server), []
        for host in ("slow", "dead", "slow", "slow"):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01):
                    await names.connect(lambda: PeerRecorder(found), Address(host, port))
        assert (names.lacks("slow"), names.lacks("quick")) == (True, False)
        await names.connect(lambda: PeerRecorder(found), Address("quick", port))
        assert server.asked == ["slow", "dead", "quick"]
        waiting = [
            asyncio.ensure_future(names.connect(lambda: PeerRecorder(found), Address("slow", port)))
            for _ in range(3)
        ]
        dead = asyncio.ensure_future(names.connect(lambda: PeerRecorder(found), Address("dead", port)))
        server.answers.set()
        await asyncio.gather(*waiting)
        with pytest.raises(socket.gaierror, match="not known"):
            await dead
        assert len(found) == 4
        assert server.asked == ["slow", "dead", "quick"]

    run(scenario)


def test_last_known_address_is_used_until_a_lookup_returns_a_new_one() -> None:
    """This holds even if the name is no longer found, because a starting node may be missing from DNS."""

    async def scenario(port: int) -> None:
        server = NameServer(host=["127.0.0.2"])
        names, found = HostNames(server), []

        async def visit() -> str:
            await names.connect(lambda: PeerRecorder(found), Address("host", port))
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


def test_black_holed_address_only_briefly_delays_the_next() -> None:
    """The kernel would retry it for two minutes before the next addresses were tried."""

    async def scenario(port: int) -> None:
        names, found = HostNames(NameServer(host=["127.0.0.2", "127.0.0.3", "127.0.0.4"])), []
        # 127.0.0.3 refuses.
        with black_hole(port, "127.0.0.2"):
            async with asyncio.timeout(2):
                await names.connect(lambda: PeerRecorder(found), Address("host", port))
        assert found == ["127.0.0.4"]

    run(scenario, ["127.0.0.4"])


def test_unreachable_host_raises_the_underlying_error() -> None:
    async def scenario(port: int) -> None:
        names = HostNames(NameServer(host=["127.0.0.2", "127.0.0.3"]))
        with pytest.raises(ConnectionRefusedError):
            await names.connect(asyncio.Protocol, Address("host", port))
        with pytest.raises(OSError, match="too long"):
            # Refused before a name server is asked.
            await HostNames().connect(asyncio.Protocol, Address("x" * 64 + ".invalid", port))

    run(scenario)


def test_runtime_error_of_uvloop_becomes_an_os_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """Callers retry only after an OSError."""

    async def fail(*_: object, **__: object) -> None:
        raise RuntimeError("the handle is closed")

    async def scenario(port: int) -> None:
        with pytest.raises(OSError, match="the handle is closed"):
            await HostNames(NameServer(host=["127.0.0.1"])).connect(asyncio.Protocol, Address("host", port))

    monkeypatch.setattr("sadik.env.names.start_connection", fail)
    run(scenario)


def test_process_exits_despite_a_hanging_lookup() -> None:
    """An unresponsive name server must not keep a stopped node from exiting."""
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
    result = subprocess.run([*PYTHON, "-c", program], capture_output=True, text=True, timeout=30)
    assert (result.returncode, result.stdout, result.stderr) == (0, "given up\n", "")
