"""Small clusters of embedded nodes for simulated stories."""

from __future__ import annotations

import asyncio
import inspect
from contextlib import AsyncExitStack
from functools import wraps

from sadik.node.embedded import form_cluster, open_node
from sadik.sim.programs import simulate

KEYS = [b"key%d" % number for number in range(100)]


class Nodes(AsyncExitStack):
    """Opens nodes with default settings, apart from few partitions, and closes them with the story."""

    async def open(self, name, *seeds, **options):
        return await self.enter_async_context(open_node(name, seeds=seeds, **{"partitions": 16, **options}))

    async def form(self, names, zones=None, *, on_disk=False):
        nodes = []
        for name, zone in zip(names, zones or ["ams"] * len(names), strict=True):
            nodes.append(await self.open(name, *nodes[:1], zone=zone, data=name if on_disk else None))
        await form_cluster(nodes)
        return nodes


def simulated(test):
    """Turn ``async def test(world, nodes, ...)`` into a test that runs seed 1."""

    async def scenario(world, arguments):
        async with Nodes() as nodes:
            await test(world, nodes, **arguments)

    @wraps(test)
    def run(**arguments):
        simulate(lambda world: scenario(world, arguments))

    signature = inspect.signature(test)
    run.__signature__ = signature.replace(parameters=[*signature.parameters.values()][2:])
    return run


async def fill(node, **options):
    await asyncio.gather(*(node.put(key, key, **options) for key in KEYS))


async def lost(node, **options):
    """Return the keys of ``fill`` that a node does not find."""
    found = await asyncio.gather(*(node.get(key, **options) for key in KEYS))
    return [key for key, siblings in zip(KEYS, found, strict=True) if siblings.values != [key]]
