"""The network between simulated hosts: listeners, connections, and their faults.

A *path* (``path.py``) leads from one host to another, and the way back is another path. A *closed* path loses
its packets, which are sent again when it opens. Connections (``stream.py``) deliver in order, or break.
"""

from __future__ import annotations

import asyncio
import contextvars
import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import PROCESS, Process, VirtualLoop
from sadik.sim.runtime.path import LinkConditions, NetworkPath
from sadik.sim.runtime.stream import ServedStream, SimulatedStream

_FIRST_PORT: Final = 20_000
_SYN_RETRY_S: Final = 1.0
_SYN_RETRY_MAX_S: Final = 8.0

Factory = Callable[[], asyncio.BaseProtocol]


class SimulatedListener:
    """A listening socket, as ``create_server`` returns it."""

    def __init__(self, network: Network, process: Process, factory: Factory, host: str, port: int) -> None:
        self.process = process
        self.factory = factory
        self.address = (host, port)
        self.context = contextvars.copy_context()
        self._network = network

    @property
    def sockets(self) -> tuple[SimulatedListener, ...]:
        return (self,)

    def fileno(self) -> int:
        """Return -1, because there is no real socket."""
        return -1

    def getsockname(self) -> tuple[str, int]:
        return self.address

    def close(self) -> None:
        """Stop accepting connections."""
        self._network.unlisten(self)

    async def wait_closed(self) -> None:
        """Return at once, without waiting for the accepted connections."""


