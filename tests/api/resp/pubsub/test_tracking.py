"""CLIENT TRACKING and CLIENT UNBLOCK on whole clusters, in virtual time."""

from __future__ import annotations

import asyncio
import random
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from sadik.comms.messages import Kind
from sadik.features.access.users import Account
from sadik.node.quorums.options import DEFAULT
from tests.api.resp_harness import REDIS_SERVER, Harness, Redis, running_redis
from tests.commands.nodes import BUCKETS, OK, WAYS, Caller, Error, Nodes, serving
from tests.commands.walk import forms_in
from tests.node.cluster import run

pytestmark = pytest.mark.usefixtures("spread_owners")

ALL = ["invalidate", None]
DIALOGUE = """
    GETREDIR | CACHING YES | TRACKING | TRACKING MAYBE | TRACKING ON FAST | TRACKING ON PREFIX
    TRACKING ON PREFIX a | TRACKING ON REDIRECT x | TRACKING ON REDIRECT 99999 | TRACKING ON OPTIN OPTOUT
    TRACKING ON BCAST OPTIN | TRACKING ON BCAST PREFIX ab PREFIX a | TRACKING ON | GETREDIR | CACHING YES
    TRACKING ON BCAST | TRACKING ON OPTIN NOLOOP | CACHING NO | CACHING x | CACHING yes | TRACKING ON OPTOUT
    TRACKING OFF | TRACKING ON OPTOUT | CACHING NO | TRACKING OFF | TRACKING ON BCAST PREFIX b PREFIX a
    TRACKING ON BCAST PREFIX ab | TRACKING ON BCAST PREFIX c | TRACKING ON | TRACKING OFF | TRACKING on bcast
    UNBLOCK x | UNBLOCK 99999 | UNBLOCK 1 NOW | UNBLOCK 1 ERROR x | UNBLOCK 0 timeout | UNBLOCK
"""


def invalidations(*keys: str) -> list[Any]:
    return [["invalidate", [key]] for key in keys]


async def tracking(nodes: Nodes, name: str, *options: str | int) -> Caller:
    caller = nodes.caller(name)
    await caller("HELLO", 3)
    assert await caller("CLIENT", "TRACKING", "ON", *options) == OK
    return caller


@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_redis(protocol: int, tmp_path: Path) -> None:
    with running_redis(str(tmp_path)) as port, closing(Redis(port)) as redis, Harness() as sadik:
        redis("HELLO", protocol)
        sadik("HELLO", protocol)
        for words in [*(["CLIENT", *form.split()] for form in forms_in(DIALOGUE)), ["RESET"]]:
            assert sadik(*words) == redis(*words), words
            assert sadik("CLIENT", "TRACKINGINFO") == redis("CLIENT", "TRACKINGINFO"), words


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("count", [1, 3, pytest.param(5, marks=pytest.mark.deep)])
def test_each_kind_of_change_invalidates_once(count: int, bucket: str) -> None:
    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            cache, writer = await tracking(nodes, nodes.names[-1]), nodes.caller("n1")
            pairs = [("GET", "INCR @"), ("HLEN", "HSET @ a 1 b 2"), ("LLEN", "RPUSH @ a")]
            for way, (read, write) in [(way, pair) for way in WAYS for pair in pairs]:
                for change in (write, "PEXPIRE @ 90000", "DEL @"):
                    await cache.run(way, [[read, key := way + read]], [key])
                    await writer.run("alone", [change.replace("@", key).split()] * 2)
                    assert await cache.drain() == invalidations(key)
            await cache("GET", "http")
            await nodes.plain("n1").write(b"0", b"http", b"v", context=None, metadata=b"", options=DEFAULT)
            await writer.pipeline([["SET", "short", 1, "PX", 200], ["SADD", "s", 1], ["PEXPIRE", "s", 200]])
            assert await cache.drain() == invalidations("http")
            assert await cache("EXISTS", "short", "s", "http") == 3
            assert sorted(await cache.drain(2.5)) == invalidations("s", "short")
            await writer("FLUSHDB")
            assert await cache.drain() == (invalidations("http") if nodes.is_strong else [ALL])
            cache.close()
            await nodes.pass_s(0.02)
            assert not any(nodes.node(name).store.changes.has_listeners for name in nodes.names)

    run(scenario())


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("options", [(), ("BCAST",), ("NOLOOP",)])
def test_no_race_leaves_a_stale_cached_value(bucket: str, options: tuple[str, ...]) -> None:
    async def scenario() -> None:
        async with serving(5, bucket) as nodes:
            rng, cache = random.Random(1), await tracking(nodes, "n5", *options)
            writers, raced = [nodes.caller(name) for name in nodes.names], 0
            nodes.delay = lambda: rng.choice([0.0001, 0.0001, 0.002])
            for key in map(str, range(150)):
                steps = [(cache, ["GET", key]), (rng.choice(writers), ["SET", key, "new"])]
                for caller, words in rng.sample(steps, 2):
                    await caller.send(words)
                    await asyncio.sleep(rng.uniform(0, 0.002))
                received = await cache.drain(0.05)
                raced += None in received
                assert received[-1] in ("new", *invalidations(key)), received
            assert 10 < raced < 140

    run(scenario())


