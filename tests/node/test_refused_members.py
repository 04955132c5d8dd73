"""Collection members that only refused commands have written are never visible or counted.

The bucket's quorums are random. Nodes are isolated now and then, and disks fill up. So some commands are
acknowledged, some are refused, and some have an unknown outcome. A collection must contain all members of the
first kind, none of the second, and any of the third.
"""

from __future__ import annotations

import random

import msgspec
import pytest

from sadik.sim.runtime.files import UNLIMITED
from tests.api.resp_node import command
from tests.node.cluster import BUCKET, Cluster, NodeClient, run

KINDS = {
    b"set": ([b"SADD", b"K", b"M"], b"SCARD", [b"SMEMBERS", b"K"]),
    b"hash": ([b"HSET", b"K", b"M", b"1"], b"HLEN", [b"HKEYS", b"K"]),
    b"numbers": ([b"HINCRBY", b"K", b"M", b"1"], b"HLEN", [b"HKEYS", b"K"]),
    b"sorted": ([b"ZADD", b"K", b"1", b"M"], b"ZCARD", [b"ZRANGE", b"K", b"0", b"-1"]),
}
SURELY_REFUSED = {
    b"set": [b"HSET K M 1", b"ZADD K 1 M"],
    b"hash": [b"HINCRBY K M x", b"HSET K M 1 odd", b"SADD K M"],
    b"numbers": [b"HINCRBY K M 99999999999999999999", b"HINCRBYFLOAT K M nan", b"ZADD K 1 M"],
    b"sorted": [b"ZADD K x M", b"ZADD K 1 M x other", b"ZADD K NX XX 1 M", b"ZINCRBY K nan M", b"SADD K M"],
}


def filled(words: list[bytes], key: bytes, member: bytes) -> list[bytes]:
    return [{b"K": key, b"M": member}.get(word, word) for word in words]


async def scenario(seed: int) -> None:
    rng = random.Random(seed)
    acknowledged: dict[bytes, set[bytes]] = {kind: set() for kind in KINDS}
    unknown: dict[bytes, set[bytes]] = {kind: set() for kind in KINDS}
    async with Cluster(3, engine="log", seed=seed, limits={"request_timeout_ms": 400}) as cluster:
        clients = [cluster.connect(name) for name in cluster.names]
        r, w = rng.choice((1, 2, 3)), rng.choice((2, 3))
        for instance in cluster.running.values():
            buckets = instance.node.buckets
            properties = msgspec.structs.replace(buckets.get(BUCKET).properties, r=r, w=w)
            buckets.set_properties(BUCKET, properties)

        async def check(client: NodeClient, kind: bytes, *, final: bool) -> None:
            _, count, read_all = KINDS[kind]
            counted, shown = await client.call(count, kind), await client.call(*filled(read_all, kind, b""))
            if final or not (counted + shown).count(b"-"):
                members = {line for line in shown.split(b"\r\n") if line.startswith(b"m")}
                assert members <= acknowledged[kind] | unknown[kind], (
                    kind,
                    members - acknowledged[kind] - unknown[kind],
                )
                assert int(counted[1:]) == len(members)
                assert not final or acknowledged[kind] <= members, (kind, acknowledged[kind] - members)

        for number in range(60):
            if rng.random() < 0.1:
                cluster.network.heal()
                if rng.random() < 0.7:
                    cluster.cut(rng.choice(cluster.names))
                for instance in cluster.running.values():
                    instance.disk.capacity_bytes = 0 if rng.random() < 0.2 else UNLIMITED
                await cluster.pass_s(rng.choice((0, 0.02, 0.6)))
            client, kind = rng.choice(clients), rng.choice(list(KINDS))
            new_members = [b"m%d-%d" % (number, index) for index in range(rng.choice((1, 1, 4)))]
            requests = [filled(KINDS[kind][0], kind, member) for member in new_members]
            if acknowledged[kind] and rng.random() < 0.3:
                words = rng.choice(SURELY_REFUSED[kind])
                # A command for another type is certain to be refused only if its read sees the last write.
                if r + w > 3 or words.split()[0][:1] == KINDS[kind][0][0][:1]:
                    requests = [filled(words.split(), kind, member) for member in new_members]
            if rng.random() < 0.3:
                # Commands in scripts take the slow path, on records instead of batches.
                script = [b"EVAL", b"return redis.call(unpack(ARGV))", b"1", kind]
                requests = [[*script, *words] for words in requests]
            before = len(client.replies())
            client.send(b"".join(command(*words) for words in requests))
            for member, reply in zip(
                new_members, (await client.wait(before + len(new_members)))[before:], strict=True
            ):
                if not reply.startswith(b"-"):
                    acknowledged[kind].add(member)
                elif b"may have been" in reply or b"maybe" in reply:
                    unknown[kind].add(member)
            if rng.random() < 0.3:
                await check(client, kind, final=False)
        for instance in cluster.running.values():
            instance.disk.capacity_bytes = UNLIMITED
        await cluster.settle()
        for kind in KINDS:
            for client in clients:
                await check(client, kind, final=True)


@pytest.mark.parametrize("seed", range(8))
def test_members_of_refused_commands_are_not_in_the_collection(seed: int) -> None:
    run(scenario(seed))


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("seed", range(8, 20))
def test_members_of_refused_commands_are_absent_with_more_seeds(seed: int) -> None:
    run(scenario(seed))
