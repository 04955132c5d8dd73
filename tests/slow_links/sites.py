"""Complete nodes with the default settings in virtual time, whose links all have the same round-trip time.

Clients and disks take no time, so a request's duration divided by the RTT is its number of round trips.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from itertools import permutations, product
from typing import Any, NamedTuple

import msgspec

from sadik.client.connection import Lost
from sadik.client.replies import encode
from sadik.settings import Address
from sadik.sim.clients.http_client import parse_response, send_request
from sadik.sim.nodes.cluster import SimCluster, without_logs
from sadik.sim.nodes.node import HTTP_PORT
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import Process, VirtualLoop, run
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.shape import shipped
from tests.commands.nodes import Error, parse

ROUND_TRIPS_MS = (2, 200, 1500)
TIMEOUT_S = 600.0
_CLUSTER_PORT = 7390
_NEAR_S = 0.00005

Words = Sequence[bytes | str]


class Connection:
    """A client of one node."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._received = bytearray()

    def send(self, words: Words) -> None:
        self._writer.write(encode([word.encode() if isinstance(word, str) else word for word in words]))

    async def take(self) -> Any:
        """The next reply or message."""
        while True:
            try:
                reply, end = parse(self._received)
            except EOFError:
                piece = await asyncio.wait_for(self._reader.read(1 << 20), TIMEOUT_S)
                if not piece:
                    return Error("the node has closed the connection")
                self._received += piece
            else:
                del self._received[:end]
                return reply

    async def __call__(self, *words: bytes | str) -> Any:
        self.send(words)
        return await self.take()

    def close(self) -> None:
        self._writer.close()


class Response(NamedTuple):
    status: int
    body: bytes

    @property
    def document(self) -> Any:
        return msgspec.json.decode(self.body)


class Sites:
    """A cluster whose nodes are a given RTT apart. With zones, only nodes of different zones are."""

    def __init__(self, cluster: SimCluster, round_trip_ms: float) -> None:
        self.cluster, self.loop = cluster, cluster.loop
        self.names = list(cluster.nodes)
        self.connections: list[Connection] = []
        self.set_round_trip(round_trip_ms)
        for node in cluster.nodes.values():
            node.config = replace(
                node.config, resp=replace(node.config.resp, cluster=Address(node.host, _CLUSTER_PORT))
            )

    def set_round_trip(self, round_trip_ms: float) -> None:
        self.round_trip_s = round_trip_ms / 1000
        for source, target in permutations(self.cluster.nodes.values(), 2):
            is_near = self.cluster.shape.zones and source.config.zone == target.config.zone
            delay_s = _NEAR_S if is_near else self.round_trip_s / 2
            self.cluster.network.path(source.host, target.host).draw_s = lambda delay_s=delay_s: delay_s

    def at(self, site: str) -> list[str]:
        return [name for name, node in self.cluster.nodes.items() if node.config.zone == site]

    def cut(self, some: Sequence[str], others: Sequence[str], *, is_cut: bool = True) -> None:
        network, nodes = self.cluster.network, self.cluster.nodes
        for source, target in [*product(some, others), *product(others, some)]:
            (network.close_path if is_cut else network.open_path)(nodes[source].host, nodes[target].host)

    async def set_bucket(self, name: str = "0", **properties: Any) -> None:
        """Change a bucket, and wait until all nodes route by the new properties."""
        response = await self.request("n1", "PATCH", f"/v1/buckets/{name}", msgspec.json.encode(properties))
        assert response.status == 200, response
        await asyncio.sleep(3)
        await self.until(lambda: self.cluster.nodes["n1"].node.members.view.layout.is_settled, "a move ends")

    async def connect(self, name: str, *, as_cluster: bool = False) -> Connection:
        address = self.cluster.nodes[name].address
        port = _CLUSTER_PORT if as_cluster else address.port
        connection = Connection(*await asyncio.open_connection(address.host, port))
        self.connections.append(connection)
        return connection

    async def request(
        self, name: str, method: str, path: str, body: bytes = b"", kind: str = "json"
    ) -> Response:
        """Send an HTTP request with the operator's permissions."""
        secret = self.cluster.shape.secret
        head = [
            f"{method} {path} HTTP/1.1",
            "Host: localhost",
            "Connection: close",
            f"Content-Type: application/{kind}",
            f"Content-Length: {len(body)}",
            *([f"Authorization: Bearer {secret.decode()}"] if secret else []),
        ]
        address = Address(self.cluster.nodes[name].host, HTTP_PORT)
        received = await send_request(address, "\r\n".join([*head, "", ""]).encode() + body, TIMEOUT_S)
        assert not isinstance(received, Lost), received
        response = parse_response(received)
        return Response(response.status, response.read())

    async def counted[T](self, work: Awaitable[T]) -> tuple[T, float]:
        """Return the result of ``work``, and the number of round trips that it took."""
        begun_s = self.loop.time()
        result = await work
        return result, round((self.loop.time() - begun_s) / self.round_trip_s, 1)

    async def rest(self, round_trips: float = 2) -> None:
        await asyncio.sleep(round_trips * self.round_trip_s)

    async def until(self, condition: Callable[[], bool], what: str) -> None:
        await self.cluster.wait_until(condition, what, TIMEOUT_S)


def at_distance[T](round_trip_ms: float, scenario: Callable[[Sites], Awaitable[T]], **shape: Any) -> T:
    """Form a cluster, of three nodes by default, over links with this RTT, and run a scenario on it."""
    loop = VirtualLoop(random.Random(0))
    failures: list[object] = []
    loop.set_exception_handler(lambda _, context: failures.append(context))
    trace = EventLog(loop.time)
    trace.stop()
    cluster = SimCluster(
        replace(shipped(), **{"nodes": 3, "slots": True, **shape}),
        loop,
        trace,
        "sites",
        conditions=LinkConditions(latency_s=0, bytes_per_s=math.inf, torn=0),
        sync_s=0,
        with_http=True,
        watched=False,
    )
    sites = Sites(cluster, round_trip_ms)

    async def main() -> T:
        await cluster.form()
        # The nodes gossip, and measure their links.
        await asyncio.sleep(3 + 4 * sites.round_trip_s)
        try:
            return await loop.spawn(Process("clients", "127.9.0.1"), scenario(sites))
        finally:
            for connection in sites.connections:
                connection.close()

    with without_logs():
        result = run(main(), lambda: loop)
    assert not failures, failures
    return result
