"""Caches for tests: a simulated cluster, and a single replica."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from itertools import count
from typing import Any

from sadik.features.caches.clock_hand import ClockHand, EvictionChoice
from sadik.features.caches.recency import Recency
from sadik.features.caches.tombstones import EvictionTombstones
from sadik.kernels import typed, versions
from sadik.metrics.instruments import CounterChild
from sadik.node.buckets.registry import ELEMENTS, BucketProperties
from sadik.node.data.records import Record
from sadik.sim.runtime.outside import SeededEntropy
from tests.clocks import HandClock
from tests.kernels.fuzz_resp import command
from tests.node.cluster import BUCKET, Cluster
from tests.node.store import BUCKET as STORE_BUCKET
from tests.node.store import add, put, record_of, store_of

LIMIT = 200_000
HEARTBEATS = {"gossip_interval_ms": 200, "heartbeat_interval_ms": 100, "peer_timeout_ms": 500}
OK, NULL = b"+OK\r\n", b"$-1\r\n"


class Cache:
    """A cluster whose bucket is a cache."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._numbers = count()

    def size(self) -> float:
        """The bucket's size as a fraction of the limit, assuming that all nodes run."""
        nodes = [instance.node for instance in self.cluster.running.values()]
        spaces = [(node, node.buckets.get(BUCKET).space | bit) for node in nodes for bit in (0, ELEMENTS)]
        return sum(node.engine.count_bytes(space) for node, space in spaces) / min(len(nodes), 3) / LIMIT

    def tombstones(self) -> int:
        return sum(
            versions.is_dead(encoded)
            for name in self.cluster.running
            for encoded in self.cluster.local_replica(name).values()
        )

    def was_emptied(self) -> bool:
        return any(instance.node.buckets.get(BUCKET).flushed_at for instance in self.cluster.running.values())

    async def send(self, name: str, *texts: str) -> list[bytes]:
        client = self.cluster.connect(name)
        client.send(b"".join(command(*text.encode().split()) for text in texts))
        return await client.wait(len(texts))

    def writes(self, size: int = 900) -> list[str]:
        """SET commands for new keys, worth a twentieth of the limit."""
        return [f"SET fill{next(self._numbers)} {'v' * size}" for _ in range(LIMIT // 20 // (size + 100))]

    async def fill(self, times: float, *reads: str, name: str = "n1", size: int = 900) -> float:
        """Write ``times`` the limit, and return the peak size during that."""
        peak = 0.0
        for _ in range(round(20 * times)):
            writes = self.writes(size)
            assert (await self.send(name, *writes, *reads))[: len(writes)] == [OK] * len(writes)
            peak = max(peak, self.size())
        return peak

    async def read_everywhere(self, text: str) -> set[bytes]:
        return {(await self.send(name, text))[0] for name in self.cluster.running}


@asynccontextmanager
async def cache_on(
    nodes: int, *, together: bool = False, policy: Any = None, **options: Any
) -> AsyncIterator[Cache]:
    async with Cluster(
        nodes, **{"engine": "log", "has_limits": True, "peers": HEARTBEATS, **options}
    ) as cluster:
        cluster.connect("n1")
        await cluster.wait_until(
            lambda: all(instance.node.rebalancing.is_over() for instance in cluster.running.values())
        )
        properties = BucketProperties(evict=True, bytes_max=LIMIT, together=together, eviction=policy)
        await cluster.node("n1").bucket_changes.set_properties(BUCKET, properties)
        await cluster.wait_until(
            lambda: all(instance.node.buckets.caches for instance in cluster.running.values())
        )
        yield Cache(cluster)


def pairs(numbers: Iterable[int], value: object = "v") -> str:
    return " ".join(f"f{number} {value}" for number in numbers)


class LocalCache:
    """One replica of a cache, without a node around it."""

    def __init__(self, policy: Any = None, **properties: Any) -> None:
        self.clock, self.recency = HandClock(), Recency()
        self.store = store_of(self.clock, 0)
        self.store.buckets.set_properties(
            STORE_BUCKET, BucketProperties(evict=True, eviction=policy, **properties)
        )
        self.bucket = self.store.buckets.get(STORE_BUCKET)
        self.hand = ClockHand(self.store.engine, self.recency, self.bucket, SeededEntropy(1))
        self.tombstones = EvictionTombstones(self.store, CounterChild())

    def put(self, *keys: object, value: bytes | None = b"v", ttl_ms: int = 0) -> None:
        for key in keys:
            put(self.store, str(key).encode(), value, self.clock.now_ms + ttl_ms if ttl_ms else -1)

    def hset(self, key: str, fields: Iterable[int]) -> None:
        add(self.store, key.encode(), typed.HASH, {b"%d" % field: b"v" for field in fields})

    def record(self, key: object) -> Record:
        return record_of(self.store, str(key).encode())

    def choose(
        self, wanted: int = 1, *, leaving: str = "", nominated: str = "", purges: bool = True
    ) -> EvictionChoice:
        skipped = [{self.record(key).digest for key in keys} for keys in (leaving, nominated)]
        return self.hand.choose(wanted, *skipped, self.clock.now_ms, takes_tombstones=purges)

    def victims(self, wanted: int = 1, **options: Any) -> list[str]:
        return [
            entry.name[len(self.bucket.prefix) + 2 :].decode()
            for entry in self.choose(wanted, **options).victims
        ]
