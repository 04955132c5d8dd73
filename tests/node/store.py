"""A ``Store`` on an in-memory engine, without a node around it."""

from __future__ import annotations

from typing import Any

from sadik.causality.clock import HybridClock
from sadik.features.collections.collection_cache import CollectionCache
from sadik.features.collections.collector import CollectionCollector
from sadik.features.collections.revival import Reviver
from sadik.kernels import batch as columns
from sadik.kernels import digest
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.data.items import Item
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.data.trees import Trees
from sadik.node.full_scans import FullScans
from sadik.node.garbage_collection.collector import Collector
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.cold_reads import ColdReads
from sadik.storage.full_scan import DigestScan
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import HandClock

EVERYTHING = (1 << 64) - 1
"""The purge horizon of a standalone node."""
BUCKET = b"0"
GET, SET = columns.GET, columns.SET
HORIZON_MS = 86_400_000


def store_of(wall: HandClock, horizon: int = EVERYTHING, **options: Any) -> Store:
    engine = options.pop("engine", None) or MemoryEngine()
    cache_bytes = options.pop("collections_bytes_max", 256 << 20)
    store = Store(
        engine,
        BucketRegistry(engine, options.pop("placement", None)),
        clock=wall,
        hybrid=HybridClock(wall, node="a"),
        entropy=SeededEntropy(1),
        **{"read_bytes_max": 1 << 20, "clock_offset_max_ms": 500, "horizon": horizon, **options},
    )
    store.set_observer(
        CollectionCache(
            engine, cache_bytes, store._entropy, store.note_unreadable, store.buckets.hasher, store.memory
        )
    )
    return store


def record_of(store: Store, key: bytes, *element: bytes) -> Record:
    """The record of a key that is about to be written, or of an element of it."""
    bucket = store.buckets.for_write(BUCKET)
    wanted = [(bucket, key), (bucket, key, *element)] if element else [(bucket, key)]
    return store.records(wanted)[BUCKET, key, *element]


def put(store: Store, key: bytes, payload: bytes | None, expires_at_ms: int = -1) -> None:
    """Write a value, or delete the key if the payload is ``None``."""
    record = record_of(store, key)
    if payload is None:
        record.delete()
    else:
        record.put(payload, expires_at_ms)
    store.commit([record])


def add(store: Store, key: bytes, kind: int, members: dict[bytes, bytes]) -> None:
    """Write elements of a collection of this kind."""
    bucket = store.buckets.for_write(BUCKET)
    elements = {bytes((kind,)) + name: payload for name, payload in members.items()}
    found = store.records([(bucket, key), *((bucket, key, element) for element in elements)])
    found[BUCKET, key].open(kind)
    for element, payload in elements.items():
        found[BUCKET, key, element].put(payload)
    store.commit(found.values())


def pending_batch_of(*operations: tuple[int, bytes], stored: tuple[bytes, ...] = ()) -> PendingBatch:
    """A batch that this node has applied locally. The keys in ``stored`` had a value before."""
    store = store_of(HandClock())
    for key in stored:
        put(store, key, b"before")
    batch = columns.Batch()
    for number, (kind, key) in enumerate(operations):
        batch.append(kind, digest.address_name(BUCKET, key), b"%d" % number if kind == SET else b"")
    digest.digest_many(batch.count, batch.data, batch.name_starts, batch.name_lengths, batch.digests)
    batch.link()
    pending = PendingBatch(batch, [batch.count], lambda batch, runs: None, 0, 0)
    store.resolve_buckets(batch)
    pending.stored = store.read(batch)
    store.apply(batch, pending.stored)
    return pending


def written_items(*store: Store, keys: int = 3) -> list[list[Item]]:
    """Write the same keys at each node, and return the records of each."""
    records = []
    for replica_store in store:
        for number in range(keys):
            put(replica_store, b"k%d" % number, b"%x" % replica_store.actor)
        records.append(
            [
                (entry.digest, entry.name, entry.value)
                for entry in replica_store.engine.scan(b"", b"\xff" * 16, 99)
            ]
        )
    return records


def separate_stores(count: int) -> list[Store]:
    """The stores of several nodes, each with its own actor."""
    stores = [store_of(HandClock()) for _ in range(count)]
    for number, store in enumerate(stores):
        store.actor += 2 * number
    return stores


def collection_collector(store: Store, horizon_ms: int = HORIZON_MS, **options: Any) -> CollectionCollector:
    return CollectionCollector(store, horizon_ms, Reviver(store, lambda item: None), **options)


def scans_of(collector: Collector) -> FullScans:
    """The full scans for a collector, the same in each call."""
    return vars(collector).setdefault("scans", FullScans(collector._store, collector))


def collect_garbage(collector: Collector) -> None:
    while scans_of(collector).step():
        pass


def build_trees(trees: Trees, engine: MemoryEngine, buckets: BucketRegistry) -> Trees:
    """Complete some trees without a garbage collector."""
    while trees.subtract_step(engine, ColdReads()):
        pass
    if not trees.is_complete:
        trees.begin_scan(scan := DigestScan(engine))
        while not trees.is_complete:
            trees.add_page(scan.next_page(256, 1 << 22), buckets)
    return trees


def built_trees(engine: MemoryEngine, store: Store) -> Trees:
    return build_trees(Trees(0), engine, store.buckets)
