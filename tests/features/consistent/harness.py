"""Clusters in virtual time whose database 0 is strongly consistent."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import cycle

from sadik.features.consistent.following import Following
from sadik.features.consistent.term import Term
from sadik.features.consistent.voting import INTACT
from sadik.members.layout_change import LayoutChange
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import BUCKET, EVERYTHING, Cluster

UNKNOWN = b"may have been applied"


@asynccontextmanager
async def strong_cluster(count, n=3, **options):
    async with Cluster(count, **options) as cluster:
        await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n=n, consistent=True))
        await at_rest(cluster)
        yield cluster


def bucket_at(cluster, name):
    return cluster.node(name).strong.buckets[BUCKET]


def partition_of(cluster, key):
    return next(iter(cluster.running.values())).node.strong_records.partition_of(BUCKET, key)


def replicas_of(cluster, key):
    """The replicas assigned to a key, with the preferred leader first."""
    return list(bucket_at(cluster, next(iter(cluster.running))).assigned[partition_of(cluster, key)])


def leaders_of(cluster, key):
    partition = partition_of(cluster, key)
    return [
        name for name in cluster.running if isinstance(bucket_at(cluster, name).routes()[partition], Term)
    ]


def term_of(cluster, key):
    (leader,) = leaders_of(cluster, key)
    return bucket_at(cluster, leader).roles[partition_of(cluster, key)]


def is_at_rest(cluster, under_load=False):
    """Return True if all live replicas follow one leader, which is the first replica if that is up."""
    if not cluster.is_settled() or any(
        BUCKET not in cluster.node(name).strong.buckets for name in cluster.running
    ):
        return False
    buckets = {name: bucket_at(cluster, name) for name in cluster.running}
    for partition, wanted in enumerate(next(iter(buckets.values())).assigned):
        live = [buckets[name] for name in wanted if name in buckets]
        terms = [route for bucket in live if isinstance(route := bucket.routes()[partition], Term)]
        if len(terms) != 1 or (wanted[0] in buckets and terms[0] not in buckets[wanted[0]].terms):
            return False
        voters = terms[0].cursor.voters
        for bucket in live:
            hard_state = bucket.hard_state
            if (
                not isinstance(bucket.roles[partition], Term | Following)
                or hard_state.conditions[partition] != INTACT
            ):
                return False
            if (
                len(voters) != 1
                or (bucket.me, hard_state.incarnation) not in voters[0]
                or len(voters[0]) != len(wanted)
            ):
                return False
            if not under_load and hard_state.cursors[partition].position != terms[0].cursor.position:
                return False
    return True


async def at_rest(cluster, within_s=40, under_load=False):
    await cluster.wait_until(
        lambda: is_at_rest(cluster, under_load), "all replicas follow their leaders", within_s
    )


async def call(cluster, name, *words):
    """The reply to one command of a new client."""
    return await cluster.connect(name).call(
        *(word if isinstance(word, bytes) else str(word).encode() for word in words)
    )


async def until_served(cluster, name, *words, within_s=10):
    """Retry until the reply is not UNAVAILABLE, and return it. The command must be safe to repeat."""
    deadline = cluster.loop.time() + within_s
    while (reply := await call(cluster, name, *words)).startswith(b"-UNAVAILABLE"):
        assert cluster.loop.time() < deadline, reply
        await asyncio.sleep(0.02)
    return reply


@asynccontextmanager
async def counting(cluster, names, keys):
    """Run clients that increment keys in the background. Yields their errors, and finally checks their
    counts."""
    errors, numbers, unknown, is_running = [], {key: [] for key in keys}, Counter(), True

    async def client(name):
        for key in cycle(keys):
            await asyncio.sleep(0.02)
            if not is_running:
                return
            if (instance := cluster.running.get(name)) is None:
                continue
            request = asyncio.ensure_future(call(cluster, name, "INCR", key))
            while not request.done() and cluster.running.get(name) is instance:
                await asyncio.wait([request], timeout=0.01)
            reply = UNKNOWN if request.cancel() else request.result()
            if reply.startswith(b":"):
                numbers[key].append(int(reply[1:]))
            else:
                errors.append(reply)
                unknown[key] += UNKNOWN in reply

    clients = asyncio.gather(*map(client, names))
    await cluster.pass_s(0.3)
    yield errors
    await cluster.pass_s(0.3)
    is_running = False
    await clients
    for key, returned in numbers.items():
        last = int((await until_served(cluster, next(iter(cluster.running)), "GET", key)).split()[1])
        assert len(set(returned)) == len(returned) > 0
        assert max(returned) <= last <= len(returned) + unknown[key]


def records_at(cluster, name):
    """The version sets that a node stores of the bucket, by digest."""
    node, found, after = cluster.node(name), {}, b""
    while page := node.engine.scan(after, EVERYTHING, 512):
        found |= {
            entry.digest: entry.value for entry in page if node.buckets.get(BUCKET).owns_space(entry.space)
        }
        after = page[-1].digest
    return found


def accept_loss(cluster, name, is_given):
    config = cluster.configs[name]
    cluster.configs[name] = replace(config, storage=replace(config.storage, accept_loss=is_given))


async def change_layout(cluster, *changes, by="n1"):
    """Commit changes such as ``("leave", "n3")``."""
    members = cluster.node(by).members
    for kind, name in changes:
        members.stage(LayoutChange(kind, name))
    await members.commit(members.plan(), force=True)