def test_client_caching_applies_to_the_next_command_or_transaction() -> None:
    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            for mode, word, keys in (("OPTIN", "YES", "bde"), ("OPTOUT", "NO", "acf")):
                cache, mark = await tracking(nodes, "n1", mode), f"CLIENT CACHING {word}"
                text = f"GET a | {mark} | GET b | GET c | {mark} | MULTI | PTTL d | GET e | EXEC | GET f"
                for way in ("alone", "pipeline"):
                    await cache.run(way, [form.split() for form in forms_in(text)])
                    await nodes.caller("n1").pipeline([["SET", key, 1] for key in "abcdef"])
                    assert await cache.drain() == invalidations(*keys)

    run(scenario())


@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.deep
def test_bcast_reports_each_write_once_and_noloop_skips_own_writes(bucket: str) -> None:
    async def scenario() -> None:
        async with serving(4, bucket) as nodes:
            other = await tracking(nodes, "n2", "BCAST", "PREFIX", "a", "PREFIX", "c")
            for options in (["BCAST"], []):
                own = await tracking(nodes, "n1", "NOLOOP", *options)
                for key in [f"{letter}{number}" for letter in "abc" for number in range(3)]:
                    await own.run("alone", [["GET", key], ["SET", key, 1], ["INCR", key]])
                    assert await own.drain(0.12) == []
                    await nodes.caller("n3")("DEL", key)
                    assert await own.drain() == invalidations(key)
                    assert await other.drain() == invalidations(key) * (0 if key[0] == "b" else 3)

    run(scenario())


