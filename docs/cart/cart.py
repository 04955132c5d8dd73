"""The shopping cart of the Dynamo paper (section 4.4), and a simulated story that tests it."""

import asyncio
import json
import random
from contextlib import AsyncExitStack, suppress

from sadik.errors import Unavailable
from sadik.node.embedded import form_cluster, open_node


class UnionCart:
    """The paper's cart: a set of items. Siblings are merged by union."""

    def __init__(self, node, key=b"cart"):
        self.node, self.key = node, key

    async def read(self):
        siblings, context = await self.node.get(self.key)
        return {entry for sibling in siblings for entry in json.loads(sibling)}, context

    async def write(self, entries, context):
        await self.node.put(self.key, json.dumps(sorted(entries)).encode(), context)

    async def items(self):
        return (await self.read())[0]

    async def add(self, item):
        entries, context = await self.read()
        await self.write(entries | {item}, context)

    async def remove(self, item):
        entries, context = await self.read()
        await self.write(entries - {item}, context)
        return item in entries


class Cart(UnionCart):
    """An observed-remove set: each add has a unique tag, and a removal adds tombstones for its tags."""

    async def items(self):
        entries, _ = await self.read()
        return {one.split(":", 1)[1] for one in entries if one[0] == "+" and f"-{one[1:]}" not in entries}

    async def add(self, item):
        await super().add(f"+{random.getrandbits(64):x}:{item}")

    async def remove(self, item):
        entries, context = await self.read()
        tombstones = {f"-{one[1:]}" for one in entries if one.split(":", 1)[1] == item}
        await self.write(entries | tombstones, context)
        return bool(tombstones)


async def shop(cart, name, kept, removed):
    for number in range(10):
        await asyncio.sleep(random.random() / 2)
        with suppress(Unavailable):  # Only acknowledged changes are noted.
            await cart.add(item := f"{name}{number}")
            if number % 2:
                kept.add(item)
            elif await cart.remove(item):
                removed.add(item)


async def story(world, kind=Cart):
    """Three customers at two sites share a cart, while links break and nodes crash or freeze."""
    nodes, kept, removed = [], set(), set()
    async with AsyncExitStack() as stack:
        for name, zone in {"a": "ams", "b": "ams", "c": "nyc"}.items():
            opening = open_node(name, zone=zone, seeds=nodes, data=name, partitions=16)
            nodes.append(await stack.enter_async_context(opening))
        await form_cluster(nodes)
        async with world.random_faults(every_s=1):
            await asyncio.gather(*(shop(kind(node), node.id, kept, removed) for node in nodes))
        await form_cluster(nodes)
        items = await kind(nodes[0]).items()
        assert kept <= items, f"lost: {sorted(kept - items)}"
        assert not removed & items, f"removed items are back: {sorted(removed & items)}"
