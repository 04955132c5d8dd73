"""Every kind of record in each kind of bucket, as the contents of a backup."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from tempfile import TemporaryDirectory
from typing import Any

from sadik.backup.strong_copies import PACKET_RECORDS
from sadik.sim.runtime.loop import in_steps
from tests.api.http.socketless import ask
from tests.cli.virtual import Step, sadik
from tests.commands.nodes import OK, Caller, Error, Nodes, Words, serving
from tests.network import ScriptedLoop

KINDS: dict[str, dict[str, Any]] = {
    "plain": {},
    "0": {},
    "1": {"slots": False},
    "tags": {"tags": True},
    "slots": {"slots": True, "ttl_ms": 1 << 40},
    "together": {"together": True, "n": 2, "lww": True},
    "2": {"together": True, "n": 4},
    "exact-together": {"consistent": True, "together": True},
    "exact": {"consistent": True},
    "exact-tags": {"consistent": True, "tags": True, "slots": False},
}
"""Buckets and their properties. The numbered databases have slots by default."""
RECORDS: dict[str, Sequence[Words]] = {
    "string": [["SET", b"\0\xff\r\n"]],
    "empty": [["SET", ""]],
    "expiring": [["SET", "v", "EX", 9000]],
    "expired": [["SET", "v", "PX", 1]],
    "deleted": [["SET", "v"], ["DEL"]],
    "counter": [["INCRBY", 40], ["DECRBY", 2], ["INCRBY", 4]],
    "counted string": [["SET", 7], ["INCRBYFLOAT", "0.25"], ["EXPIRE", 9000]],
    "bits": [["SETBIT", 77, 1]],
    "hyperloglog": [["PFADD", "a", "b", "c"]],
    "hash": [["HSET", "a", 1, "b", 2, "c", ""], ["HINCRBY", "a", 5], ["HDEL", "b"], ["EXPIRE", 9000]],
    "counted fields": [["HINCRBY", "a", 1], ["HINCRBYFLOAT", "b", "0.5"]],
    "counted scores": [["ZINCRBY", "0.1", "a"], ["ZINCRBY", 1, "a"]],
    "set": [["SADD", "a", "b", ""], ["SREM", "b"]],
    "emptied": [["SADD", "a"], ["SREM", "a"]],
    "made again": [["SADD", "old"], ["DEL"], ["SADD", "new"]],
    "other type": [["HSET", "a", 1], ["DEL"], ["RPUSH", "a"]],
    "sorted set": [["ZADD", 1.5, "a", "-inf", "b", 3, "c"], ["ZINCRBY", 2, "a"], ["ZREMRANGEBYSCORE", 3, 3]],
    "list": [["RPUSH", *"abcd"], ["LPOP"], ["LPUSH", "z"], ["LINSERT", "AFTER", "b", "x"], ["LSET", 0, "y"]],
    "stream": [["XADD", "1-1", "f", 1], ["XADD", "2-1", "f", 2], ["XADD", "3-1", "f", 3], ["XDEL", "3-1"]],
    "group": [["XADD", "1-1", "f", 1], ["XGROUP CREATE", "g", "$"], ["XCLAIM", "g", "c", 0, "1-1", "FORCE"]],
}
"""The commands that create each kind of record. The key is inserted after each command's name."""
LARGE: Sequence[Words] = [["SADD", *range(PACKET_RECORDS + 9)], ["SREM", 5]]
READS: dict[str, Sequence[Words]] = {
    "none": [],
    "string": [["GET"]],
    "hash": [["HGETALL"]],
    "set": [["SMEMBERS"]],
    "zset": [["ZRANGE", 0, -1, "WITHSCORES"]],
    "list": [["LRANGE", 0, -1]],
    "stream": [["XRANGE", "-", "+"], ["XINFO STREAM", "FULL"]],
}
LATER: Sequence[Words] = [
    *(["INCRBYFLOAT", 1], ["HINCRBY", "a", 1], ["SADD", "a", "b"], ["ZINCRBY", 1, "a"]),
    *(["RPUSH", "last"], ["LPOP"], ["XADD", "3-1", "f", 4]),
]
"""Each key gets all of these writes. Most are refused for its type."""
STATES = ("new", "prepared", "used")
"""A bucket is unknown to the new cluster, already has its properties, or has received writes."""


async def client_of(nodes: Nodes, name: str, bucket: str) -> Caller:
    client = nodes.caller(name)
    assert await client("SADIK.USE", bucket) == OK
    return client


async def give_properties(nodes: Nodes, bucket: str) -> None:
    if KINDS[bucket]:
        await nodes.wait_until(nodes.is_settled, "the data of the last bucket has moved", within_s=60)
        client = await client_of(nodes, "n1", bucket)
        assert not isinstance(
            reply := await client("SADIK.BUCKET", "SET", json.dumps(KINDS[bucket])), Error
        ), reply


def on(key: str, commands: Sequence[Words]) -> list[Words]:
    return [[*str(name).split(), key, *rest] for name, *rest in commands]