@pytest.mark.deep
def test_node_that_may_have_missed_a_notification_invalidates_everything(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            cache, peers = await tracking(nodes, "n1"), nodes.node("n2").peers
            for fault in (lambda: nodes.kill("n3"), nodes.rest):
                await cache("GET", "k")
                await fault()
                assert await cache.drain() == [ALL]
            await cache("GET", "k")
            with monkeypatch.context() as patch:
                send = peers.send
                patch.setattr(peers, "send", lambda *parts: parts[1] != Kind.CHANGED and send(*parts))
                await nodes.caller("n2")("SET", "another", 1)
            assert await cache.drain(0.2) == [ALL]

    run(scenario())


def test_repair_invalidates() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.cut_off("n3")
            await nodes.caller("n1")("SET", "k", "new")
            cache = await tracking(nodes, "n1", "BCAST")
            await nodes.heal_behind("n3")
            assert await cache.drain() == [ALL]
            await nodes.repair("n3")
            assert await cache.drain(0.2) == invalidations("k")

    run(scenario())


@pytest.mark.deep
def test_a_key_without_a_live_primary_is_not_cached() -> None:
    async def scenario() -> None:
        async with serving(5, "plain") as nodes:
            *primaries, name, _ = nodes.preference(b"k")
            cache = await tracking(nodes, name)
            for primary in primaries:
                await nodes.kill(primary)
            await cache("GET", "k")
            assert await cache.drain() == invalidations("k")

    run(scenario())


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_redirect_reaches_a_subscriber_at_any_node(name: str) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener, writer = nodes.caller(name), nodes.caller("n3")
            number = await listener("CLIENT", "ID")
            await listener("SUBSCRIBE", "__redis__:invalidate")
            cache = await tracking(nodes, "n1", "REDIRECT", number)
            assert await cache("CLIENT", "GETREDIR") == number
            await cache("MGET", "a", "b")
            await writer("SET", "a", 1)
            assert await listener.drain() == [["message", "__redis__:invalidate", ["a"]]]
            listener.close()
            await writer("SET", "b", 1)
            assert await cache.drain() == [["tracking-redir-broken", number]]
            assert "flags=tR " in await writer("CLIENT", "LIST")

    run(scenario())


def test_a_redirect_ends_with_its_link() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            listener = await tracking(nodes, "n2")
            await tracking(nodes, "n1", "REDIRECT", await listener("CLIENT", "ID"))
            await nodes.cut_off("n2")
            assert await listener.drain() == [ALL]
            assert not nodes.server("n1").sessions()

    run(scenario())


def test_no_user_learns_the_keys_of_other_buckets() -> None:
    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            writer, cache = nodes.caller("n1"), nodes.caller("n1")
            nodes.server("n1").sessions()[-1].user = Account("ann", 1, read=(b"1",)).user()
            refusal = await cache("CLIENT", "TRACKING", "ON", "REDIRECT", await writer("CLIENT", "ID"))
            assert "does not exist" in refusal.text
            await cache.pipeline([["HELLO", 3], ["CLIENT", "TRACKING", "ON", "BCAST"], ["SELECT", 1]])
            await writer.pipeline([["SET", "secret", 1], ["SELECT", 1], ["SET", "own", 1]])
            assert await cache.drain() == invalidations("own")
            nodes.node("n1").users.put(Account("ann", 2))
            await writer.run("alone", [["SET", "secret", 1]] * 2)
            assert await cache.drain() == [ALL]

    run(scenario())


def test_tables_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sadik.api.resp.pubsub.tracking.TABLE_BYTES_MAX", 10_000)
    monkeypatch.setattr("sadik.api.resp.pubsub.tracking._BUSY_MAX", 4)

    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            cache, other = await tracking(nodes, "n1"), nodes.caller("n1")
            await other("CONFIG", "SET", "tracking-table-max-keys", 2)
            await cache("MGET", *"abcd")
            assert await cache.drain() == invalidations("a", "b")
            await cache("GET", "k" * 9400)
            assert await cache.drain() == invalidations("c", "d")
            assert "tracking_total_keys:1\r" in await other("INFO")
            await cache("MGET", *"abcde")
            assert await cache.drain() == [ALL]
            refusal = await other("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "p" * 70_000)
            assert refusal.text.startswith("LIMIT")

    run(scenario())


@pytest.mark.deep
def test_no_invalidation_comes_between_the_parts_of_a_reply() -> None:
    async def scenario() -> None:
        async with serving(1, "plain") as nodes:
            writer, keys = nodes.caller("n1"), [f"{number:060}" for number in range(4500)]
            await writer.pipeline([["SET", key, 1] for key in keys])
            cache = await tracking(nodes, "n1", "BCAST")
            await cache.send(["KEYS", "0*"])
            for _ in range(60):
                await writer.send(["SET", "k", 1])
                await asyncio.sleep(0)
            assert [sorted(reply) for reply in await cache.drain(0.2) if [reply] != invalidations("k")] == [
                keys
            ]

    run(scenario())


@pytest.mark.deep
def test_a_waiting_client_gets_invalidations_and_is_unblocked_from_any_node() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            waiter, error = (
                await tracking(nodes, "n1"),
                Error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            )
            number = await waiter("CLIENT", "ID")
            for text in ("BLPOP l 0", "BZPOPMIN z 0", "BRPOPLPUSH l m 0", "XREAD BLOCK 0 STREAMS x $"):
                for name, reason, reply in (
                    ("n1", [], None),
                    ("n2", ["TIMEOUT"], None),
                    ("n3", ["ERROR"], error),
                ):
                    other = nodes.caller(name)
                    await waiter.send(["EXISTS", "k"], text.split())
                    assert len(await waiter.drain(0.2)) == 1
                    await other("SET", "k", 1)
                    assert await waiter.drain() == invalidations("k")
                    assert await other.pipeline([["CLIENT", "UNBLOCK", number, *reason]] * 2) == [1, 0]
                    assert await waiter.drain() == [reply]

    run(scenario())
