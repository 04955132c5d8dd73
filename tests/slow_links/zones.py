"""Sites that are 80 ms apart, and clients that check the order of their updates."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.node.repair.hints.handoff import HintedHandoff
from tests.commands.nodes import OK, Error
from tests.slow_links.sites import at_distance

LOCAL = {"r": "local", "w": "local"}
KEYS = [f"key{number}" for number in range(12)]


def across(scenario, nodes, zones=2):
    return at_distance(80, scenario, nodes=nodes, zones=zones)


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


@contextmanager
def backlog():
    """Keep sites from catching up, as a large backlog does."""
    with (
        patch.object(HintedHandoff, "_due", lambda self: []),
        patch.object(AntiEntropy, "_run_round", lambda *_, **__: asyncio.sleep(0.1)),
    ):
        yield


class Worker:
    """Writes many keys, and later checks each once, so that read repair hides nothing."""

    def __init__(self, sites, name):
        self.sites, self.name, self.keys = sites, name, [f"{name}:{number}" for number in range(30)]

    async def write(self):
        client = await self.sites.connect(self.name)
        for key in self.keys:
            for command in (f"RPUSH q{key} a b", f"INCR i{key}", f"SET s{key} a", f"APPEND l{key} a"):
                client.send(command.split())
        assert [await client.take() for _ in range(4 * len(self.keys))] == [2, 1, OK, 1] * len(self.keys)
        await self.sites.rest()
        return self

    async def check(self, *names):
        for name in names or [self.name] * 3:
            client, key = await self.sites.connect(name), self.keys.pop()
            for command in ("GET s#", "LRANGE q# 0 0", "INCR i#", "APPEND l# b", "SET s# b", "GET s#"):
                client.send(command.replace("#", key).split())
            assert [await client.take() for _ in range(6)] == ["a", ["a"], 2, 2, OK, "b"], name


def serving(sites, names=()):
    """The sites to which some nodes, or all running ones, send their updates."""
    nodes = sites.cluster.nodes
    names = names or [name for name in nodes if nodes[name].up]
    chosen = {nodes[name].node.routing.route(b"0", key.encode()) or name for name in names for key in KEYS}
    return {nodes[name].config.zone for name in chosen}


def cut_off(sites, names, *, is_cut=True):
    sites.cut(names, [name for name in sites.names if name not in names], is_cut=is_cut)


def strike(sites, names, fault, *, is_over=False):
    if fault == "cut":
        cut_off(sites, names, is_cut=not is_over)
        return
    for name in names:
        getattr(
            sites.cluster.nodes[name], {"kill": "start", "pause": "resume"}[fault] if is_over else fault
        )()
