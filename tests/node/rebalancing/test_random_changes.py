"""Random changes of the layout and of replication factors, while clients use buckets with varied settings.

In each rebalancing step, buckets are created, changed, flushed and written, mostly while one node is
isolated. Anti-entropy is off, so only rebalancing and hinted handoff bring data to its replicas.
"""

from __future__ import annotations

import random

import pytest

from sadik.commands.core.error_replies import UNKNOWN
from sadik.errors import NOTHING_DONE, Unavailable
from sadik.features.conversions.strong_form import without_flushed
from sadik.kernels import versions
from sadik.node.buckets.registry import BucketProperties
from sadik.node.rebalancing import cleanup, copy_source
from sadik.node.rebalancing import service as moves
from tests.node.cluster import Cluster, run
from tests.node.rebalancing.scenarios import change_layout

BUCKETS = (b"0", b"1", b"2", b"3", b"4")
KEYS = [b"k%d" % number for number in range(12)]
Data = dict[bytes, dict[bytes, bytes]]
"""What each bucket should hold, as ``GET`` and ``SMEMBERS`` answer."""


def properties(rng: random.Random, n: int | None = None, tags: bool = False) -> BucketProperties:
    n = n or rng.choice((1, 2, 3, 3, 3, 4, 5))
    w = rng.choice((None, None, *range(1, min(n, 4) + 1)))
    return BucketProperties(
        n=n,
        r=w and n - w + 1,
        w=w,
        lww=rng.random() < 0.2,
        tags=tags,
    )


def layout_change(rng: random.Random, cluster: Cluster) -> list[dict[str, object]]:
    inside = list(cluster.node("n1").members.state.layout.names)
    outside = [name for name in cluster.names if name not in inside]
    changes: list[list[dict[str, object]]] = [
        [{"action": "weight", "node": rng.choice(inside), "capacity": rng.choice((10, 30, 300))}]
    ]
    if outside:
        changes.append([{"action": "join", "node": rng.choice(outside)}])
        changes.append([{"action": "replace", "node": rng.choice(inside), "with": rng.choice(outside)}])
    if len(inside) > 4:
        changes.append([{"action": "leave", "node": rng.choice(inside)}])
    return rng.choice(changes)


