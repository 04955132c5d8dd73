"""Clusters in virtual time whose database 0 is exact."""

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
async def exact_cluster(count, n=3, **options):
    async with Cluster(count, **options) as cluster:
        await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n=n, consistent=True))
        await at_rest(cluster)
        yield cluster


def bucket_at(one, name):
    return one.node(name).strong.buckets[BUCKET]


def partition_of(one, key):
    return next(iter(one.lives.values())).node.strong_records.partition_of(BUCKET, key)


def replicas_of(one, key):
    """The replicas that a key should have, the usual owner first."""
    return list(bucket_at(one, next(iter(one.lives))).assigned[partition_of(one, key)])


def owners_of(one, key):
    partition = partition_of(one, key)
    return [name for name in one.lives if isinstance(bucket_at(one, name).routes()[partition], Term)]


def term_of(one, key):
    (owner,) = owners_of(one, key)
    return bucket_at(one, owner).roles[partition_of(one, key)]


def is_at_rest(one, under_load=False):
    """Whether all live replicas follow one owner, which is the first replica if that one lives."""
    if not one.is_settled() or any(BUCKET not in one.node(name).strong.buckets for name in one.lives):
        return False
    buckets = {name: bucket_at(one, name) for name in one.lives}
    for partition, wanted in enumerate(next(iter(buckets.values())).assigned):
        live = [buckets[name] for name in wanted if name in buckets]
        terms = [place for bucket in live if isinstance(place := bucket.routes()[partition], Term)]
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


async def at_rest(one, within_s=40, under_load=False):
    await one.wait_until(lambda: is_at_rest(one, under_load), "all replicas follow their owners", within_s)


async def call(one, name, *words):
    """The reply to one command of a new client."""
    return await one.connect(name).call(
        *(word if isinstance(word, bytes) else str(word).encode() for word in words)
    )


async def until_served(one, name, *words, within_s=10):
    """The first reply that is no refusal. The command must bear repetition."""
    deadline = one.loop.time() + within_s
    while (reply := await call(one, name, *words)).startswith(b"-UNAVAILABLE"):
        assert one.loop.time() < deadline, reply
        await asyncio.sleep(0.02)
    return reply


@asynccontextmanager
async def counting(one, names, keys):
    """Clients at some nodes increment keys meanwhile. Gives their errors, and checks their numbers."""
    errors, numbers, unknown, going = [], {key: [] for key in keys}, Counter(), True

    async def client(name):
        for key in cycle(keys):
            await asyncio.sleep(0.02)
            if not going:
                return
            if (life := one.lives.get(name)) is None:
                continue
            asked = asyncio.ensure_future(call(one, name, "INCR", key))
            while not asked.done() and one.lives.get(name) is life:
                await asyncio.wait([asked], timeout=0.01)
            reply = UNKNOWN if asked.cancel() else asked.result()
            if reply.startswith(b":"):
                numbers[key].append(int(reply[1:]))
            else:
                errors.append(reply)
                unknown[key] += UNKNOWN in reply

    clients = asyncio.gather(*map(client, names))
    await one.pass_s(0.3)
    yield errors
    await one.pass_s(0.3)
    going = False
    await clients
    for key, told in numbers.items():
        last = int((await until_served(one, next(iter(one.lives)), "GET", key)).split()[1])
        assert len(set(told)) == len(told) > 0
        assert max(told) <= last <= len(told) + unknown[key]


def records_at(one, name):
    """The version sets that a node stores of the bucket, by digest."""
    node, found, after = one.node(name), {}, b""
    while page := node.engine.scan(after, EVERYTHING, 512):
        found |= {
            entry.digest: entry.value for entry in page if node.buckets.get(BUCKET).owns_space(entry.space)
        }
        after = page[-1].digest
    return found


def accept_loss(one, name, is_given):
    config = one.configs[name]
    one.configs[name] = replace(config, storage=replace(config.storage, accept_loss=is_given))


async def change_layout(one, *changes, by="n1"):
    """Commit changes such as ``("leave", "n3")``."""
    members = one.node(by).members
    for kind, name in changes:
        members.stage(LayoutChange(kind, name))
    await members.commit(members.plan(), force=True)
