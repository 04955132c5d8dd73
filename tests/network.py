"""The production link layer on the simulator's network, with only the faults that a test injects.

Bytes arrive in the next turn of the loop, unless the test sets a delay. On a path that is cut they wait, and
they arrive as soon as it is healed. All nodes share one process of the loop, so callbacks keep their order.
"""

from __future__ import annotations

import asyncio
import errno
import math
import random
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any

from sadik.comms.link import Link
from sadik.comms.streams import StreamLinks
from sadik.comms.transport import Identity
from sadik.comms.transports import ProtocolFactory
from sadik.settings import Address
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime import loop as virtual
from sadik.sim.runtime.network import LinkConditions, Network
from sadik.sim.runtime.stream import SimulatedStream


class ScriptedLoop(virtual.VirtualLoop):
    """The event loop of a ``ScriptedNetwork``, in virtual time."""

    def schedule(self, process: virtual.Process, when: float, due: Any) -> None:
        """Deliver bytes without latency in the next turn. The simulator waits until all nodes are idle."""
        if when > self.now_s:
            super().schedule(due.context.get(virtual.PROCESS, self.harness), when, due)
        else:
            self.call_soon(due.callback, context=due.context)


def run[T](scenario: Coroutine[Any, Any, T]) -> T:
    """Run a scenario in virtual time."""
    return virtual.run(scenario, ScriptedLoop)


def in_virtual_time(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Turn a coroutine function into a test that ``run`` executes."""
    return wraps(test)(lambda **arguments: run(test(**arguments)))


async def pass_ms(milliseconds: float) -> None:
    """Advance virtual time, and run every callback that is due by then."""
    await asyncio.sleep(milliseconds / 1000 + 1e-9)


class _NoWaiting(random.Random):
    """A random source that makes the network retransmit lost packets at once."""

    def expovariate(self, lambd: float = 1.0) -> float:
        return 0.0


class ScriptedNetwork(Network):
    """A deterministic network whose hosts are named after their nodes.

    Attributes:
        delay: Returns a packet's latency in seconds; None for no latency.
        hosts: The host that listens at each address.
    """

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, ScriptedLoop)
        super().__init__(
            loop, _NoWaiting(0), EventLog(loop.time), LinkConditions(bytes_per_s=math.inf, torn=0)
        )
        self.trace.stop()
        self.delay: Callable[[], float] | None = None
        self.hosts: dict[Address, str] = {}
        self.draws_of = lambda sender, receiver: self._latency_s

    def _latency_s(self) -> float:
        return 0.0 if self.delay is None else self.delay()

    def is_taken(self, address: Address) -> bool:
        return (self.hosts.get(address), address.port) in self._listeners

    def ends(self) -> list[SimulatedStream]:
        """Both ends of all connections."""
        return list(self._streams)

    def cut(self, host: str, other: str) -> None:
        """Block both directions between two hosts."""
        self.cut_one_way(host, other)
        self.cut_one_way(other, host)

    def cut_one_way(self, sender: str, receiver: str) -> None:
        self.close_path(sender, receiver)

    def heal(self) -> None:
        """Open every path."""
        for path in self.paths().values():
            path.closed = 0
        for end in self.ends():
            end.send_again()

    def crash(self, host: str) -> None:
        """End the connections of a killed process. Only bytes on an open path still arrive."""
        for end in self.ends():
            if end.local[0] == host:
                if self.path(host, end.remote[0]).closed:
                    end.abort()
                else:
                    end.close()


class _HostTransport:
    """The transport of one host. It maps addresses to hosts, because all nodes of a test share 127.0.0.1."""

    def __init__(self, network: ScriptedNetwork, host: str) -> None:
        self._network = network
        self._process = virtual.Process(host, host)
        self._process.context = network.loop.harness.context.copy()
        network.names[host] = host

    async def listen(self, address: Address, protocol: ProtocolFactory) -> Any:
        if self._network.is_taken(address):
            raise OSError(errno.EADDRINUSE, f"{address} is in use")
        listener = await self._network.listen(protocol, self._process.host, address.port)
        listener.process = self._process
        self._network.hosts[address.with_port(listener.address[1])] = self._process.host
        return listener

    async def connect(self, address: Address, protocol: ProtocolFactory) -> None:
        network, here = self._network, self._process.host
        there = network.hosts.get(address, "")
        if network.path(here, there).closed or network.path(there, here).closed:
            raise TimeoutError
        # The network takes the dialling host from the context of the task.
        virtual.PROCESS.set(self._process)
        await network.connect(protocol, there, address.port)


class SimulatedLinks(StreamLinks):
    """Links on a ``ScriptedNetwork``. The other arguments are those of ``StreamLinks``.

    Args:
        host: The name that faults use. By default it is the node's id.
    """

    def __init__(
        self,
        network: ScriptedNetwork,
        listen: Address,
        identity: Identity,
        *more: Any,
        host: str = "",
        **named: Any,
    ) -> None:
        super().__init__(listen, identity, *more, **named)
        self._host_transport = _HostTransport(network, host or identity.node)

    def on_broken(self, link: Link, reason: str, *, protocol: bool) -> None:
        """Finish a shutdown when its last link closes, not at the next tick, so that a restart takes no
        time."""
        super().on_broken(link, reason, protocol=protocol)
        self._check_closed()

    def pause(self, seconds: float) -> None:
        """Return at once, because a real pause does not move virtual time."""

    def _transport_for(self, address: Address) -> Any:
        return self._host_transport