async def fill(nodes: Nodes, rng: random.Random, bucket: str, *, has_large: bool) -> list[str]:
    """Write every kind of record, each step through some node; returns the keys.

    Some buckets get their properties only when they have keys.
    """
    is_converting = rng.random() < 0.3
    if not is_converting:
        await give_properties(nodes, bucket)
    clients = [await client_of(nodes, name, bucket) for name in nodes.names]
    if rng.random() < 0.5:
        assert await clients[0].run("alone", [["SET", "flushed", "v"], ["FLUSHDB"]]) == [OK, OK]
    records = {**RECORDS, **({"large": LARGE} if has_large else {})}
    steps = {rng.choice(("", "{a}", "{b}")) + name: commands for name, commands in records.items()}
    for number in range(max(map(len, steps.values()))):
        commands = [
            words
            for key, key_commands in steps.items()
            for words in on(key, key_commands[number : number + 1])
        ]
        assert [
            reply for reply in await rng.choice(clients).pipeline(commands) if isinstance(reply, Error)
        ] == []
    if is_converting:
        await give_properties(nodes, bucket)
    # These are siblings in an eventually consistent bucket.
    for name in nodes.names[:2]:
        headers = {"Content-Type": f"text/{name}", "X-Sadik-Meta-by": name}
        assert (await ask(nodes, name, "PUT", f"/v1/kv/{bucket}/page", headers, name.encode())).status == 204
    return [*steps, "page", "flushed"]


async def contents(nodes: Nodes, name: str, bucket: str, keys: list[str]) -> dict[str, Any]:
    """Everything that a client can read from a bucket."""
    client = await client_of(nodes, name, bucket)
    state: dict[str, Any] = {"KEYS": sorted(await client("KEYS", "*"))}
    types = await client.pipeline([["TYPE", key] for key in keys])
    for key, kind in zip(keys, types, strict=True):
        state[key] = [kind, *await client.pipeline(on(key, [["PEXPIRETIME"], *READS[kind.text]]))]
        if kind.text in ("set", "hash"):
            items = state[key].pop()
            state[key] += sorted(zip(items[::2], items[1::2], strict=True) if kind.text == "hash" else items)
    page = (await ask(nodes, name, "GET", f"/v1/kv/{bucket}/page", {"Accept": "application/json"})).json()
    state["page"] += [
        (sibling["content_type"], sibling["metadata"], sibling["value"]) for sibling in page["siblings"]
    ]
    properties = json.loads(await client("SADIK.BUCKET", "GET"))
    # Each cluster chooses its own partitions, and a database keeps its default slots setting.
    return state | {
        "properties": properties | {"partition": None, **({"slots": None} if bucket == "1" else {})}
    }


async def apply_later_writes(nodes: Nodes, bucket: str, keys: list[str]) -> list[Any]:
    client = await client_of(nodes, nodes.names[-1], bucket)
    return await client.pipeline([words for key in keys for words in on(key, LATER)])


async def prepare(nodes: Nodes, bucket: str, state: str) -> None:
    if state == "prepared":
        await give_properties(nodes, bucket)
    elif state == "used":
        client = await client_of(nodes, "n1", bucket)
        assert await client.run("alone", [["SET", "probe", 1], ["DEL", "probe"]]) == [OK, 1]


@contextmanager
def cluster(step: Step, size: int, seed: int) -> Iterator[Nodes]:
    stack = AsyncExitStack()
    try:
        yield step(stack.enter_async_context(serving(size, "plain", seed)))
    finally:
        step(stack.aclose())


def check_restore_of_every_kind(seed: int) -> None:
    """Back up a filled cluster, restore it into a new one, and compare the replies of the two."""
    rng = random.Random(seed)
    large = rng.choice(
        [name for name, properties in KINDS.items() if ("consistent" in properties) == (seed % 2 == 0)]
    )
    with TemporaryDirectory() as directory, in_steps(ScriptedLoop) as step:
        with cluster(step, 3, seed) as old:
            keys = {bucket: step(fill(old, rng, bucket, has_large=bucket == large)) for bucket in KINDS}
            step(old.pass_s(0.01))
            before = {bucket: step(contents(old, "n1", bucket, keys[bucket])) for bucket in KINDS}
            assert sadik(step, old, "backup", directory).code == 0
            later = {bucket: step(apply_later_writes(old, bucket, keys[bucket])) for bucket in KINDS}
        with cluster(step, (4, 1, 2, 3)[seed % 4], seed + 1) as new:
            for number, bucket in enumerate(KINDS):
                step(prepare(new, bucket, STATES[(seed + number) % len(STATES)]))
            result = sadik(step, new, "restore", directory)
            assert (result.code, result.err) == (0, "")
            # Each bucket has an emptied collection, which counts only at the end of a packet.
            assert int(result.out.split()[0]) - sum(len(state["KEYS"]) for state in before.values()) in (0, 1)
            if seed % 2:
                assert sadik(step, new, "restore", directory).code == 0
            step(new.rest())
            for bucket in KINDS:
                assert step(contents(new, rng.choice(new.names), bucket, keys[bucket])) == before[bucket], (
                    bucket
                )
                assert step(apply_later_writes(new, bucket, keys[bucket])) == later[bucket], bucket
