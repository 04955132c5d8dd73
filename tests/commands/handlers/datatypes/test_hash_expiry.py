"""Hash field expiry: replies compared with Redis 8, passing time, clock skew, and removal."""

from __future__ import annotations

import random
from collections.abc import Iterator
from unittest.mock import patch

import pytest

from sadik.api.resp.commands.table import COMMANDS
from sadik.features.collections.quorum_reads import CollectionReader
from sadik.kernels import versions
from sadik.node.buckets.registry import ELEMENTS
from sadik.node.purging import leader
from sadik.sim.nodes.cluster import entries_of
from tests.api.resp_harness import SERVERS, Harness, Redis, decode, running_redis
from tests.commands.nodes import BUCKETS, WAYS, Caller, Nodes, parse, serving
from tests.commands.walk import DISTANT_FUTURE_S, Walk, comparable
from tests.node.cluster import Cluster, run

TIMED = ["hexpire", "hpexpire", "hexpireat", "hpexpireat"]
OTHERS = ["httl", "hpttl", "hexpiretime", "hpexpiretime", "hpersist", "hgetex", "hsetex", "hgetdel"]
TIMES = ["100000"] * 3 + ["0", "-1", "x", str(2**46 - 1), str(2**46)]
PIECES = f"""FIELDS 1 a|fields 1 a|FIELDS 2 a a|FIELDS 1 a b|FIELDS 2 a 1 x 2|FIELDS|FIELDS 0|FIELDS {2**31}
|1|x|NX|XX|GT|lt|FNX|FXX|EX|EX 100|PXAT 0|PX -1|PXAT {2**46}|KEEPTTL|PERSIST""".split("|")


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    if "redis-8" not in SERVERS:
        pytest.skip("Redis 8 is not installed")
    with running_redis(str(tmp_path_factory.mktemp("redis")), SERVERS["redis-8"]) as found:
        yield found


@pytest.fixture
def redis(port: int) -> Iterator[Redis]:
    connection = Redis(port)
    connection("FLUSHALL")
    yield connection
    connection.close()


def fields_at(nodes: Nodes, name: str) -> list[bytes]:
    """The version sets of all elements that a node stores."""
    return [entry.value for entry in entries_of(nodes.node(name).engine) if entry.space & ELEMENTS]


@pytest.mark.parametrize("protocol", [2, 3])
def test_right_and_wrong_arguments_get_the_replies_of_redis(
    sadik: Harness, redis: Redis, protocol: int
) -> None:
    rng = random.Random(protocol)
    for server in (sadik, redis):
        server("HELLO", protocol)
        server("SET", "s", 1)
    for number in range(800):
        name = rng.choice(TIMED + OTHERS)
        words = [name, rng.choice(["h", "h", "s", number]), *[rng.choice(TIMES)] * (name in TIMED)]
        words += " ".join(rng.choices(PIECES, k=rng.randint(1, 3))).split()
        assert sadik("HSET", "h", "a", 1, "x", 2) == redis("HSET", "h", "a", 1, "x", 2)
        assert sadik(*words) == redis(*words), words
    for name in TIMED + OTHERS:
        assert decode(sadik("COMMAND", "INFO", name))[0][:7] == decode(redis("COMMAND", "INFO", name))[0][:7]


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("count", [1, 3, 5])
@pytest.mark.parametrize("bucket", BUCKETS)
def test_random_walk_with_expiring_fields_matches_redis(redis: Redis, bucket: str, count: int) -> None:
    """The nodes' clocks run at the walk's far-future times. Redis gets an HDEL for each field that
    expires."""
    rng = random.Random(f"{bucket}/{count}")
    walk = Walk(rng, ["fields"], "{f}")

    def call_redis(*words: str) -> object:
        return parse(redis(*words))[0]

    def dated(words: list[str], now_s: int) -> list[str]:
        """Rewrite a command so that its fields expire soon, and its key does not."""
        if words[0] in ("EXPIRE", "PEXPIRE", "EXPIREAT") and words[2] != "-1":
            return ["EXPIREAT", words[1], str(DISTANT_FUTURE_S + 9000)]
        return [
            str(now_s + 1 + int(word) % 3) if word.isdecimal() and int(word) >= DISTANT_FUTURE_S else word
            for word in words
        ]

    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            callers = [nodes.caller(name) for name in nodes.names]
            first_s = nodes.running["n1"].clock.wall_ms() // 1000 + 1
            for now_s in range(first_s, first_s + 60):
                await nodes.pass_s((1000 * now_s - nodes.running["n1"].clock.wall_ms()) / 1000 + 0.001)
                for key in walk.keys:
                    for field, when in zip(
                        "abcd", call_redis("HEXPIRETIME", key, "FIELDS", "4", *"abcd"), strict=True
                    ):
                        if 0 < when <= now_s:
                            call_redis("HDEL", key, field)
                block = [dated(words, now_s) for words in walk.block() + walk.block() + walk.contents()]
                replies = await rng.choice(callers).run(rng.choice(WAYS), block, walk.keys)
                for words, reply in zip(block, replies, strict=True):
                    assert comparable(words, reply) == comparable(words, call_redis(*words)), (words, block)

    with patch("sadik.sim.runtime.outside.EPOCH_MS", 1000 * DISTANT_FUTURE_S):
        run(scenario())


