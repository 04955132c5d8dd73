"""Commands at a node that has missed the most recent writes of their keys.

Random histories create counters, collections and strings under two keys each, delete and recreate them,
change their types and let them expire. One node acknowledges the last part of each history without storing
it. Its replies to later commands, and the resulting data, must equal those of an up-to-date node.
"""

from __future__ import annotations

import random
from typing import NamedTuple

import pytest

from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_node import command
from tests.node.cluster import BUCKET, Cluster, run
from tests.node.histories import ELEMENTS, KEYS, Words, answers_of, random_write

HISTORIES = 8
"""Per cluster, because starting a cluster takes longer than running them."""


def random_read(rng: random.Random, kind: str | None = None) -> Words:
    key, member = rng.choice(KEYS), rng.choice(ELEMENTS)
    kinds = {
        "set": [[b"SCARD", key], [b"SISMEMBER", key, member], [b"SMISMEMBER", key, *ELEMENTS]],
        "hash": [[b"HGET", key, member], [b"HLEN", key], [b"HMGET", key, *ELEMENTS]],
        "sorted": [[b"ZSCORE", key, member], [b"ZCARD", key], [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]],
        "plain": [[b"GET", key]],
    }
    chosen = (
        kinds[kind]
        if kind is not None and rng.random() < 0.9
        else [words for reads in kinds.values() for words in reads]
    )
    return rng.choice([*chosen, [b"TYPE", key], [b"EXISTS", key]])


def for_history(words: Words, number: int) -> Words:
    """Rewrite a command to use the keys of one of several histories."""
    return [word + b"%d" % number if word in KEYS else word for word in words]


class History(NamedTuple):
    """The commands of one history.

    Attributes:
        first: Those that all nodes have.
        missed: Those that one node has missed.
        last: Those that clients then send to this node.
    """

    first: list[Words]
    missed: list[Words]
    last: list[Words]


def random_history(rng: random.Random, number: int) -> History:
    # A deleted collection is usually recreated with the same type.
    kind = rng.choice((None, "set", "hash", "hash", "sorted", "plain"))

    def random_commands(count: int, read_share: float = 0.0) -> list[Words]:
        found = [
            (random_read if rng.random() < read_share else random_write)(rng, kind) for _ in range(count)
        ]
        return [for_history(words, number) for words in found]

    return History(
        random_commands(rng.randint(0, 8)),
        random_commands(rng.randint(1, 8)),
        random_commands(rng.randint(1, 8), 0.6),
    )


def run_histories(seed: int, *, is_behind: bool) -> list[tuple[History, list[bytes], list[bytes]]]:
    """Return n1's replies to the last commands of each history, and the final state of its keys as read at
    n2. An up-to-date n1 gets the commands one by one."""
    rng = random.Random(seed)
    histories = [random_history(rng, number) for number in range(HISTORIES)]
    ways = [rng.choice(("alone", "pipeline", "transaction", "script")) for _ in histories]

    async def scenario() -> list[tuple[History, list[bytes], list[bytes]]]:
        async with Cluster(3) as cluster:
            asked, others = cluster.connect("n1"), [cluster.connect("n2"), cluster.connect("n3")]

            async def play(parts: list[list[Words]]) -> None:
                """Run the histories' commands round-robin."""
                for step in range(max(map(len, parts))):
                    for part in parts:
                        if step < len(part):
                            await rng.choice(others).call(*part[step])
                    await cluster.pass_s(rng.choice((0.002, 0.002, 0.3)))

            await play([history.first for history in histories])
            if is_behind:
                undeafen = cluster.deafen("n1")
            await play([history.missed for history in histories])
            if is_behind:
                undeafen()
            answers = []
            for history, way in zip(histories, ways, strict=True):
                found = await answers_of(asked, way if is_behind else "alone", history.last)
                # DEL counts a key that any of R replicas has.
                counted = zip(history.last, found, strict=True)
                answers.append([b"" if words[0] == b"DEL" else reply for words, reply in counted])
            await cluster.pass_s(0.3)
            final_states = []
            for number in range(HISTORIES):
                reads = [
                    [name, key] for key in KEYS for name in (b"TYPE", b"GET", b"SCARD", b"HLEN", b"ZCARD")
                ]
                reads += [
                    [name, key, *ELEMENTS] for key in KEYS for name in (b"HMGET", b"SMISMEMBER", b"ZMSCORE")
                ]
                final_states.append([await others[0].call(*for_history(words, number)) for words in reads])
            return list(zip(histories, answers, final_states, strict=True))

    return run(scenario())


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
def test_node_that_missed_the_last_writes_replies_like_an_up_to_date_one(seed: int) -> None:
    for behind, up_to_date in zip(
        run_histories(seed, is_behind=True), run_histories(seed, is_behind=False), strict=True
    ):
        assert behind == up_to_date


