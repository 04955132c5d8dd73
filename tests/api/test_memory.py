"""How the memory limit is determined, and what a node does as it nears the limit."""

from __future__ import annotations

import pytest

from sadik.api.memory import MemoryBudget, MemoryWatch, SharedMemoryUsage, budget_of, fit
from sadik.config import GIB, MIB, SETTINGS, build
from sadik.env import platforms
from sadik.errors import InvalidRequest
from tests.commands.nodes import BUCKETS, serving
from tests.node.cluster import run


@pytest.mark.parametrize("text", ["2GiB", "2gb", "2G", "2Gi", "2 GB", "2048m", "2.0g", "2147483648"])
def test_common_size_notations_are_parsed(text: str) -> None:
    assert SETTINGS["memory_max"].number(text) == 2 * GIB


def test_a_size_without_its_unit_is_refused() -> None:
    with pytest.raises(InvalidRequest, match=r"memory_max \(512 bytes\) is too small"):
        build({"memory_max": 512})


@pytest.mark.parametrize(
    ("asked", "ulimit", "expected"),
    [(None, None, 700), (0, 500, 0), (850, None, 850), (1000, None, 700), (600, 532, 270), (None, 0, 40)],
)
def test_the_limit_stays_within_the_system(
    monkeypatch: pytest.MonkeyPatch, asked: int | None, ulimit: int | None, expected: int
) -> None:
    monkeypatch.setattr(platforms, "allowed_bytes", lambda: 1000 * MIB)
    monkeypatch.setattr(platforms, "private_bytes", lambda: 40 * MIB)
    monkeypatch.setattr(platforms, "resource_limit_bytes", lambda threads: ulimit and ulimit * MIB)
    assert budget_of(asked and asked * MIB).effective_limit(0) == pytest.approx(expected * MIB)


def test_no_limit_is_set_if_memory_usage_cannot_be_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platforms, "private_bytes", lambda: None)
    assert budget_of(None) == MemoryBudget()
    with pytest.raises(InvalidRequest, match="requires Linux"):
        budget_of(GIB)


def test_only_the_default_collection_limit_is_lowered_to_fit() -> None:
    for given, expected in (({}, 100), ({"collections_bytes_max": 256 * MIB}, 256)):
        assert fit(build(given), MemoryBudget(400 * MIB)).limits.collections_bytes_max == expected * MIB


def test_processes_share_one_limit() -> None:
    async def scenario() -> None:
        async with serving(1, BUCKETS[0]) as nodes:
            node, shared = nodes.node("n1"), SharedMemoryUsage()
            watch = MemoryWatch(node, MemoryBudget(1000 * MIB), shared, lambda: 800 * MIB)
            watch.start()
            for other_mib, is_full in ((195, False), (201, True), (195, True), (180, False)):
                shared.report(2, other_mib * MIB)
                await nodes.pass_s(1)
                assert ("memory" in node.readiness.degraded_reason) == is_full
            watch.stop()

    run(scenario())


def test_cached_collections_are_evicted_unless_they_are_in_use() -> None:
    async def scenario() -> None:
        async with serving(1, BUCKETS[0]) as nodes:
            node, client = nodes.node("n1"), nodes.caller("n1")
            index = node.collections.cache
            for key, count in (("small", 3), ("cold", 300), ("hot", 300)):
                await client("RPUSH", key, *["v" * 1000] * count)
                assert await client("LLEN", key) == count
            await client("LPOP", "hot")
            hot = index.get(nodes.digest(b"hot"))
            assert len(index) == 3
            watch = MemoryWatch(node, MemoryBudget(1000 * MIB), None, lambda: 950 * MIB)
            watch.start()
            for _ in range(8):
                await client("LPOP", "hot")
                await nodes.pass_s(1)
            watch.stop()
            assert (len(index), index.get(nodes.digest(b"hot"))) == (1, hot)
            assert await client("LLEN", "cold") == 300

    run(scenario())


@pytest.mark.parametrize("through", ["n1", "n2", "n3"])
def test_a_short_queue_in_use_stays_loaded_on_its_replicas(through):
    async def scenario():
        async with serving(3, BUCKETS[0]) as nodes:
            client, members = nodes.caller(through), [nodes.node(name) for name in nodes.names]
            watches = [
                MemoryWatch(node, MemoryBudget(1000 * MIB), None, lambda: 950 * MIB) for node in members
            ]

            async def work(seconds):
                for _ in range(seconds):
                    await client("RPUSH", "queue", "job")
                    await client("LPOP", "queue")
                    await nodes.pass_s(1)
                entries = [node.collections.cache.get(nodes.digest(b"queue")) for node in members]
                return {entry for entry in entries if entry is not None}

            await client("RPUSH", "queue", *range(10))
            loaded = await work(2)
            assert len(loaded) >= 2
            for watch in watches:
                watch.start()
            assert await work(10) >= loaded
            for watch in watches:
                watch.stop()

    run(scenario())


def test_small_collections_are_evicted_but_one_behind_many_tombstones_stays(monkeypatch):
    monkeypatch.setattr("sadik.storage.maintenance._LARGE_RECORDS", 1000)

    async def scenario():
        async with serving(1, BUCKETS[0]) as nodes:
            cache, client = nodes.node("n1").collections.cache, nodes.caller("n1")
            cache._bytes_max = MIB
            await client("RPUSH", "queue", *range(5010))
            await client("LPOP", "queue", 5000)
            queue = cache.get(nodes.digest(b"queue"))
            for key in range(40):
                await client("RPUSH", key, *range(100))
                await client("LPOP", key)
            assert len(cache) == 41
            cache.shed(GIB, evicts_unused=False)
            assert len(cache) < 20
            for _ in range(2):
                cache.shed(GIB, evicts_unused=True)
            assert (len(cache), cache.get(nodes.digest(b"queue"))) == (1, queue)

    run(scenario())


def test_the_limit_follows_a_container_that_is_resized(monkeypatch):
    async def scenario():
        async with serving(1, BUCKETS[0]) as nodes:
            node = nodes.node("n1")
            watch = MemoryWatch(node, MemoryBudget(1000 * MIB), None, lambda: 800 * MIB)
            watch.start()
            for allowed, is_full in ((GIB, True), (2 * GIB, False)):
                monkeypatch.setattr("sadik.env.platforms.allowed_bytes", lambda allowed=allowed: allowed)
                await nodes.pass_s(3)
                assert node.store.memory.is_full == is_full
            watch.stop()

    run(scenario())
