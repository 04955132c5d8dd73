"""Helpers for rebalancing scenarios in virtual time: test data, a client that keeps writing, and checks."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from sadik.ids import NodeId
from sadik.node.buckets.registry import BucketProperties
from sadik.node.rebalancing.copy_messages import CopyRequest
from sadik.node.rebalancing.copying import PartitionFetcher
from tests.node.cluster import GET, SET, Cluster

TWO = b"two"
"""A bucket with N=2. Each of three nodes can fetch the partitions that only the other two hold."""
VERSION = 9
KEYS = 1500


class Fetchers:
    """A ``PartitionFetcher`` for each node of a cluster, and the partitions that each would fetch."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.copies: dict[str, PartitionFetcher] = {}
        self.asked: list[tuple[str, CopyRequest]] = []
        """The page requests, each with the node that received it."""
        for name in cluster.names:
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
        """The partitions of the bucket of which a node is no replica, each with its replicas."""
        view = self.cluster.node(name).members.view
        found = {partition: view.preference(partition, 2) for partition in range(1 << view.partition_bits)}
        return {partition: nodes for partition, nodes in found.items() if NodeId(name) not in nodes}

    async def fetch_partitions(
        self, name: str, version: int = VERSION, sources=None
    ) -> Mapping[int, frozenset[NodeId]]:
        sites = dict.fromkeys(self.cluster.names, 0)
        return await self.copies[name].fetch_partitions(version, 2, sources or self.sources(name), sites, {})

    async def bring_all(self, name: str) -> None:
        """Fetch repeatedly, until every partition has been compared with all of its sources."""
        for _ in range(20):
            if await self.fetch_partitions(name) == {
                p: frozenset(nodes) for p, nodes in self.sources(name).items()
            }:
                return
            await asyncio.sleep(0.5)
        raise AssertionError(f"never whole: {self.copies[name].statistics}")


async def fill(cluster: Cluster, keys: range, size: int = 10) -> None:
    node = cluster.node("n1")
    if TWO not in node.buckets.names():
        node.buckets.set_properties(TWO, BucketProperties(n=2, w=2))
        await cluster.wait_until(
            lambda: len({instance.node.buckets.digest() for instance in cluster.running.values()}) == 1
        )
    for at in range(0, len(keys), 500):
        operations = [(SET, b"%d" % key, b"%d" % key * size) for key in keys[at : at + 500]]
        assert all(reply.ok for reply in await cluster.answer(cluster.submit("n1", operations, bucket=TWO)))


def missing(cluster: Cluster, name: str, keys: range = range(KEYS)) -> int:
    return sum(not cluster.values(name, b"%d" % key, TWO) for key in keys)


def stored_digests(cluster: Cluster, name: str) -> set[bytes]:
    """The digests of all records of a node."""
    found, after = set(), b""
    while page := cluster.node(name).engine.scan(after, b"\xff" * 16, 1000):
        after = page[-1].digest
        found |= {entry.digest for entry in page}
    return found


class Writer:
    """A client that writes and reads continuously, through each node in turn, until it is stopped.

    Attributes:
        values: The last acknowledged value of each key.
        failed: Writes that were refused or have an unknown outcome, and reads with a wrong result.
    """

    def __init__(self, cluster: Cluster, keys: int = 200) -> None:
        self.values: dict[bytes, bytes] = {}
        self.failed: list[str] = []
        self.done = False
        self._cluster = cluster
        self._pause_s = 0.0
        self._keys = [b"w%d" % number for number in range(keys)]
        self._task = asyncio.get_running_loop().create_task(self._run())

    async def _run(self) -> None:
        turn = 0
        while not self.done:
            entry = list(self._cluster.running)[turn % len(self._cluster.running)]
            value = b"%d" % turn
            part = self._keys[turn % 5 :: 5]
            replies = await self._cluster.answer(
                self._cluster.submit(entry, [(SET, key, value) for key in part])
            )
            for key, reply in zip(part, replies, strict=True):
                if reply.ok:
                    self.values[key] = value
                else:
                    self.failed.append(f"SET {key!r} through {entry}: {reply}")
                    self.values.pop(key, None)
            entry = list(self._cluster.running)[(turn + 1) % len(self._cluster.running)]
            asked = list(self.values.items())
            replies = await self._cluster.answer(
                self._cluster.submit(entry, [(GET, key, b"") for key, _ in asked])
            )
            for (key, value), reply in zip(asked, replies, strict=True):
                if reply.value != value:
                    self.failed.append(f"GET {key!r} through {entry}: {reply}, not {value!r}")
            turn += 1
            if self._pause_s:
                await asyncio.sleep(self._pause_s)

    async def finish_after_cleanup(self) -> None:
        """Continue at a lower rate until all former replicas have handed off their data, and then stop."""
        self._pause_s = 0.02
        await self._cluster.pass_s(1)
        self._pause_s = 0.25
        lives = self._cluster.running.values()
        await self._cluster.wait_until(
            lambda: all(instance.node.rebalancing.is_over() for instance in lives), within_s=15
        )
        await self.stop()

    async def stop(self) -> None:
        self.done = True
        await self._task


async def change_layout(cluster: Cluster, *changes: dict[str, object], by: str = "n1") -> None:
    """Stage changes of the layout, and commit them."""
    operator = cluster.node(by).administration
    for change in changes:
        plan = await operator.stage(change)
    assert plan["refusal"] is None
    await operator.commit(plan["version"], force=False)


def check_whole(cluster: Cluster, values: dict[bytes, bytes], n: int = 3) -> None:
    """Check that every primary has the last value of each key, and that no other node has the key."""
    for key, value in values.items():
        primaries = cluster.preference(key)[:n]
        for name in cluster.running:
            assert cluster.values(name, key) == ([value] if name in primaries else []), (key, name, primaries)
