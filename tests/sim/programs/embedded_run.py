"""A seeded run of embedded nodes, whose program changes the membership while nodes fail or are lost.

Each round makes one change while a client writes. It may have transient faults, and may lose nodes
permanently before or during the change. The program then follows ``docs/study/embedding.md``: it removes the
lost nodes, and repeats the change. The run checks that

- a change that a lost node prevents is refused with that node's name, and starts no rebalancing;
- removing the lost nodes succeeds, at least by force, and so does the repeated change;
- all nodes agree with the program on the members and on the bucket properties;
- acknowledged values are kept, and deleted or expired ones are gone.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import nullcontext, suppress
from itertools import count

from sadik.errors import Unavailable
from sadik.node import embedded
from tests.sim.programs.clusters import Nodes

_TIMEOUT_MS = 4000
_ANTI_ENTROPY_MS = 3000
_FOUNDER = "n1"
_PROPERTIES = {"ttl_ms": (60_000, 120_000, 180_000), "siblings_max": (8, 16, 32), "r": (1, 2), "pw": (1, 2)}


class Ledger:
    """Writes through random nodes, and remembers what the cluster must and may hold."""

    def __init__(self):
        self._numbers = count()
        self._acknowledged, self._sent = set(), set()
        self._gone, self._kept = set(), set()

    async def write(self, node):
        """Add an item to one of a few shared sets, and create a key that is kept, is deleted or expires."""
        key = b"key%d" % next(self._numbers)
        with suppress(Unavailable):
            values, context = await node.get(cart := b"cart%d" % random.randrange(4))
            self._sent.add((cart, key))
            await node.put(cart, b",".join(sorted({key, *_items(values)})), context)
            self._acknowledged.add((cart, key))
        with suppress(Unavailable):
            fate = random.choice(("kept", "deleted", "expired"))
            context = await node.put(key, key, ttl_ms=500 if fate == "expired" else None)
            if fate == "deleted":
                await node.delete(key, context)
            (self._kept if fate == "kept" else self._gone).add(key)

    async def check(self, node):
        carts = sorted({cart for cart, _ in self._sent})
        found = {(cart, item) for cart in carts for item in _items((await node.get(cart)).values)}
        assert self._acknowledged <= found, f"lost items: {sorted(self._acknowledged - found)}"
        assert found <= self._sent
        listed = {key async for key in node.list_keys()}
        assert self._kept <= listed, f"keys that are not listed: {sorted(self._kept - listed)}"
        assert not self._gone & listed, f"keys that are back: {sorted(self._gone & listed)}"
        for key in sorted(self._kept | self._gone):
            assert (await node.get(key)).values == [key] * (key in self._kept), key


def _items(values):
    return {item for value in values for item in value.split(b",")}


class EmbeddedRun:
    """The program, with its model of the cluster.

    Attributes:
        live: The nodes that run or come back, by name. All are in the layout between two rounds.
        allowed: The values that each property of the bucket ``settings`` may have.
    """

    def __init__(self, world, nodes):
        self.world, self.nodes, self.ledger = world, nodes, Ledger()
        self.sites = ("ams", "nyc", "sfo")[: random.choice((1, 1, 2, 3))]
        self.names = (f"n{number}" for number in count(1))
        self.live, self.removed, self.n = {}, set(), 3
        self.allowed = {}

    def any_node(self):
        return random.choice([*self.live.values()])

    async def open(self):
        """Open a node. The first one has no seeds, like the first node of a cluster that has grown."""
        name, seeds = next(self.names), [self.any_node()] if self.live else []
        options = {"zone": random.choice(self.sites), "exchange_interval_ms": _ANTI_ENTROPY_MS}
        self.live[name] = await self.nodes.open(name, *seeds, data=name, **options)
        return name

    async def run(self):
        for _ in range(random.choice((1, 3, 4, 5, 5, 6))):
            await self.open()
        await embedded.form_cluster(self.live.values())
        defaults = self.any_node().properties(bucket=b"settings")
        self.allowed = {name: {value} for name, value in defaults.items()}
        for _ in range(8):
            await self.ledger.write(self.any_node())
        await asyncio.sleep(1)
        for _ in range(3):
            rounds = (self.add, self.add, self.remove, self.remove, self.resize, self.configure, self.wipe)
            await (self.add if len(self.live) < 3 else random.choice(rounds))()
            await self.check()

    async def check(self):
        await embedded.form_cluster(self.live.values())
        # Hints and anti-entropy complete all replicas, so the next round may lose any two.
        await asyncio.sleep(4 * _ANTI_ENTROPY_MS / 1000)
        expected = dict.fromkeys(self.live, ("alive", True)) | dict.fromkeys(self.removed, ("left", False))
        settings = self.any_node().properties(bucket=b"settings")
        for node in self.live.values():
            node.collect()
            assert {
                member.name: (member.state, member.in_layout) for member in node.list_members()
            } == expected
            assert (node.properties()["n"], node.properties(bucket=b"settings")) == (self.n, settings)
        for name, values in self.allowed.items():
            assert settings[name] in values, f"{name} is {settings[name]}, not one of {values}"
        await self.ledger.check(self.any_node())

    # Rounds.

    async def add(self):
        size, name = len(self.live), await self.open()
        await asyncio.sleep(1)
        await self.change(lambda node, **wait: node.add_nodes(name, **wait), size, name)

    async def remove(self):
        name = random.choice([*self.live])
        await self.change(lambda node, **wait: node.remove_nodes(name, **wait), len(self.live) - 1, name)
        if name in self.live:
            await self.live.pop(name).stop()
            await asyncio.sleep(1)
            # A node with undelivered hints stays a member.
            await self.any_node().remove_nodes(name)
            self.removed.add(name)

    async def resize(self):
        self.n = 7 - self.n

        async def set_n(node, **wait):
            assert (await node.set_properties(n=self.n, **wait))["n"] == self.n

        await self.change(set_n, len(self.live))

    async def configure(self):
        """Change one property after another, each through another node."""
        async with self.faults(random.random() < 0.5):
            for _ in range(8):
                value = random.choice(_PROPERTIES[name := random.choice([*_PROPERTIES])])
                self.allowed[name].add(value)
                with suppress(Unavailable):
                    await self.any_node().set_properties(bucket=b"settings", **{name: value})
                    self.allowed[name] = {value}
                await asyncio.sleep(random.choice((0.002, 0.002, 1)))

    async def wipe(self):
        """Restart the node without seeds on an empty disk."""
        if _FOUNDER in self.live:
            self.world.crash(_FOUNDER)
            await asyncio.sleep(random.choice((0.1, 10)))
            await self.world.restart(_FOUNDER, wipe=True)

    # A change of the layout.

    def faults(self, are_on):
        return self.world.random_faults(every_s=0.5, lasting_s=1) if are_on else nullcontext()

    async def change(self, call, size, subject=""):
        """Make a change, lose some nodes, and recover.

        Args:
            size: The number of nodes in the smaller one of the two layouts.
            subject: The node that is added or removed.
        """
        lost = random.sample([*self.live], random.choice((0, 1, 1, 1, 2)) if size >= 3 else 0)
        # A write has two copies at first, so two nodes are lost only while no client writes.
        has_faults, is_early = len(lost) < 2 and random.random() < 0.4, random.random() < 0.5
        if is_early:
            await self.lose(lost)
            await asyncio.sleep(3)
        caller = random.choice([node for name, node in self.live.items() if name not in lost])
        async with self.faults(has_faults):
            changing = asyncio.ensure_future(_failure_of(call(caller, timeout_ms=_TIMEOUT_MS)))
            writing = asyncio.ensure_future(self.write_until(changing) if len(lost) < 2 else asyncio.sleep(0))
            await asyncio.sleep(random.choice((0.02, 0.5, 2)) * random.random())
            await self.lose(lost)
            failure, _ = await asyncio.gather(changing, writing)
        if failure and is_early and not has_faults:
            assert any(name in failure for name in lost), f"no lost node is named: {failure}"
            assert caller.members.state.layout.is_settled, f"a rebalancing cannot finish: {failure}"
        await asyncio.sleep(3)
        # A node that was down at its removal stops when it returns.
        caller = random.choice([node for name, node in self.live.items() if name != subject] or [caller])
        if lost and await _failure_of(caller.remove_nodes(lost, timeout_ms=_TIMEOUT_MS)):
            failure = await _failure_of(caller.remove_nodes(lost, force=True))
            assert not failure, f"lost nodes cannot be removed by force: {failure}"
        self.removed.update(lost)
        if subject not in lost:
            await call(caller)

    async def lose(self, names):
        names = [name for name in names if name in self.live]
        self.world.crash(names, power_cut=random.random() < 0.5)
        await asyncio.gather(*(self.live.pop(name).stop() for name in names))

    async def write_until(self, task):
        while not task.done():
            await self.ledger.write(self.any_node())
            await asyncio.sleep(0.3 * random.random())


async def _failure_of(call):
    try:
        await call
    except Unavailable as error:
        return str(error)
    return ""


async def embedded_run(world):
    async with Nodes() as nodes:
        await EmbeddedRun(world, nodes).run()