class Network:
    """Connects the processes of one loop.

    Args:
        conditions: The initial conditions of every path.

    Attributes:
        unplugged: Hosts without power. They send nothing, not even a reset.
        names: The names of the nodes, by host.
        last_reply_s: The time of the last write to each client's host.
        draws_of: Called with the hosts of a new path, and returns its ``NetworkPath.draw_s``.
        recorded: Makes both ends of new connections, if their messages are recorded.
        on_end: Gets each end of a new connection, before the end is used.
    """

    def __init__(
        self, loop: VirtualLoop, rng: random.Random, trace: EventLog, conditions: LinkConditions | None = None
    ) -> None:
        self.loop = loop
        self.trace = trace
        self.rng = rng
        self.conditions = conditions or LinkConditions()
        self.unplugged: set[str] = set()
        self.names: dict[str, str] = {}
        self.last_reply_s: dict[str, float] = {}
        self.draws_of: Callable[[str, str], Callable[[], float] | None] = lambda sender, receiver: None
        self.recorded: Callable[..., SimulatedStream] | None = None
        self.on_end: Callable[[SimulatedStream], None] | None = None
        self._listeners: dict[tuple[str, int], SimulatedListener] = {}
        self._paths: dict[tuple[str, str], NetworkPath] = {}
        self._streams: dict[SimulatedStream, None] = {}
        self._connections = 0
        self._port = _FIRST_PORT
        loop.streams = self

    def path(self, sender: str, receiver: str) -> NetworkPath:
        """Return the path from one host to another. It is created on first use."""
        path = self._paths.get((sender, receiver))
        if path is None:
            path = self._paths[sender, receiver] = NetworkPath(self.conditions, self.rng.random)
            path.draw_s = self.draws_of(sender, receiver)
        return path

    def paths(self) -> Mapping[tuple[str, str], NetworkPath]:
        """Every path that was ever used, by sender and receiver."""
        return self._paths

    # Faults.

    def close_path(self, sender: str, receiver: str) -> None:
        """Drop the packets from one host to another. Each call needs its own ``open_path``."""
        self.path(sender, receiver).closed += 1

    def open_path(self, sender: str, receiver: str) -> None:
        """Undo one ``close_path``. Once the path is open, lost packets are sent again."""
        path = self.path(sender, receiver)
        path.closed -= 1
        if not path.closed:
            for stream in list(self._streams_between(sender, receiver)):
                stream.send_again()

    def set_bandwidth(self, sender: str, receiver: str, bytes_per_s: float) -> None:
        """Change the bandwidth of a path. A higher one also applies to the bytes that are already queued."""
        retime = self.path(sender, receiver).set_bandwidth(self.loop.now_s, bytes_per_s)
        for stream in self._streams_between(sender, receiver):
            stream.reschedule(retime)

    def reset(self, host: str, other: str) -> int:
        """Break every connection between two hosts, as seen by both; returns how many."""
        streams = [*self._streams_between(host, other), *self._streams_between(other, host)]
        for stream in streams:
            stream.break_off("Connection reset by peer")
        return len(streams)

    def reset_link_conditions(self) -> None:
        """Give all paths the initial link conditions again, without their very slow packets."""
        self.conditions = replace(self.conditions, slow=0.0)
        for path in self._paths.values():
            path.conditions = self.conditions

    def power_off(self, process: Process) -> None:
        """Unplug the host of a process. Its peers get no reset."""
        self.unplugged.add(process.host)
        self._close_sockets(process, silent=True)

    def power_on(self, host: str) -> None:
        """Plug a host in again. It answers its old connections with resets."""
        self.unplugged.discard(host)
        for stream in list(self._streams):
            if stream.other.local[0] == host and stream.other.is_gone:
                stream.send_again()

    def died(self, process: Process) -> None:
        """Close the listeners of a killed process, and reset its connections."""
        self._close_sockets(process, silent=False)

    def _close_sockets(self, process: Process, *, silent: bool) -> None:
        for listener in [candidate for candidate in self._listeners.values() if candidate.process is process]:
            self.unlisten(listener)
        for stream in [candidate for candidate in self._streams if candidate.process is process]:
            stream.vanish(silent=silent)

    def _streams_between(self, sender: str, receiver: str) -> Iterator[SimulatedStream]:
        """Yield the sender's end of each connection between two hosts."""
        for stream in self._streams:
            if stream.local[0] == sender and stream.remote[0] == receiver:
                yield stream

    # Calls of the event loop.

    async def listen(self, factory: Factory, host: str, port: int) -> SimulatedListener:
        if not port:
            self._port += 1
            port = self._port
        if (host, port) in self._listeners:
            raise OSError(98, f"{host}:{port} is in use")
        listener = SimulatedListener(self, PROCESS.get(self.loop.harness), factory, host, port)
        self._listeners[host, port] = listener
        return listener

    def unlisten(self, listener: SimulatedListener) -> None:
        if self._listeners.get(listener.address) is listener:
            del self._listeners[listener.address]

    async def connect(self, factory: Factory, host: str, port: int) -> tuple[SimulatedStream, Any]:
        process = PROCESS.get(self.loop.harness)
        there, back = self.path(process.host, host), self.path(host, process.host)
        again_s = _SYN_RETRY_S
        while there.closed or back.closed or host in self.unplugged:
            await asyncio.sleep(again_s)
            again_s = min(2 * again_s, _SYN_RETRY_MAX_S)
        await asyncio.sleep(there.arrival_s(self.loop.now_s, 0) - self.loop.now_s)
        listener = self._listeners.get((host, port))
        if listener is None:
            await asyncio.sleep(back.latency_s())
            raise ConnectionRefusedError(111, "Connection refused")
        client_end, server_end = self._new_stream_pair(process, listener)
        server_end.open(listener.factory, self.loop.now_s, listener.context)
        try:
            await asyncio.sleep(back.arrival_s(self.loop.now_s, 0) - self.loop.now_s)
        except BaseException:
            client_end.vanish(silent=False)
            raise
        protocol = factory()
        client_end.adopt(protocol)
        return client_end, protocol

    def _new_stream_pair(
        self, process: Process, listener: SimulatedListener
    ) -> tuple[SimulatedStream, SimulatedStream]:
        self._connections += 1
        self._port += 1
        address = (process.host, self._port)
        self.trace.note("connect", self._connections, process.host, *listener.address)
        client_end = (self.recorded or SimulatedStream)(
            self, process, self._connections, address, listener.address
        )
        ending = self.recorded or (SimulatedStream if process.host in self.names else ServedStream)
        server_end = ending(self, listener.process, -self._connections, listener.address, address)
        client_end.other, server_end.other = server_end, client_end
        self._streams[client_end] = self._streams[server_end] = None
        if self.on_end is not None:
            self.on_end(client_end)
            self.on_end(server_end)
        return client_end, server_end

    def drop(self, stream: SimulatedStream) -> None:
        """Forget one end of a connection."""
        self._streams.pop(stream, None)
