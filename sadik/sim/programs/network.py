"""The network of simulated programs: their addresses, sockets and connections.

A program keeps its real addresses, although each of its nodes runs on another simulated machine. An address
leads to the caller's own listener, or else to the machine that last listened on it. A machine's name is a
host name, too.
"""

from __future__ import annotations

import asyncio
import errno
import random
import socket
import warnings
from collections.abc import Sequence
from typing import Any, Final

from sadik.env.names import HostNames
from sadik.settings import Address
from sadik.sim.history import History
from sadik.sim.inner_records import Message
from sadik.sim.records.recording import NetworkRecorder, RecordedStream
from sadik.sim.records.trace import EventLog
from sadik.sim.records.words import text
from sadik.sim.runtime.loop import PROCESS, Process, VirtualLoop, refuse
from sadik.sim.runtime.network import Factory, Network, SimulatedListener
from sadik.sim.runtime.stream import SimulatedStream

Endpoint = tuple[str, int]

_PIECE_BYTES: Final = 16 << 10
_LOOPBACK: Final = "127.0.0.1"
_LOOPBACK_HOSTS: Final = ("localhost", _LOOPBACK, "::1")
_OWN_HOSTS: Final = (*_LOOPBACK_HOSTS, "0.0.0.0", "::", "")
"""The hosts by which a machine connects to itself."""


class ProgramNetwork(Network):
    """Resolves the addresses of programs, and records their messages in a history.

    Attributes:
        peer_endpoints: The endpoints that nodes have dialled. Their connections carry Sadik's frames.
        servers: The ``asyncio.Server`` of each listening endpoint.
    """

    def __init__(self, loop: VirtualLoop, rng: random.Random, trace: EventLog, history: History) -> None:
        super().__init__(loop, rng, trace)
        self.history, self.recorder = history, NetworkRecorder(self, history, trace.names)
        # Unlike the recorder, this network tells the connections of programs from those of nodes.
        self.recorded = self._new_end
        self.peer_endpoints: set[Endpoint] = set()
        self.servers: dict[Endpoint, Any] = {}
        self._targets: dict[Endpoint, Endpoint] = {}
        self._loopback_only: set[Endpoint] = set()

    def publish(self, address: Address, host: str, port: int) -> None:
        """Lead the connections to an address to a port of a machine."""
        self._targets[_normalized(address.host, address.port)] = host, port

    def host_named(self, name: str) -> str:
        """The IP address of a machine's name or of ``localhost``. Other names stay as they are."""
        hosts = {machine: host for host, machine in self.names.items()} | {"localhost": _LOOPBACK}
        return hosts.get(name, name)

    def resolve(self, host: str, port: int) -> Endpoint:
        """The endpoint that the running process reaches at an address."""
        own = PROCESS.get(self.loop.harness).host, port
        if host in _OWN_HOSTS and own in self._listeners:
            return own
        if (target := self._targets.get(_normalized(host, port))) is not None:
            return target
        target = self.host_named(host), port
        if target != own and target in self._loopback_only:
            warnings.warn(
                f"{host}:{port} listens only on loopback, so a real connection would fail", stacklevel=1
            )
        return target

    def check_free(self, host: str, port: int) -> None:
        """Raise ``OSError`` if a machine listens on an address."""
        if self._targets.get(_normalized(host, port)) in self._listeners:
            raise OSError(errno.EADDRINUSE, f"{host}:{port} is in use")

    async def bind(self, factory: Factory, hosts: Sequence[str], port: int) -> SimulatedListener:
        """Make a listener on the machine of the running process. It refuses connections until ``accept``."""
        for host in hosts:
            if host not in _OWN_HOSTS:
                self.check_free(host, port)
        listener = await self.listen(factory, PROCESS.get(self.loop.harness).host, port)
        self.unlisten(listener)
        self._loopback_only.discard(listener.address)
        if {*hosts} <= {*_LOOPBACK_HOSTS}:
            self._loopback_only.add(listener.address)
        for host in hosts:
            if host and not (address := Address(host, listener.address[1])).is_everywhere:
                self.publish(address, *listener.address)
        return listener

    def accept(self, listener: SimulatedListener, server: asyncio.Server) -> None:
        self._listeners[listener.address], self.servers[listener.address] = listener, server

    async def connect(self, factory: Factory, host: str, port: int) -> tuple[SimulatedStream, Any]:
        try:
            return await super().connect(factory, *self.resolve(host, port))
        except ConnectionRefusedError:
            raise ConnectionRefusedError(
                errno.ECONNREFUSED, f"nothing listens on {host}:{port} in the simulation"
            ) from None

    def died(self, process: Process) -> None:
        """Close the sockets of a process that has ended or was killed, as its kernel would."""
        kernel = Process(f"kernel of {process.name}", process.host)
        for stream in list(self._streams):
            if stream.process is process and isinstance(stream, ProgramStream):
                stream.hand_to_kernel(kernel)
        super().died(process)

    def release_protocols(self) -> None:
        """Drop the references to the objects of programs, at the end of the run."""
        for references in (self._streams, self._listeners, self.servers):
            references.clear()

    def _new_end(self, network: Network, process: Process, number: int, *ends: Endpoint) -> SimulatedStream:
        kind = ProgramStream if self.peer_endpoints.isdisjoint(ends) else RecordedStream
        return kind(self.recorder, network, process, number, *ends)


