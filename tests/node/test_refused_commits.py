"""Commands whose commit is refused after they have run leave no visible effect.

A random history creates strings, counters and collections. Then scripts, transactions, pipelines and single
commands miss their quorum, find the disks full, or pass their deadline. Every kind of read must return the
same as before, through every node.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pytest

from sadik.node.buckets.registry import BucketProperties
from sadik.sim.runtime.files import UNLIMITED
from tests.api.random_scripts import RandomScripts
from tests.api.resp_node import command
from tests.node.cluster import BUCKET, Cluster, NodeClient, replace_steps, run
from tests.node.histories import ELEMENTS, KEYS, random_write

pytest.importorskip("lupa.lua51")

THIRD = b"c"
ALL_KEYS = (*KEYS, THIRD)
Refuse = Callable[[Cluster], Callable[[], None]]
WAYS = ("script", "random script", "transaction", "pipeline", "alone")
READ_ALL = {"set": [b"SMEMBERS"], "hash": [b"HGETALL"], "sorted": [b"ZRANGE", b"0", b"-1"], "plain": [b"GET"]}
READ = b"""
local found = {}
for _, key in ipairs(KEYS) do
  for _, name in ipairs({'type', 'get', 'scard', 'hlen', 'zcard', 'exists', 'strlen'}) do
    local reply = redis.pcall(name, key)
    found[#found + 1] = type(reply) == 'table' and (reply.err or reply.ok) or reply
  end
end
return found
"""


def without_quorum(cluster: Cluster) -> Callable[[], None]:
    """Reads need two of three replicas and commits need all, but one is down."""
    return lambda: None


def full_disks(cluster: Cluster) -> Callable[[], None]:
    """Fill all disks."""
    for instance in cluster.running.values():
        instance.disk.capacity_bytes = 0

    def end() -> None:
        for instance in cluster.running.values():
            instance.disk.capacity_bytes = UNLIMITED

    return end


def too_late(cluster: Cluster) -> Callable[[], None]:
    """The deadline passes between the last command and the commit."""
    restores = []
    for instance in cluster.running.values():
        coordinator = instance.node
        commit = coordinator.replication_of(BUCKET).commit
        restores.append(replace_steps(coordinator, commit=partial(_late, commit)))

    def end() -> None:
        for restore in restores:
            restore()

    return end


def _late(commit: Any, transaction: Any, options: Any, deadline_ns: int, *rest: Any) -> Any:
    return commit(transaction, options, 0, *rest)


async def read_everything(cluster: Cluster) -> dict[str, list[bytes]]:
    """All that clients can read, through each node."""
    reads = [[b"DBSIZE"], [b"EVAL", READ, b"3", *ALL_KEYS], [b"EXISTS", *ALL_KEYS]]
    for key in ALL_KEYS:
        for name in (b"TYPE", b"GET", b"PEXPIRETIME", b"SCARD", b"HLEN", b"ZCARD", b"STRLEN"):
            reads.append([name, key])
        for name in (b"SMEMBERS", b"HGETALL"):
            reads.append([name, key])
        reads.append([b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])
        for name in (b"SMISMEMBER", b"HMGET", b"ZMSCORE"):
            reads.append([name, key, *ELEMENTS])
    found = {}
    for name in cluster.running:
        client = cluster.connect(name)
        found[name] = [await client.call(*words) for words in reads]
        for words in ([b"KEYS", b"*"], [b"SCAN", b"0", b"COUNT", b"100"]):
            found[name].append(b" ".join(sorted((await client.call(*words)).split(b"\r\n"))))
    return found


async def attempt_writes(
    rng: random.Random, client: NodeClient, ways: Sequence[str], kind: str
) -> tuple[str, list[bytes]]:
    """Send a few writes and reads in one of the given ways. Return that way and the replies."""
    words = [random_write(rng, kind) for _ in range(rng.randint(1, 4))]
    name, *rest = READ_ALL[kind]
    words += [[name, key, *rest] for key in KEYS if rng.random() < 0.5]
    way = rng.choice(ways)
    if way == "script":
        lines = [f"redis.pcall({', '.join(repr(word.decode()) for word in call)})" for call in words]
        return way, [await client.call(b"EVAL", "\n".join(lines).encode(), b"3", *ALL_KEYS)]
    if way == "random script":
        script = RandomScripts(rng.randrange(1 << 30)).of_commands().encode("latin-1")
        return way, [await client.call(b"EVAL", script, b"3", *ALL_KEYS)]
    if way == "alone":
        return way, [await client.call(*words[0])]
    before = len(client.replies())
    if way == "transaction":
        words = [[b"MULTI"], *words, [b"EXEC"]]
    client.send(b"".join(command(*word) for word in words))
    return way, (await client.wait(before + len(words)))[before:]


async def scenario(refuse: Refuse, seed: int) -> None:
    rng = random.Random(seed)
    async with Cluster(3, engine="log", seed=seed) as cluster:
        if refuse is without_quorum:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(pw=3))
            await cluster.pass_s(0.2)
        client, kind = cluster.connect("n1"), rng.choice(list(READ_ALL))
        for _ in range(rng.randint(0, 12)):
            await client.call(*random_write(rng, kind))
        await cluster.pass_s(0.3)
        if refuse is without_quorum:
            cluster.crash("n3")
            await cluster.wait_until(lambda: not cluster.sees("n1", "n3") and not cluster.sees("n2", "n3"))
        before = await read_everything(cluster)
        for _ in range(2):
            end = refuse(cluster)
            # Fast path commands run in a batch, so they have no commit that could be late.
            ways = WAYS if refuse is not too_late else WAYS[:3]
            clients = [cluster.connect(rng.choice(list(cluster.running))) for _ in range(6)]
            attempts = [await attempt_writes(rng, client, ways, kind) for client in clients]
            end()
            after = await read_everything(cluster)
            assert after == before, (
                attempts,
                [
                    pair
                    for name in before
                    for pair in zip(before[name], after[name], strict=True)
                    if pair[0] != pair[1]
                ],
            )


@pytest.mark.sampled
@pytest.mark.parametrize("refuse", [without_quorum, full_disks, too_late])
@pytest.mark.parametrize(
    "seed", [*range(5), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(5, 20))]
)
def test_refused_commit_leaves_no_visible_effect(refuse: Refuse, seed: int) -> None:
    run(scenario(refuse, seed))
