"""What does a key cost that moves to another node: its part of a page at the sender, and its merge there?

100,000 keys of 100 bytes on two log engines, in pages as COPY has them. Not measured: the link between them,
and caches that a million keys would miss.
"""

from __future__ import annotations

from itertools import cycle
from pathlib import Path
from typing import Any

from sadik.causality.clock import HybridClock
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.kernels import digest, packets, versions
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.data.store import Store
from sadik.node.rebalancing.copy_source import PAGE_BYTES, PAGE_KEYS
from sadik.sim.nodes.roots import built_trees
from sadik.storage.log_engine import LogEngine

LAST = b"\xff" * 16


def store_on(path: Path) -> Store:
    engine, clock = LogEngine.open(str(path)), SystemClock()
    store = Store(
        engine,
        BucketRegistry(engine),
        clock=clock,
        hybrid=HybridClock(clock, node="a"),
        entropy=SystemEntropy(),
        read_bytes_max=16 << 20,
        horizon=0,
        clock_offset_max_ms=500,
    )
    store.trees = built_trees(engine, store.buckets, 10)
    return store


def filled(path: Path, count: int) -> Store:
    store = store_on(path)
    one = versions.encode([(1, 1 << 40)], [versions.Value(1, 1 << 40, 0, 0, -1, b"", bytes(100))])
    names = [digest.address_name(b"0", b"key:%012d" % number) for number in range(count)]
    for at in range(0, count, 1000):
        store.merge_items([(digest.digest(name), name, one) for name in names[at : at + 1000]])
    return store


def pages_of(store: Store) -> list[bytes]:
    pages, after = [], b""
    while after != LAST:
        scan = store.engine.scan_packed(after, LAST, PAGE_KEYS, PAGE_BYTES)
        pages.append(packets.join_sets([scan], 3))
        after = scan.last
    return [page for page in pages if page]


def test_make_a_page(benchmark: Any, tmp_path: Path) -> None:
    store = filled(tmp_path / "a", 100_000 if benchmark.enabled else 2000)
    starts = cycle([b"", *[bytes([first]) + bytes(15) for first in range(1, 240)]])

    def make() -> None:
        packets.join_sets([store.engine.scan_packed(next(starts), LAST, PAGE_KEYS, PAGE_BYTES)], 3)

    benchmark(make)
    benchmark.extra_info["keys"] = PAGE_KEYS
    store.engine.close()


def test_merge_a_page(benchmark: Any, tmp_path: Path) -> None:
    source = filled(tmp_path / "a", 100_000 if benchmark.enabled else 2000)
    target = store_on(tmp_path / "b")
    pages = iter(pages_of(source))

    def merge(page: bytes) -> None:
        target.merge(packets.decode_sets([page])[0])

    benchmark.pedantic(merge, setup=lambda: ((next(pages),), {}), rounds=90 if benchmark.enabled else 1)
    benchmark.extra_info["keys"] = PAGE_KEYS
    for store in (source, target):
        store.engine.close()
