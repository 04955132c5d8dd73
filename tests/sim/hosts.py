"""Two simulated hosts, with a protocol that records the events at each end."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine
from typing import Any

from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import Process, VirtualLoop, run
from sadik.sim.runtime.network import Network
from sadik.sim.runtime.path import LinkConditions

A, B = "10.0.0.1", "10.0.0.2"


class Peer(asyncio.Protocol):
    """Records the data and the events of its connection."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.pieces = 0
        self.lost: list[Exception | None] = []
        self.eof = False
        self.paused = 0
        self.transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.data += data
        self.pieces += 1

    def eof_received(self) -> bool:
        self.eof = True
        return False

    def connection_lost(self, error: Exception | None) -> None:
        self.lost.append(error)

    def pause_writing(self) -> None:
        self.paused += 1

    def resume_writing(self) -> None:
        self.paused -= 1


class Hosts:
    """Two hosts, and a connection that the first has opened to the second."""

    def __init__(self, loop: VirtualLoop, conditions: LinkConditions) -> None:
        self.loop = loop
        self.network = Network(loop, random.Random(1), EventLog(loop.time), conditions)
        self.processes = {host: Process(host, host) for host in (A, B)}
        self.served: list[Peer] = []

    async def connect(self) -> tuple[Peer, Peer]:
        def serve() -> Peer:
            self.served.append(Peer())
            return self.served[-1]

        async def listen() -> None:
            await self.loop.create_server(serve, B, 80)

        async def dial() -> Peer:
            _, protocol = await self.loop.create_connection(Peer, B, 80)
            assert isinstance(protocol, Peer)
            return protocol

        await self.loop.spawn(self.processes[B], listen())
        near = await self.loop.spawn(self.processes[A], dial())
        await asyncio.sleep(1)
        return near, self.served[-1]


def hosts(
    scenario: Callable[[Hosts], Coroutine[Any, Any, None]], conditions: LinkConditions | None = None
) -> None:
    loop = VirtualLoop()

    async def main() -> None:
        await scenario(Hosts(loop, conditions or LinkConditions(latency_s=0.01)))

    run(main(), lambda: loop)
