"""Changes of the layout in virtual time: data to move, a client that keeps writing, and checks."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from sadik.ids import NodeId
from sadik.node.buckets.registry import BucketProperties
from sadik.node.rebalancing.copy_messages import CopyRequest
from sadik.node.rebalancing.copying import PartitionFetcher
from tests.node.cluster import GET, SET, Cluster

TWO = b"two"
"""A bucket with two replicas: of three nodes each takes what the other two have."""
VERSION = 9
KEYS = 1500


class Takers:
    """The copying parts of all nodes of a cluster, and what each node would take."""

    def __init__(self, made: Cluster) -> None:
        self.cluster = made
        self.copies: dict[str, PartitionFetcher] = {}
        self.asked: list[tuple[str, CopyRequest]] = []
        """Requests for pages: whom, and for what."""
        for name in made.names:
            self.equip(name)

    def equip(self, name: str) -> None:
        node = self.cluster.node(name)
        source = node.copy_source
        page = source.page

        def noted(request: CopyRequest, *reason: int) -> object:
            self.asked.append((name, request))
            return page(request, *reason)

        source.page = noted  # type: ignore[method-assign, assignment]
        self.copies[name] = PartitionFetcher(
            me=NodeId(name),
            store=node.store,
            local_replica=node.anti_entropy._local_replica,
            sync=node.sync,
            peers=node.peers,
            throttle=node.rebalancing_throttle,
            clock=node.clock,
            begin=node.anti_entropy.begin,
        )

    def sources(self, name: str) -> dict[int, Sequence[NodeId]]:
        """Partitions of the bucket that a node is no replica of, with their replicas."""
        view = self.cluster.node(name).members.view
        found = {partition: view.preference(partition, 2) for partition in range(1 << view.partition_bits)}
        return {partition: nodes for partition, nodes in found.items() if NodeId(name) not in nodes}

    async def fetch_partitions(
        self, name: str, version: int = VERSION, sources=None
    ) -> Mapping[int, frozenset[NodeId]]:
        sites = dict.fromkeys(self.cluster.names, 0)
        return await self.copies[name].fetch_partitions(version, 2, sources or self.sources(name), sites, {})

    async def bring_all(self, name: str) -> None:
        """Until everything was compared with everybody."""
        for _ in range(20):
            if await self.fetch_partitions(name) == {
                p: frozenset(nodes) for p, nodes in self.sources(name).items()
            }:
                return
            await asyncio.sleep(0.5)
        raise AssertionError(f"never whole: {self.copies[name].statistics}")


async def fill(made: Cluster, keys: range, size: int = 10) -> None:
    node = made.node("n1")
    if TWO not in node.buckets.names():
        node.buckets.set_properties(TWO, BucketProperties(n=2, w=2))
        await made.wait_until(lambda: len({life.node.buckets.digest() for life in made.lives.values()}) == 1)
    for at in range(0, len(keys), 500):
        operations = [(SET, b"%d" % key, b"%d" % key * size) for key in keys[at : at + 500]]
        assert all(reply.ok for reply in await made.answer(made.submit("n1", operations, bucket=TWO)))


def missing(made: Cluster, name: str, keys: range = range(KEYS)) -> int:
    return sum(not made.values(name, b"%d" % key, TWO) for key in keys)


def stored_digests(cluster: Cluster, name: str) -> set[bytes]:
    """The digests of all records of a node."""
    found, after = set(), b""
    while page := cluster.node(name).engine.scan(after, b"\xff" * 16, 1000):
        after = page[-1].digest
        found |= {entry.digest for entry in page}
    return found


class Writer:
    """A client that writes and reads without a pause, through one node after the other, until it is told.

    Attributes:
        values: What was acknowledged last for each key. failed: Refused or unknown requests.
    """

    def __init__(self, cluster: Cluster, keys: int = 200) -> None:
        self.values: dict[bytes, bytes] = {}
        self.failed: list[str] = []
        self.done = False
        self._one = cluster
        self._pause_s = 0.0
        self._keys = [b"w%d" % number for number in range(keys)]
        self._task = asyncio.get_running_loop().create_task(self._run())

    async def _run(self) -> None:
        turn = 0
        while not self.done:
            entry = list(self._one.lives)[turn % len(self._one.lives)]
            value = b"%d" % turn
            part = self._keys[turn % 5 :: 5]
            replies = await self._one.answer(self._one.submit(entry, [(SET, key, value) for key in part]))
            for key, reply in zip(part, replies, strict=True):
                if reply.ok:
                    self.values[key] = value
                else:
                    self.failed.append(f"SET {key!r} through {entry}: {reply}")
                    self.values.pop(key, None)
            entry = list(self._one.lives)[(turn + 1) % len(self._one.lives)]
            asked = list(self.values.items())
            replies = await self._one.answer(self._one.submit(entry, [(GET, key, b"") for key, _ in asked]))
            for (key, value), reply in zip(asked, replies, strict=True):
                if reply.value != value:
                    self.failed.append(f"GET {key!r} through {entry}: {reply}, not {value!r}")
            turn += 1
            if self._pause_s:
                await asyncio.sleep(self._pause_s)

    async def see_the_end(self) -> None:
        """Go on at a slower pace until all nodes have given back their old data, and stop."""
        self._pause_s = 0.02
        await self._one.pass_s(1)
        self._pause_s = 0.25
        lives = self._one.lives.values()
        await self._one.wait_until(
            lambda: all(life.node.rebalancing.is_over() for life in lives), within_s=15
        )
        await self.stop()

    async def stop(self) -> None:
        self.done = True
        await self._task


async def change_layout(cluster: Cluster, *changes: dict[str, object], by: str = "n1") -> None:
    """Stage changes of the layout, and commit them."""
    operator = cluster.node(by).administration
    for item in changes:
        plan = await operator.stage(item)
    assert plan["refusal"] is None
    await operator.commit(plan["version"], force=False)


def check_whole(cluster: Cluster, values: dict[bytes, bytes], n: int = 3) -> None:
    """Every primary has the last value of each key, and nobody else has anything."""
    for key, value in values.items():
        primaries = cluster.preference(key)[:n]
        for name in cluster.lives:
            assert cluster.values(name, key) == ([value] if name in primaries else []), (key, name, primaries)
