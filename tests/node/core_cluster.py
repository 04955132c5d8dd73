"""A cluster of nodes without features, in virtual time."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from sadik.node.embedded import EmbeddedNode
from tests.node.cluster import Cluster


class CoreCluster(Cluster):
    node_class = EmbeddedNode

    async def _add_nodes(self, first: EmbeddedNode, names: Sequence[str]) -> None:
        await first.add_nodes(*names)

    async def kill(self, *names: str) -> None:
        """Crash nodes, and wait until the others have noticed."""
        for name in names:
            self.crash(name)
        await self.wait_until(self.is_agreed, "the crashes are detected")


@asynccontextmanager
async def core_cluster(count: int, **options: Any) -> AsyncIterator[CoreCluster]:
    cluster = CoreCluster(count, **options)
    await cluster.start()
    yield cluster
    await cluster.close()