class SimulatedNames(HostNames):
    """Connects a node to its peers without a DNS lookup, which would need a thread."""

    def __init__(self, network: ProgramNetwork) -> None:
        super().__init__()
        self._network = network

    async def connect(self, factory: Factory, address: Address) -> None:
        self._network.peer_endpoints.add(self._network.resolve(address.host, address.port))
        await self._network.connect(factory, address.host, address.port)


class SimulatedSocket:
    """The socket of a listener or a connection. It tells its addresses, and accepts any option."""

    family, type, proto = socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP

    def __init__(self, local: Endpoint, remote: Endpoint = ("", 0)) -> None:
        self._local, self._remote = local, remote

    def getsockname(self) -> Endpoint:
        return self._local

    def getpeername(self) -> Endpoint:
        return self._remote

    def fileno(self) -> int:
        return -1

    def setsockopt(self, *option: object) -> None:
        """Do nothing: the simulated TCP neither delays small writes nor sends keepalives."""

    def listen(self, backlog: int) -> None:
        """Do nothing: a simulated listener accepts each connection at once."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(socket.socket, name):
            raise AttributeError(name)
        return lambda *_: refuse(f"socket.{name}", "use the methods of the stream or transport")


class ProgramStream(RecordedStream, asyncio.Transport):
    """One end of a connection between programs, with the whole interface of ``asyncio.Transport``."""

    _network: ProgramNetwork

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        # A server counts its connections, because ``wait_closed`` waits for them.
        self._server: Any = self._network.servers.get(self.local)
        if self._server is not None:
            self._server._attach(self)

    def __hash__(self) -> int:
        """Unlike the address, the connection's number gives sets the same order in each run."""
        return self._number

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "socket":
            return SimulatedSocket(self.local, self.remote)
        return super().get_extra_info(name, default)

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._high_water_bytes // 4, self._high_water_bytes

    def is_closing(self) -> bool:
        # Otherwise the writers of a killed or abandoned program would warn that they were not closed.
        return self._closing or not self.process.alive or self._loop._ended

    def write(self, data: Any) -> None:
        if not isinstance(data, bytes | bytearray | memoryview):
            raise TypeError(f"data argument must be a bytes-like object, not {type(data).__name__!r}")
        if self._fin_sent and not self._closing:
            raise RuntimeError("Cannot call write() after write_eof()")
        super().write(data)

    def abort(self) -> None:
        if not self._loss_reported:
            self._closing = True
            self.discard_write_buffer()
            self._report_lost(None)

    def _send(self, data: bytes) -> None:
        """Send a long write in pieces, because a program must not expect to read it at once."""
        for first in range(0, len(data) or 1, _PIECE_BYTES):
            super()._send(data[first : first + _PIECE_BYTES])

    def _receive(self, data: bytes) -> None:
        if isinstance(self._protocol, asyncio.BufferedProtocol):
            asyncio.protocols._feed_data_to_buffered_proto(self._protocol, data)  # type: ignore[attr-defined]
        else:
            self._protocol.data_received(data)

    def _report_lost(self, error: Exception | None) -> None:
        super()._report_lost(error)
        if self._loss_reported and self._server is not None:
            server, self._server = self._server, None
            self._loop.call_soon(server._detach, self, context=self._context)

    def _messages_of(self, data: bytes) -> list[Message]:
        first_line = text(data.partition(b"\n")[0].rstrip(b"\r") or data)
        message = Message(
            self._sender, self._receiver, "program", self._recorder.now_ms(), len(data), (), first_line
        )
        self._network.history.add(message)
        return [message]


def _normalized(host: str, port: int) -> Endpoint:
    return _LOOPBACK if host == "localhost" else host, port
