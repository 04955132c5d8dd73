"""Replies of a coordinator whose local replica is behind the others."""

from __future__ import annotations

import random

import pytest

from sadik.comms.messages import Kind
from sadik.kernels import typed, versions
from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_node import bulk, command
from tests.node.cluster import BUCKET, GET, Cluster, run
from tests.node.cluster import SET as SET_KIND
from tests.node.faults import put_behind, recent_timestamp
from tests.node.histories import answers_of


def test_read_does_not_see_a_later_write_of_its_batch_after_an_actor_change() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", b"k", b"old", w=3)).ok
            assert (await cluster.set("n1", b"other", b"old")).ok
            await cluster.pass_s(0.1)
            # The others have a sibling that n1 has missed.
            stored = cluster.holds("n1", b"k")
            ((actor, timestamp),) = versions.decode(stored)[0]
            newer = versions.event(stored, [(actor, timestamp)], 7, timestamp + 1, 0, 0, -1, b"", b"newer")
            cluster.put("n2", b"k", newer)
            cluster.put("n3", b"k", newer)
            request = cluster.submit("n1", [(GET, b"k", b""), (SET_KIND, b"k", b"future")])
            # A record that turns out to be unreadable makes it draw a new actor.
            cluster.engines["n1"].spoil(cluster.digest(b"other"))
            cluster.submit("n1", [(GET, b"other", b"")])
            assert (await cluster.answer(request))[0].value == b"newer"

    run(scenario())


def test_a_read_before_an_increment_sees_the_known_sum_and_what_others_have_added() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            (key,) = cluster.keys_of(["n1"])
            value = typed.increment(b"", 0, 7, recent_timestamp(cluster), 41 * 10**17)
            cluster.put("n1", key, value)
            put_behind(cluster, key, typed.increment(value, 0, 8, recent_timestamp(cluster) + 1, 5 * 10**17))
            client = cluster.connect("n1")
            client.send(command(b"GET", key) + command(b"INCR", key))
            assert await client.wait(2) == [bulk(b"46"), b":47\r\n"]

    run(scenario())


def test_node_that_missed_the_recreation_of_a_hash_reads_and_writes_the_new_one() -> None:
    """The clock of the node that has deleted the hash is ahead, so the first try of a write is too old."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            for key in (b"written", b"read"):
                await client.call(b"HSET", key, b"old", b"v")
            await cluster.wait_until(cluster.equal)
            resume_merges = cluster.deafen("n1")
            cluster.running["n2"].clock.offset_ms = 300
            for key in (b"written", b"read"):
                await other.call(b"DEL", key)
                await other.call(b"HSET", key, b"new", b"v")
            resume_merges()
            assert await client.call(b"HSET", b"written", b"late", b"v") == b":1\r\n"
            assert await other.call(b"HGET", b"written", b"late") == bulk(b"v")
            assert await client.call(b"HGET", b"read", b"old") == bulk(None)

    run(scenario())


def test_counter_that_a_stale_node_took_for_absent_keeps_its_sum() -> None:
    """A node that has missed the counter gets an HSET. Meanwhile the counter's own node increments it."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            counter = typed.increment(b"", 0, 7, recent_timestamp(cluster), 5 * 10**17)
            put_behind(cluster, b"k", counter)
            client = cluster.connect("n1")
            assert (await client.call(b"HSET", b"k", b"f", b"v")).startswith(b"-WRONGTYPE")
            later = typed.increment(counter, 0, 7, recent_timestamp(cluster) + 1, 10**17)
            cluster.put("n3", b"k", versions.merge(cluster.holds("n3", b"k"), later))
            assert (await cluster.get("n1", b"k", r=3)).value == b"6"

    run(scenario())


