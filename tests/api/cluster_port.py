"""A new cluster in one event loop, with clients on its Redis Cluster ports."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import count
from types import MappingProxyType
from typing import Any

from sadik.api.full_node import FullNode
from sadik.api.resp.cluster.connection import ClusterConnection
from sadik.api.resp.server import RespServer
from sadik.kernels import digest
from sadik.settings import Address
from tests.api.resp_harness import decode
from tests.api.resp_node import FakeTransport
from tests.node.cluster import Cluster, NodeClient


def address_of(name: str) -> Address:
    return Address("127.0.0.1", 6000 + int(name[1:]))


class ClusterClient(NodeClient):
    """A client on the Redis Cluster port."""

    def __init__(self, server: RespServer, clock: Any, number: int) -> None:
        self.connection = ClusterConnection(server, server.cluster, clock)
        self.transport = FakeTransport(asyncio.get_running_loop(), self.connection, number)
        self.connection.connection_made(self.transport)
        self._taken = []

    async def ask(self, *words: bytes) -> Any:
        """The decoded reply to one command."""
        return decode(await self.call(*words))

    async def owners(self) -> list[str]:
        """The name of the node that serves each slot, according to CLUSTER SLOTS."""
        names: list[str] = []
        for first, last, (_, port, *_) in await self.ask(b"CLUSTER", b"SLOTS"):
            assert first == len(names)
            names += [f"n{port - 6000}"] * (last + 1 - first)
        assert len(names) == digest.SLOTS
        return names


class SlotCluster(Cluster):
    """A new cluster. The nodes in ``portless`` have no Redis Cluster port.

    Attributes:
        announced: Per node, the addresses to pass to ``ClusterPort.announce`` instead of the defaults.
    """

    portless: Collection[str] = ()
    places: Mapping[str, Sequence[str]] = MappingProxyType({})

    async def open(self, name: str, **options: Any) -> FullNode:
        node = await super().open(name, **options)
        server = self.running[name].server = self._serve(self.running[name])
        server.pubsub.connect(node.peers)
        server.monitors.connect(node.peers)
        server.cluster.connect(node.identity.cluster_id, node.peers, node.transport.statistics)
        if name in self.places:
            server.cluster.announce(*map(Address.parse, self.places[name]))
        elif name not in self.portless:
            server.cluster.announce(address_of(name), node.config.peer)
        return node

    def client(self, name: str) -> ClusterClient:
        instance = self.running[name]
        assert instance.server is not None
        self._clients += 1
        return ClusterClient(instance.server, instance.clock, self._clients)

    async def wait_for_settled_maps(self) -> None:
        """Wait until every node's slot map has settled, so that nodes send MOVED again."""
        ports = [instance.server.cluster for instance in self.running.values() if instance.server is not None]
        await self.wait_until(lambda: all([port.is_map_settled() for port in ports]))  # noqa: C419


def keys_at(owners: list[str], name: str) -> Iterator[bytes]:
    """Keys whose slots a node serves."""
    return (key for number in count() if owners[digest.key_slot(key := b"key%d" % number)] == name)


@asynccontextmanager
async def slot_cluster(
    nodes: int,
    *,
    portless: Collection[str] = (),
    places: Mapping[str, Sequence[str]] | None = None,
    **options: Any,
) -> AsyncIterator[SlotCluster]:
    """A cluster with a layout and settled slot maps, closed on exit."""
    cluster = SlotCluster(nodes, slots=True, **options)
    cluster.portless, cluster.places = portless, places or {}
    async with cluster:
        await cluster.wait_for_settled_maps()
        yield cluster
