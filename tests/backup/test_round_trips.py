"""The backup of a random cluster, restored into an empty cluster of another size, returns the same reads.

Some nodes are isolated while keys are written, deleted and flushed. So a key's latest version is in the data
of some nodes or in the hints of others, while other nodes have older versions. In every second backup the
first node is stale, and the hints for it have expired. One bucket is strongly consistent, and its replicas
lag in the same way.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from sadik.backup.directory import LOGS
from sadik.backup.merging import Merged, hinted_packets
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.sim.runtime.files import SimFiles
from sadik.storage.log_engine import LogEngine
from tests.backup.scenarios import restoring_at
from tests.node.cluster import DIRECTORY, Cluster, NodeClient, run
from tests.node.histories import ELEMENTS, KEYS, random_write

STRONG_BUCKET = b"3"
BUCKETS = (b"0", b"1", b"2", STRONG_BUCKET)
Replies = dict[bytes, list[bytes]]


async def client_of(cluster: Cluster, name: str, bucket: bytes) -> NodeClient:
    client = cluster.connect(name)
    assert await client.call(b"SADIK.USE", bucket) == b"+OK\r\n"
    return client


async def read_everything(cluster: Cluster, name: str) -> Replies:
    """Return the replies to a fixed set of reads of each bucket through one node."""
    found: Replies = {}
    for bucket in BUCKETS:
        client = await client_of(cluster, name, bucket)
        requests = [
            [word, key]
            for key in KEYS
            for word in (b"TYPE", b"GET", b"PEXPIRETIME", b"EXISTS", b"SCARD", b"HLEN", b"ZCARD", b"SMEMBERS")
        ]
        requests += [[word, key, *ELEMENTS] for key in KEYS for word in (b"SMISMEMBER", b"HMGET", b"ZMSCORE")]
        found[bucket] = [await client.call(*words) for words in requests]
        found[bucket].append(b" ".join(sorted((await client.call(b"KEYS", b"*")).split(b"\r\n"))))
    return found


async def write_randomly(cluster: Cluster, rng: random.Random, reachable: list[str], count: int) -> None:
    """Make random changes in all buckets, through the reachable nodes."""
    for _ in range(count):
        client = await client_of(cluster, rng.choice(reachable), rng.choice(BUCKETS))
        await client.call(*([b"FLUSHDB"] if rng.random() < 0.08 else random_write(rng)))
        await cluster.pass_s(0.002)


async def write_strong_bucket(cluster: Cluster, rng: random.Random, reachable: list[str]) -> None:
    """Make random changes in the strongly consistent bucket, once the reachable nodes have elected
    leaders."""
    await cluster.pass_s(4)
    for _ in range(rng.randint(5, 20)):
        client = await client_of(cluster, rng.choice(reachable), STRONG_BUCKET)
        assert not (await client.call(*random_write(rng))).startswith(b"-UNAVAILABLE")


async def fill(cluster: Cluster, rng: random.Random, is_first_behind: bool) -> str:
    """Make random changes, some while a node is isolated. Return a node that has seen all of them."""
    for bucket in BUCKETS[1:-1]:
        properties = BucketProperties(n=rng.choice((2, 3, 4)), lww=rng.random() < 0.3)
        await cluster.node("n1").bucket_changes.set_properties(bucket, properties)
    await cluster.wait_until(cluster.is_settled, within_s=60)
    strong_properties = BucketProperties(consistent=True, tags=rng.random() < 0.3)
    await cluster.node("n1").bucket_changes.set_properties(STRONG_BUCKET, strong_properties)
    reachable = list(cluster.names)
    await write_strong_bucket(cluster, rng, reachable)
    for _ in range(rng.randint(1, 4)):
        if rng.random() < 0.5 and len(cluster.names) > 2:
            await cluster.heal()
            absent = rng.choice(cluster.names)
            reachable = [name for name in cluster.names if name != absent]
            await cluster.isolate(absent)
        await write_strong_bucket(cluster, rng, reachable)
        await write_randomly(cluster, rng, reachable, rng.randint(1, 12))
    if is_first_behind:
        await cluster.heal()
        first, *reachable = cluster.names
        client = await client_of(cluster, rng.choice(reachable), rng.choice(BUCKETS[:-1]))
        for number in range(8):
            assert await client.call(b"SET", b"flushed-%d" % number, b"v") == b"+OK\r\n"
        await cluster.wait_until(cluster.no_hints, "all hints are delivered")
        await cluster.isolate(first)
        assert await client.call(b"FLUSHDB") == b"+OK\r\n"
        await write_strong_bucket(cluster, rng, reachable)
        await write_randomly(cluster, rng, reachable, 12)
    # Some keys have expired by then.
    await cluster.pass_s(0.3)
    return rng.choice(reachable)


def packets(
    disks: list[SimFiles], rng: random.Random, has_hints: bool
) -> tuple[BucketRegistry, Iterator[bytes], list[bytes]]:
    """Return a backup's buckets and its packets, as ``sadik restore`` sends them.

    The eventually consistent packets come first, and then the strongly consistent ones.
    """
    data, hints = (
        [LogEngine.open(f"{DIRECTORY}/{log}", files=disk, reserve_bytes=0) for disk in disks] for log in LOGS
    )
    merged = Merged(data)
    found = [packet for _, packet in merged.packets()]
    if has_hints:
        found += [packet for engine in hints for _, packet in hinted_packets(engine, merged)]
    assert not merged.unreadable
    # Several packets are in flight at once, and some are retransmitted.
    found += rng.choices(found, k=2) if found else []
    rng.shuffle(found)
    strong_packets = [packet for _, packet in merged.strong.packets()]
    assert not merged.strong.gaps
    return merged.buckets, iter(found), strong_packets * rng.randint(1, 2)


async def scenario(seed: int) -> None:
    rng = random.Random(seed)
    is_first_behind = seed % 2 == 1
    async with Cluster(
        rng.choice((3, 4) if is_first_behind else (1, 3, 4)), engine="log", seed=seed
    ) as cluster:
        name = await fill(cluster, rng, is_first_behind)
        before = await read_everything(cluster, name)
        disks = [instance.disk.fork() for instance in cluster.running.values()]
        await cluster.heal()
    for disk in disks:
        disk.kill()
    buckets, eventual_packets, strong_packets = packets(disks, rng, has_hints=not is_first_behind)
    async with Cluster(rng.choice((1, 2, 3, 5)), partitions=rng.choice((4, 64)), seed=seed + 1) as other:
        for bucket in buckets.names():
            properties = buckets.get(bucket).properties
            await other.node("n1").bucket_changes.set_properties(bucket, properties)
            await other.wait_until(other.is_settled, within_s=60)
        for packet in eventual_packets:
            counts = await restoring_at(other, rng.choice(other.names)).merge(packet)
            assert counts["refused"] == 0, counts
        for packet in strong_packets:
            counts = await restoring_at(other, rng.choice(other.names)).write_strong(packet)
            assert (counts["refused"], counts["kept"]) == (0, 0), counts
        for name in other.names:
            after = await read_everything(other, name)
            assert after == before, [
                (bucket, *pair)
                for bucket in BUCKETS
                for pair in zip(before[bucket], after[bucket], strict=True)
                if pair[0] != pair[1]
            ]


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed", [*range(5), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(5, 20))]
)
def test_restored_cluster_returns_the_same_reads_as_the_original(seed: int) -> None:
    run(scenario(seed))