@pytest.mark.parametrize(
    "lines",
    [
        "HSET h a 1|EXPIRE h 100|HEXPIRE h 1 FIELDS 1 a",
        "HSETEX h EX 1 FIELDS 1 a 1|HLEN h|EXPIRE h 100|EXPIRE h 200",
        "HSETEX h EX 1 FIELDS 1 a 1|HSET h b 1|EXPIRE h 100|HDEL h b",
        "HSETEX h EX 1 FIELDS 1 b 1|HSET h a 1|EXPIRE h 100|HDEL h a",
    ],
)
@pytest.mark.parametrize("write", ["HSET", "HINCRBY", "HSETNX"])
def test_expiry_of_a_key_is_cleared_when_its_last_field_expires(lines: str, write: str) -> None:
    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            call = nodes.caller("n1")
            await call.run("alone", [line.split() for line in lines.split("|")])
            assert await call("TTL", "h") > 0
            nodes.running["n1"].clock.offset_ms += 1000
            assert await call("SCAN", 0) == ["0", []]
            assert await call.pipeline([[write, "h", "c", 1], ["TTL", "h"], ["HKEYS", "h"]]) == [1, -1, ["c"]]

    run(scenario())


def test_long_commands_run_in_parts(sadik: Harness) -> None:
    names = list(range(2100))
    pairs = [word for name in names for word in (name, "v")]
    sadik("HSET", "h", names[-1], "old")
    assert decode(sadik("HSETEX", "h", "FNX", "FIELDS", len(names), *pairs)) == 0
    assert b"at most" in sadik("HSETEX", "h", "FIELDS", len(names) + 1, *pairs, "n" * 70_000, "v")
    assert decode(sadik("HLEN", "h")) == 1
    assert decode(sadik("HSETEX", "h", "EXAT", DISTANT_FUTURE_S, "FIELDS", len(names), *pairs)) == 1
    assert decode(sadik("HEXPIRETIME", "h", "FIELDS", len(names), *names)) == [DISTANT_FUTURE_S] * len(names)
    assert decode(sadik("HEXPIRE", "h", 0, "FIELDS", len(names), *names)) == [2] * len(names)
    assert decode(sadik("EXISTS", "h")) == 0


def test_limits_count_each_field() -> None:
    assert COMMANDS[b"hsetex"].requests(b"HSETEX h FNX EX 1 FIELDS 2 a 1 b 2".split()) == 2
    assert COMMANDS[b"hexpire"].requests(b"HEXPIRE h 1 FIELDS 3 a b c".split()) == 3


@pytest.mark.deep
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("bucket", BUCKETS)
def test_expired_fields_are_removed_in_the_background(bucket: str, restarts: bool) -> None:
    async def scenario() -> None:
        async with serving(3, bucket) as nodes:
            lines = (
                "HSET h a 1 kept 1|HINCRBY h b 1|HEXPIRE h 9 FIELDS 2 a b|HSETEX h EX 9 FIELDS 1 c 1|HLEN h"
            )
            assert (await nodes.caller("n1").pipeline([line.split() for line in lines.split("|")]))[-1] == 4
            for name in nodes.names if restarts else ():
                await nodes.stop(name)
                await nodes.rest()
            noted: list[tuple[bytes, ...]] = []
            for name in nodes.names:
                assert len(fields_at(nodes, name)) == 4
                nodes.node(name).store.changes.listen_to_buckets({b"0": lambda _, items: noted.extend(items)})
            await nodes.pass_s(14)
            for name in nodes.names:
                dead = sorted(map(versions.is_dead, fields_at(nodes, name)))
                assert dead == ([False] if nodes.is_strong else [False, True, True])
                cached = nodes.node(name).collections.cache.get(nodes.digest(b"h"))
                assert cached is None or len(cached.collection) == 1
                assert nodes.node(name).collector.expired == 0, "no key has expired"
            assert sorted(name[-1] for _, name, _ in noted) == sorted(b"abc" * 3)

    run(scenario())