def test_delete_is_not_repeated_because_of_a_later_write_in_its_batch() -> None:
    """The others differ by an old delete alone, so the DEL has nothing to remove."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            put_behind(
                cluster, b"k", versions.event(b"", (), 7, recent_timestamp(cluster), versions.TOMBSTONE)
            )
            client = cluster.connect("n1")
            client.send(command(b"DEL", b"k") + command(b"SET", b"k", b"new"))
            assert await client.wait(2) == [b":0\r\n", b"+OK\r\n"]
            assert await client.call(b"GET", b"k") == bulk(b"new")

    run(scenario())


@pytest.mark.parametrize(("delete_has_seen_it", "reply"), [(True, b":0\r\n"), (False, b":1\r\n")])
@pytest.mark.parametrize("word", [b"DEL", b"UNLINK"])
def test_delete_counts_a_value_that_is_concurrent_with_a_newer_tombstone(word, delete_has_seen_it, reply):
    """Only the others have the tombstone. The reply 0 would say that the command has removed nothing."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            (key,) = cluster.keys_of(["n1"])
            value = versions.event(b"", (), 7, recent_timestamp(cluster), 0, 0, -1, b"", b"v")
            seen = versions.decode(value)[0] if delete_has_seen_it else ()
            cluster.put("n1", key, value)
            put_behind(
                cluster,
                key,
                versions.event(value, seen, 8, recent_timestamp(cluster) + 1, versions.TOMBSTONE),
            )
            assert await cluster.connect("n1").call(word, key) == reply
            await cluster.pass_s(0.1)
            assert all(versions.is_dead(cluster.holds(name, key)) for name in ("n1", "n2", "n3"))

    run(scenario())


def merge_first(cluster: Cluster, name: str) -> None:
    """Let a node compare reads a turn late, so that the node has merged the writes of their batch."""
    handlers = cluster.node(name).batches._peers._delivery.handlers
    compare = handlers[Kind.READS]
    handlers[Kind.READS] = lambda messages: cluster.loop.call_soon(compare, messages)


@pytest.mark.parametrize(
    ("pipeline", "replies"),
    [
        ("GET; SET 7; GET; SET 8", [bulk(b"46"), b"+OK\r\n", bulk(b"7"), b"+OK\r\n"]),
        ("GET; INCR; INCR; GET", [bulk(b"46"), b":47\r\n", b":48\r\n", bulk(b"48")]),
        ("EXISTS; DEL; EXISTS", [b":1\r\n", b":1\r\n", b":0\r\n"]),
        ("GET; DEL; DEL", [bulk(b"46"), b":1\r\n", b":0\r\n"]),
    ],
)
def test_a_pipeline_does_not_see_its_later_writes_at_replicas_that_have_them_already(pipeline, replies):
    """Replicas of an earlier version merge before they compare, and so may one that gets the writes from a
    relay."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            (key,) = cluster.keys_of(["n1"])
            value = typed.increment(b"", 0, 7, recent_timestamp(cluster), 41 * 10**17)
            cluster.put("n1", key, value)
            put_behind(cluster, key, typed.increment(value, 0, 8, recent_timestamp(cluster) + 1, 5 * 10**17))
            for name in ("n2", "n3"):
                merge_first(cluster, name)
            client, commands = (
                cluster.connect("n1"),
                [words.encode().split() for words in pipeline.split(";")],
            )
            client.send(b"".join(command(name, key, *rest) for name, *rest in commands))
            assert await client.wait(len(commands)) == replies

    run(scenario())


async def with_a_missed_delete(cluster: Cluster) -> bytes:
    """The key of a hash that n1 coordinates. Only the other nodes know that the hash is deleted."""
    (key,) = cluster.keys_of(["n1"])
    await cluster.connect("n2").call(b"HSET", key, b"old", b"1")
    await cluster.pass_s(0.1)
    roll_back = cluster.snapshot("n1")
    await cluster.connect("n2").call(b"DEL", key)
    await cluster.pass_s(0.1)
    roll_back()
    return key


def test_collection_that_others_deleted_is_recreated_and_its_increments_count_once() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            key, client = await with_a_missed_delete(cluster), cluster.connect("n1")
            client.send(command(b"HINCRBY", key, b"n", b"5") * 2)
            assert await client.wait(2) == [b":5\r\n", b":10\r\n"]
            cluster.crash("n1")
            assert await cluster.connect("n2").call(b"HGETALL", key) == b"*2\r\n" + bulk(b"n") + bulk(b"10")

    run(scenario())


def test_write_has_an_unknown_outcome_if_its_collection_cannot_be_recreated() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            key = await with_a_missed_delete(cluster)
            cluster.node("n1").store.merge_items = lambda items: bytearray(b"\4")
            reply = await cluster.connect("n1").call(b"HSET", key, b"f", b"v")
            assert reply.endswith(b"could not be recreated; may have been applied\r\n")

    run(scenario())


FORMS = (
    "HSET f N, HSET g N f N, HDEL f, HDEL g f, HINCRBY f N, HGET f, HMGET f g, HEXISTS f, DEL",
    "SADD f, SADD g f, SREM f, SREM f g, SISMEMBER f, SMISMEMBER f g, DEL",
    "ZADD N f, ZREM f, ZINCRBY N f, ZSCORE f, DEL",
    "INCRBY N, INCR, SET N, SET text, GET, GET, STRLEN, EXISTS, SETNX N, DEL",
)
"""Commands without their key, for each type. N stands for a number."""
REMOVALS = (b"DEL", b"HDEL", b"SREM", b"ZREM")


def run_pipelines(seed: int, *, is_behind: bool) -> list[tuple[list[list[bytes]], list[bytes]]]:
    """Return, for each of some keys, a random pipeline, and its replies followed by the key's final data."""
    rng = random.Random(seed)

    def random_commands(forms: str, key: bytes, most: int) -> list[list[bytes]]:
        chosen = [form.encode().split() for form in rng.choices(forms.split(","), k=rng.randint(1, most))]
        numbered = [
            [b"%d" % rng.randint(1, 9) if word == b"N" else word for word in words] for words in chosen
        ]
        return [[name, key, *rest] for name, *rest in numbered]

    async def scenario() -> list[tuple[list[list[bytes]], list[bytes]]]:
        async with Cluster(3) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(
                BUCKET, BucketProperties(lww=seed % 2 == 1)
            )
            client, other = cluster.connect("n1"), cluster.connect("n2")
            forms = {key: rng.choice(FORMS) for key in cluster.keys_of(["n1"], 25)}

            async def play(most: int) -> None:
                for words in [words for key in forms for words in random_commands(forms[key], key, most)]:
                    await other.call(*words)
                await cluster.pass_s(0.1)

            await play(4)
            roll_back = cluster.snapshot("n1")
            await play(3)
            if is_behind:
                roll_back()
            found = []
            for key in forms:
                pipeline = random_commands(forms[key], key, 6)
                replies = await answers_of(client, "pipeline" if is_behind else "alone", pipeline)
                # A removal counts a value that any of R replicas has.
                replies = [
                    reply for words, reply in zip(pipeline, replies, strict=True) if words[0] not in REMOVALS
                ]
                for name, *rest in ([b"GET"], [b"HMGET", b"f", b"g"], [b"SCARD"], [b"ZSCORE", b"f"]):
                    replies.append(await other.call(name, key, *rest))
                found.append((pipeline, replies))
            return found

    return run(scenario())


