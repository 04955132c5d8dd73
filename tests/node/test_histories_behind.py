"""Keys with a past, asked at a node that has missed the last part of it.

Random histories make counters, collections and values of two keys each, end them, begin them anew, change
their types and let them expire. One node acknowledges the last part of each history and stores nothing of
it. Commands that it then gets are answered as by a node that knows all, and leave the same data.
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
"""In one cluster: it takes longer to start than they do."""


def a_question(rng: random.Random, kind: str | None = None) -> Words:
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
        else [one for some in kinds.values() for one in some]
    )
    return rng.choice([*chosen, [b"TYPE", key], [b"EXISTS", key]])


def named(words: Words, number: int) -> Words:
    """A command on the keys of one of several histories."""
    return [word + b"%d" % number if word in KEYS else word for word in words]


class History(NamedTuple):
    """The commands of one history.

    Attributes:
        first: Those that all nodes know of.
        missed: Those that one node has missed.
        last: Those that clients send to this node then.
    """

    first: list[Words]
    missed: list[Words]
    last: list[Words]


def a_history(rng: random.Random, number: int) -> History:
    # The new form of a deleted collection has mostly the type of the old one.
    kind = rng.choice((None, "set", "hash", "hash", "sorted", "plain"))

    def some(count: int, questions: float = 0.0) -> list[Words]:
        found = [(a_question if rng.random() < questions else random_write)(rng, kind) for _ in range(count)]
        return [named(words, number) for words in found]

    return History(some(rng.randint(0, 8)), some(rng.randint(1, 8)), some(rng.randint(1, 8), 0.6))


def told(seed: int, *, is_behind: bool) -> list[tuple[History, list[bytes], list[bytes]]]:
    """Answers of n1 to the last commands of each history, and what n2 knows of its keys in the end. A node
    that has missed nothing gets them one by one.
    """
    rng = random.Random(seed)
    histories = [a_history(rng, number) for number in range(HISTORIES)]
    ways = [rng.choice(("alone", "pipeline", "transaction", "script")) for _ in histories]

    async def scenario() -> list[tuple[History, list[bytes], list[bytes]]]:
        async with Cluster(3) as cluster:
            asked, others = cluster.connect("n1"), [cluster.connect("n2"), cluster.connect("n3")]

            async def play(parts: list[list[Words]]) -> None:
                """The next command of each history in turn."""
                for step in range(max(map(len, parts))):
                    for part in parts:
                        if step < len(part):
                            await rng.choice(others).call(*part[step])
                    await cluster.pass_s(rng.choice((0.002, 0.002, 0.3)))

            await play([history.first for history in histories])
            if is_behind:
                hear = cluster.deafen("n1")
            await play([history.missed for history in histories])
            if is_behind:
                hear()
            answers = []
            for history, way in zip(histories, ways, strict=True):
                found = await answers_of(asked, way if is_behind else "alone", history.last)
                # DEL counts a key that any of R replicas has.
                counted = zip(history.last, found, strict=True)
                answers.append([b"" if words[0] == b"DEL" else reply for words, reply in counted])
            await cluster.pass_s(0.3)
            left = []
            for number in range(HISTORIES):
                whole = [
                    [name, key] for key in KEYS for name in (b"TYPE", b"GET", b"SCARD", b"HLEN", b"ZCARD")
                ]
                whole += [
                    [name, key, *ELEMENTS] for key in KEYS for name in (b"HMGET", b"SMISMEMBER", b"ZMSCORE")
                ]
                left.append([await others[0].call(*named(words, number)) for words in whole])
            return list(zip(histories, answers, left, strict=True))

    return run(scenario())


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(10))
def test_a_node_that_has_missed_the_end_of_a_history_answers_as_one_that_knows_it(seed: int) -> None:
    for behind, knowing in zip(told(seed, is_behind=True), told(seed, is_behind=False), strict=True):
        assert behind == knowing


@pytest.mark.parametrize(
    ("old", "new", "question", "answer"),
    [
        ("HSET k old 1", "HSET k new 1", "HGET k old", b"$-1\r\n"),
        ("HSET k old 1", "HSET k new 1", "HINCRBY k old 5", b":5\r\n"),
        ("SADD k old", "SADD k new", "SISMEMBER k old", b":0\r\n"),
        ("SADD k old", "SADD k new", "SREM k old", b":0\r\n"),
        ("ZADD k 1 old", "ZADD k 1 new", "ZADD k 2 old", b":1\r\n"),
    ],
)
def test_a_collection_that_was_made_anew_has_no_old_element_at_a_node_that_has_missed_this(
    old: str, new: str, question: str, answer: bytes
) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            await other.call(*old.encode().split())
            await cluster.pass_s(0.002)
            hear = cluster.deafen("n1")
            await other.call(b"DEL", b"k")
            await other.call(*new.encode().split())
            await cluster.pass_s(0.002)
            hear()
            assert await client.call(*question.encode().split()) == answer

    run(scenario())


@pytest.mark.parametrize("missed", ["SADD k old", "SET k 1", "INCR k", "HSET k old 1"])
@pytest.mark.parametrize("write", ["SADD k new", "HSET k new 1", "SET k 2", "INCR k"])
def test_a_write_behind_a_del_in_one_pipeline_stays(missed: str, write: str) -> None:
    """A pipeline makes a key anew, through a node that has not heard of the old one: DEL finds the old one as
    others answer, when the write behind it is done.
    """

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            hear = cluster.deafen("n1")
            await other.call(*missed.encode().split())
            await cluster.pass_s(0.002)
            hear()
            new = write.encode().split()
            client.send(command(b"DEL", b"k") + command(*new))
            assert await client.wait(2) == [b":1\r\n", b"+OK\r\n" if new[0] == b"SET" else b":1\r\n"]
            await cluster.pass_s(0.3)
            question = {b"SADD": b"SMEMBERS k", b"HSET": b"HKEYS k", b"SET": b"GET k", b"INCR": b"GET k"}[
                new[0]
            ]
            held = {b"SET": b"$1\r\n2\r\n", b"INCR": b"$1\r\n1\r\n"}.get(new[0], b"*1\r\n$3\r\nnew\r\n")
            assert await other.call(*question.split()) == held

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
    questions = [b"GET k", b"HGET k f", b"SISMEMBER k m", b"ZSCORE k m"]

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
            return replies + [await other.call(*on_key(words.split())) for words in questions]

    assert run(scenario(is_behind=True)) == run(scenario(is_behind=False))
