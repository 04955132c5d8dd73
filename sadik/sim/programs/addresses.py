"""Lets a program keep its real addresses, although each of its nodes runs on another simulated machine."""

from __future__ import annotations

import asyncio
import random
from typing import Any

from sadik.env.names import HostNames
from sadik.settings import Address
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import PROCESS, VirtualLoop
from sadik.sim.runtime.network import Factory, Network, SimulatedListener
from sadik.sim.runtime.stream import SimulatedStream


class ProgramNetwork(Network):
    """An address leads to the machine that last listened on it. A machine's name is a host name, too."""

    def __init__(self, loop: VirtualLoop, rng: random.Random, trace: EventLog) -> None:
        super().__init__(loop, rng, trace)
        self._targets: dict[tuple[str, int], tuple[str, int]] = {}

    def publish(self, address: Address, host: str, port: int) -> None:
        """Lead the connections to an address to a port of a machine."""
        self._targets[_key(address.host, address.port)] = host, port

    async def listen(self, factory: Factory, host: str, port: int) -> SimulatedListener:
        if self._targets.get(_key(host, port)) in self._listeners:
            raise OSError(98, f"{host}:{port} is in use")
        listener = await super().listen(factory, PROCESS.get(self.loop.harness).host, port)
        if host and not (address := Address(host, listener.address[1])).is_everywhere:
            self.publish(address, *listener.address)
        return listener

    async def connect(self, factory: Factory, host: str, port: int) -> tuple[SimulatedStream, Any]:
        hosts = {name: machine_host for machine_host, name in self.names.items()}
        try:
            return await super().connect(
                factory, *self._targets.get(_key(host, port), (hosts.get(host, host), port))
            )
        except ConnectionRefusedError:
            raise ConnectionRefusedError(111, f"nothing listens on {host}:{port} in the simulation") from None


class SimulatedNames(HostNames):
    """Passes host names to the simulated network, because a look-up needs a thread."""

    async def connect(self, factory: Factory, address: Address) -> None:
        await asyncio.get_running_loop().create_connection(factory, address.host, address.port)


def _key(host: str, port: int) -> tuple[str, int]:
    return "127.0.0.1" if host == "localhost" else host, port