@pytest.mark.parametrize("seed", range(4))
def test_stale_node_answers_pipelines_on_one_key_like_an_up_to_date_node(seed: int) -> None:
    assert run_pipelines(seed, is_behind=True) == run_pipelines(seed, is_behind=False)


def test_an_increment_that_a_missed_delete_hides_is_repeated() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(
                BUCKET, BucketProperties(updates="anywhere")
            )
            ahead = recent_timestamp(cluster) + (300 << 16)
            put_behind(cluster, b"k", versions.event(b"", (), 7, ahead, versions.TOMBSTONE))
            assert await cluster.connect("n1").call(b"INCR", b"k") == b":1\r\n"
            assert (await cluster.get("n2", b"k", r=3)).value == b"1"

    run(scenario())


@pytest.mark.parametrize("words", [(b"HGET", b"n"), (b"HINCRBY", b"n", b"1")])
def test_a_command_fails_if_only_the_read_of_its_collections_key_misses_the_quorum(words) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            (key,) = cluster.keys_of(["n1"])
            name, *rest = words
            client, other = cluster.connect("n1"), cluster.connect("n2")
            await client.call(b"HSET", key, b"n", b"1")
            await cluster.wait_until(cluster.equal)
            resume_merges = cluster.deafen("n1")
            await other.call(b"HSET", key, b"n", b"5")
            resume_merges()
            await cluster.kill("n3")
            cluster.engines["n2"].spoil(cluster.digest(key))
            reply = await client.call(name, key, *rest)
            assert reply.startswith(b"-UNAVAILABLE 1 of 2 replicas answered")
            assert (b"may have been applied" in reply) == (name == b"HINCRBY")
            assert not len(cluster.node("n1").batches)

    run(scenario())