@pytest.mark.parametrize(
    ("old", "new", "query", "answer"),
    [
        ("HSET k old 1", "HSET k new 1", "HGET k old", b"$-1\r\n"),
        ("HSET k old 1", "HSET k new 1", "HINCRBY k old 5", b":5\r\n"),
        ("SADD k old", "SADD k new", "SISMEMBER k old", b":0\r\n"),
        ("SADD k old", "SADD k new", "SREM k old", b":0\r\n"),
        ("ZADD k 1 old", "ZADD k 1 new", "ZADD k 2 old", b":1\r\n"),
    ],
)
def test_recreated_collection_has_no_old_element_at_a_node_that_missed_it(
    old: str, new: str, query: str, answer: bytes
) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            await other.call(*old.encode().split())
            await cluster.pass_s(0.002)
            undeafen = cluster.deafen("n1")
            await other.call(b"DEL", b"k")
            await other.call(*new.encode().split())
            await cluster.pass_s(0.002)
            undeafen()
            assert await client.call(*query.encode().split()) == answer

    run(scenario())


@pytest.mark.parametrize("missed", ["SADD k old", "SET k 1", "INCR k", "HSET k old 1"])
@pytest.mark.parametrize("write", ["SADD k new", "HSET k new 1", "SET k 2", "INCR k"])
def test_write_after_a_del_in_one_pipeline_survives(missed: str, write: str) -> None:
    """A pipeline recreates a key through a node that has missed the old value. DEL learns of that value from
    the other replicas only after the following write is applied."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            undeafen = cluster.deafen("n1")
            await other.call(*missed.encode().split())
            await cluster.pass_s(0.002)
            undeafen()
            new = write.encode().split()
            client.send(command(b"DEL", b"k") + command(*new))
            assert await client.wait(2) == [b":1\r\n", b"+OK\r\n" if new[0] == b"SET" else b":1\r\n"]
            await cluster.pass_s(0.3)
            read = {b"SADD": b"SMEMBERS k", b"HSET": b"HKEYS k", b"SET": b"GET k", b"INCR": b"GET k"}[new[0]]
            expected = {b"SET": b"$1\r\n2\r\n", b"INCR": b"$1\r\n1\r\n"}.get(new[0], b"*1\r\n$3\r\nnew\r\n")
            assert await other.call(*read.split()) == expected

    run(scenario())


@pytest.mark.sampled
@pytest.mark.parametrize("lww", [False, True])
@pytest.mark.parametrize(
    ("known", "missed", "pipeline"),
    [
        ("HSET k kept 0", "HSET k f old", "HDEL k f; HSET k f new; HGET k f"),
        ("HSET k kept 0", "HSET k f 7", "HDEL k f; HINCRBY k f 1; HGET k f"),
        ("HSET k kept 0", "HSET k f old", "HGET k f; HSET k f new; HDEL k f; HSET k f last"),
        ("SADD k kept", "SADD k m", "SREM k m; SADD k m; SISMEMBER k m"),
        ("ZADD k 0 kept", "ZADD k 1 m", "ZREM k m; ZADD k 2 m; ZCARD k"),
        ("DEL k", "HSET k f old", "HGET k f; HSET k f new"),
        ("SET k first", "SET k second", "GET k; SET k third; GET k"),
        ("SET k 1", "SET k text", "INCR k; SET k 5; INCR k"),
        ("INCR k", "DEL k", "INCR k; GET k; INCR k; SET k 9; GET k"),
        ("HSET k f 1", "DEL k", "HGET k f; HSET k f 2; HGET k f; HSET k f 3"),
    ],
)
def test_a_pipeline_on_one_record_keeps_its_order_at_a_node_that_is_behind(
    known: str, missed: str, pipeline: str, lww: bool
) -> None:
    asked = [words.encode().split() for words in pipeline.split(";")]
    final_reads = [b"GET k", b"HGET k f", b"SISMEMBER k m", b"ZSCORE k m"]

    async def scenario(*, is_behind: bool) -> list[bytes]:
        async with Cluster(3) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(lww=lww))
            (key,) = cluster.keys_of(["n1"])
            client, other = cluster.connect("n1"), cluster.connect("n2")

            def on_key(words: Words) -> Words:
                return [words[0], key, *words[2:]]

            await other.call(*on_key(known.encode().split()))
            await cluster.pass_s(0.1)
            roll_back = cluster.snapshot("n1")
            await other.call(*on_key(missed.encode().split()))
            await cluster.pass_s(0.1)
            if is_behind:
                roll_back()
            replies = await answers_of(client, "pipeline" if is_behind else "alone", [*map(on_key, asked)])
            await cluster.pass_s(0.3)
            return replies + [await other.call(*on_key(words.split())) for words in final_reads]

    assert run(scenario(is_behind=True)) == run(scenario(is_behind=False))
