"""Sites that are 80 ms apart, and clients that check the order of their updates."""

from __future__ import annotations

import asyncio

from tests.commands.nodes import Error
from tests.slow_links.sites import at_distance

LOCAL = {"r": "local", "w": "local"}
KEYS = [f"key{number}" for number in range(12)]


def across(story, nodes, zones=2):
    return at_distance(80, story, nodes=nodes, zones=zones)


def copies(count, zones=2):
    return {f"z{number}": count for number in range(zones)}


class Counting:
    """A client at each of some nodes, which increments all keys in turn until the block ends."""

    def __init__(self, sites, names):
        self.sites, self.names, self.is_over = sites, names, False
        self.numbers, self.errors, self.slowest_s = [], [], 0.0

    async def __aenter__(self):
        self.work = asyncio.gather(*map(self.count, self.names))
        await asyncio.sleep(0.5)
        return self

    async def __aexit__(self, *error):
        self.is_over = True
        await self.work
        assert len(set(self.numbers)) == len(self.numbers) > len(KEYS)

    async def count(self, name):
        client, time = await self.sites.connect(name), self.sites.loop.time
        while not self.is_over:
            for key in KEYS:
                begun_s = time()
                if isinstance(reply := await client("INCR", key), Error):
                    self.errors.append(reply.text)
                else:
                    self.numbers.append((key, reply))
                    self.slowest_s = max(self.slowest_s, time() - begun_s)
                await asyncio.sleep(0.03)