@pytest.mark.deep
def test_purge_removes_the_tombstones_of_expired_fields() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log", exchange_interval_ms=400) as nodes:
            lines = "HSET h a 1|HINCRBY h b 1|HEXPIRE h 1 FIELDS 2 a b"
            assert await Caller(nodes, "n1").pipeline([line.split() for line in lines.split("|")]) == [
                1,
                1,
                [1, 1],
            ]
            for _ in range(120):
                await nodes.pass_s(1)
                if not any(fields_at(nodes, name) for name in nodes.names):
                    return
            pytest.fail("the fields were not purged")

    with patch.object(leader, "PAUSE_S", 0.3):
        run(scenario())


@pytest.mark.deep
@pytest.mark.parametrize("behind", ["n1", "n2", "n3"])
def test_a_replica_that_misses_new_expiries_changes_no_reply(behind: str) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            call = nodes.caller("n2" if behind == "n1" else "n1")
            lines = "HSET h a 1 b 1 c 1|HINCRBY h d 5|HINCRBY h e 5|HEXPIRE h 5 FIELDS 2 c e|HLEN h"
            await call.pipeline([line.split() for line in lines.split("|")])
            await nodes.pass_s(0.01)
            await nodes.cut_off(behind)
            lines = "HEXPIRE h 1 FIELDS 2 a d|HSETEX h EX 1 FIELDS 1 b 2|HPERSIST h FIELDS 2 c e"
            assert await call.pipeline([line.split() for line in lines.split("|")]) == [[1, 1], 1, [1, 1]]
            await nodes.pass_s(8)
            await nodes.heal_behind(behind)
            late = nodes.caller(behind)
            assert await late.pipeline([["HINCRBY", "h", name, 1] for name in "de"]) == [1, 6]
            assert sorted(await late("HKEYS", "h")) == ["c", "d", "e"]
            await nodes.repair()
            assert await call("HMGET", "h", *"abcde") == [None, None, "1", "1", "6"]

    run(scenario())


def test_clock_skew_causes_no_quorum_read_of_the_whole_collection() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            ahead, call = nodes.caller("n1"), nodes.caller("n2")
            await call.pipeline([["HSET", "h", "a", 1, "b", 1], ["HPEXPIRE", "h", 300, "FIELDS", 1, "a"]])
            assert [await ahead("HLEN", "h"), await call("HLEN", "h")] == [2, 2]
            nodes.running["n1"].clock.offset_ms += 400
            with patch.object(CollectionReader, "_quorum_read", side_effect=AssertionError):
                for _ in range(4):
                    assert [await ahead("HLEN", "h"), await call("HLEN", "h")] == [1, 2]
            nodes.running["n1"].clock.offset_ms -= 400
            assert await ahead("HLEN", "h") == 2

    run(scenario())


@pytest.mark.parametrize("read", ["HEXISTS h a", "HLEN h", "EXISTS h", "HSETEX h FXX FIELDS 1 a 2"])
def test_strongly_consistent_bucket_removes_a_field_before_reporting_it_as_expired(read: str) -> None:
    async def scenario() -> None:
        async with serving(1, "exact") as nodes:
            call = nodes.caller("n1")
            assert await call("HSETEX", "h", "PX", 300, "FIELDS", 1, "a", 1) == 1
            nodes.running["n1"].clock.offset_ms += 400
            assert await call(*read.split()) == 0
            assert fields_at(nodes, "n1") == []

    run(scenario())


@pytest.mark.parametrize("bucket", BUCKETS)
def test_timestamps_ahead_of_the_clock_keep_the_expiry_of_a_counter(bucket: str) -> None:
    async def scenario() -> None:
        async with serving(1, bucket) as nodes:
            call = nodes.caller("n1")
            nodes.running["n1"].clock.offset_ms += 400
            await call.pipeline([["HINCRBY", "h", "a", 5], ["HSET", "h", "b", 5]])
            nodes.running["n1"].clock.offset_ms -= 400
            assert await call("HPEXPIRE", "h", 100, "FIELDS", 2, "a", "b") == [1, 1]
            assert [await call("HINCRBY", "h", name, 1) for name in "abab"] == [6, 6, 7, 7]
            await nodes.pass_s(0.1)
            assert await call("EXISTS", "h") == 0

    run(scenario())