class Workload:
    """Sequential client requests, and a model of what the buckets should contain."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self.rng = rng
        self.data: Data = {}
        self.turn = 0
        self.uncertain: set[tuple[bytes, bytes]] = set()

    async def call(self, entry: str, bucket: bytes, *words: bytes) -> bytes:
        client = self._cluster.connect(entry)
        if bucket != b"0":
            assert await client.call(b"SELECT", bucket) == b"+OK\r\n"
        return await client.call(*words)

    async def act(self, entries: list[str]) -> None:
        """Send one random request. While a node is isolated it may be refused, and then has no effect."""
        is_absent = len(entries) < len(self._cluster.names)
        self.turn += 1
        rng, bucket, entry = self.rng, self.rng.choice(BUCKETS), self.rng.choice(entries)
        contents = self.data.setdefault(bucket, {})
        action = rng.random()
        if action < 0.1:
            reply = await self.call(entry, bucket, b"FLUSHDB")
            if (
                is_absent
                and self._cluster.node(entry).buckets.get(bucket).properties.n < 3
                and b"needs" in reply
            ):
                assert NOTHING_DONE.encode() in reply
                return
            assert reply == b"+OK\r\n"
            contents.clear()
            self.uncertain = {bucket_key for bucket_key in self.uncertain if bucket_key[0] != bucket}
        elif action < 0.2:
            node = self._cluster.node(entry)
            known = node.buckets.get(bucket).properties
            tags = bool(known.tags) if any(contents.values()) else rng.random() < 0.3
            try:
                await node.bucket_changes.set_properties(bucket, properties(rng, known.n, tags))
            except Unavailable as error:
                if not is_absent or NOTHING_DONE not in str(error):
                    raise
        else:
            for key in rng.sample(KEYS, 5):
                value = b"%d" % self.turn
                kind = rng.random()
                if kind < 0.6:
                    words, after = [b"SET", key, value], value
                elif kind < 0.8:
                    words, after = [b"DEL", key], b""
                else:
                    key = b"set-" + key
                    words, after = [b"SADD", key, value], contents.get(key, b"") + b" " + value
                reply = await self.call(entry, bucket, *words)
                bucket_key = bucket, key
                if is_absent and NOTHING_DONE.encode() in reply:
                    continue
                if is_absent and (reply == b":0\r\n" or UNKNOWN.encode() in reply):
                    # A fallback that has never seen the key has nothing to delete.
                    self.uncertain.add(bucket_key)
                    continue
                if words[0] != b"SADD":
                    self.uncertain.discard(bucket_key)
                assert reply[:1] != b"-", (entry, bucket, words, reply)
                contents[key] = after
        await self._cluster.pass_s(0.002)

    async def check(self) -> None:
        """Check that clients read, through any node, what they have written."""
        for bucket, contents in self.data.items():
            for key in [*KEYS, *(b"set-" + key for key in KEYS)]:
                entry = self.rng.choice(self._cluster.names)
                if (bucket, key) in self.uncertain:
                    continue
                if key.startswith(b"set-"):
                    found = await self.call(entry, bucket, b"SMEMBERS", key)
                    members = sorted(found.split(b"\r\n")[2::2])
                    assert members == sorted(contents.get(key, b"").split()), (entry, bucket, key)
                else:
                    found = await self.call(entry, bucket, b"GET", key)
                    wanted = (
                        b"$-1\r\n"
                        if not contents.get(key)
                        else b"$%d\r\n%s\r\n" % (len(contents[key]), contents[key])
                    )
                    assert found == wanted, (entry, bucket, key)


def misplaced(cluster: Cluster) -> list[str]:
    """Records that differ between their primaries, or that a non-primary still holds."""
    contents: dict[tuple[bytes, bytes], dict[str, tuple[versions.Value, ...]]] = {}
    for name in cluster.names:
        node, after = cluster.node(name), b""
        while page := node.engine.scan(after, b"\xff" * 16, 512):
            after = page[-1].digest
            for entry in page:
                bucket = node.buckets.of_record(entry.name)
                assert entry.value is not None
                # A node may also keep values that the last flush has hidden.
                visible = (
                    without_flushed(bytes(entry.value), bucket.flushed_at)
                    if bucket.owns_space(entry.space)
                    else b""
                )
                if visible:
                    values = contents.setdefault((entry.digest, bytes(entry.name)), {})
                    values[name] = tuple(versions.decode(visible)[1])
    view, problems = cluster.node("n1").members.view, []
    for (digest, address), values in contents.items():
        n = cluster.node("n1").buckets.of_record(address).properties.n
        partition = view.partition_of(digest)
        primaries = sorted(map(str, view.preference(partition, view.effective_n(n), copies=n)))
        if sorted(values) != primaries or len(set(values.values())) > 1:
            problems.append(f"{address!r} of partition {partition} belongs to {primaries}: {values}")
    return problems


async def scenario(seed: int) -> None:
    rng = random.Random(seed)
    async with Cluster(6, engine="log", partitions=16, spares=rng.choice((1, 2)), seed=seed) as cluster:
        workload = Workload(cluster, rng)
        for bucket in rng.sample(BUCKETS, 3):
            await cluster.node("n1").bucket_changes.set_properties(bucket, properties(rng))
        await cluster.wait_until(cluster.is_settled, "buckets have their copies", within_s=60)
        for _ in range(10):
            await workload.act(cluster.names)
        for _ in range(rng.randint(1, 2)):
            if rng.random() < 0.3:
                bucket = rng.choice(BUCKETS)
                tags = bool(cluster.node("n2").buckets.get(bucket).properties.tags)
                await cluster.node("n2").bucket_changes.set_properties(bucket, properties(rng, tags=tags))
            else:
                await start_layout_change(cluster, workload, rng)
            await act_in_each_step(cluster, workload, rng)
        await cluster.pass_s(2)
        await cluster.wait_until(
            lambda: all(instance.node.rebalancing.is_over() for instance in cluster.running.values()),
            "all is given back",
            30,
        )
        await cluster.wait_until(cluster.no_hints, "all hints are delivered")
        assert misplaced(cluster) == []
        await workload.check()


async def start_layout_change(cluster: Cluster, workload: Workload, rng: random.Random) -> None:
    """Commit a layout change, sometimes while an old replica is isolated and misses the first steps."""
    changes = layout_change(rng, cluster)
    reachable = list(cluster.names)
    if rng.random() < 0.5:
        old = [str(name) for name in cluster.node("n1").members.state.layout.names if name != "n1"]
        reachable.remove(absent := rng.choice(old))
        await cluster.isolate(absent)
        await workload.act(reachable)
    await change_layout(cluster, *changes, by=rng.choice(reachable))
    if len(reachable) < len(cluster.names):
        for _ in range(rng.randint(1, 6)):
            await workload.act(reachable)
            await cluster.pass_s(rng.choice((0.01, 0.5)))
        await cluster.heal()


async def act_in_each_step(cluster: Cluster, workload: Workload, rng: random.Random) -> None:
    """Send client requests in each rebalancing step, with or without an isolated node."""
    seen: set[int] = set()
    for _ in range(2000):
        layout = cluster.node("n1").members.state.layout
        if layout.step not in seen:
            seen.add(layout.step)
            await workload.act(cluster.names)
            if rng.random() < 0.6:
                absent = rng.choice(cluster.names[1:])
                await cluster.isolate(absent)
                for _ in range(rng.randint(1, 5)):
                    await workload.act([name for name in cluster.names if name != absent])
                await cluster.heal()
            for _ in range(rng.randint(0, 4)):
                await workload.act(cluster.names)
        if cluster.is_settled() and layout.is_settled:
            return
        await cluster.pass_s(0.02)
    raise AssertionError("the rebalancing does not end")


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(6, 16))]
)
def test_each_bucket_is_complete_on_its_primaries_after_rebalancing(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cleanup, "PAGE_KEYS", 3)
    monkeypatch.setattr(copy_source, "PAGE_KEYS", 3)
    monkeypatch.setattr(moves, "_LATE_S", 1.0)
    run(scenario(seed))
