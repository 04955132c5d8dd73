"""Updates on the fast path do a quorum read before they write, and reply as their command handlers do."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.errors import LimitReached, QuorumMissed, StorageFull
from sadik.features.transactions.transaction import Transaction
from sadik.ids import timestamp_at
from sadik.kernels import versions
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.records import Record
from tests.api.resp_node import NIL, OK, bulk, command
from tests.node.cluster import BUCKET, Cluster, run

KEY = b"k"
FORMS = (
    *("SETNX K V", "SET K V NX", "SET K V NX EX 1000", "APPEND K V", "APPEND K V", "ZINCRBY K N V"),
    *("ZINCRBY K N m", "GET K", "DEL K", "DEL K", "SET K V", "INCR K", "SETEX K 2000 V", "TTL K", "TYPE K"),
    *("ZADD K N m", "ZREM K m", "ZSCORE K m", "HSET K V V", "HDEL K V", "EXPIRE K 3000"),
)
WORDS = {"V": ("1", "m", ""), "N": ("1", "-2", "0.1", "1e3", "inf", "999999999999999")}


async def stale_primary(cluster, *commands):
    """Run commands that the key's first primary misses, and return that primary."""
    first, second, _ = cluster.preference(KEY)[:3]
    resume_merges = cluster.deafen(first)
    async with cluster.demoting(first):
        for words in commands:
            assert not (await cluster.connect(second).call(*words.encode().split())).startswith(b"-")
    resume_merges()
    return first


@pytest.mark.parametrize(("nodes", "ttl_ms"), [(1, None), (3, None), (5, None), (3, 4_000_000)])
def test_pipelines_are_answered_like_transactions(nodes, ttl_ms):
    """Commands between MULTI and EXEC run in their handlers."""
    rng = random.Random(nodes)

    async def scenario():
        async with Cluster(nodes) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(ttl_ms=ttl_ms))
            await cluster.wait_until(
                lambda: all(
                    cluster.node(name).buckets.get(BUCKET).properties.ttl_ms == ttl_ms
                    for name in cluster.names
                )
            )
            for name in cluster.names:
                cluster.connect(name)
            for number in range(40):
                forms = [
                    [rng.choice(WORDS.get(word, [word])) for word in rng.choice(FORMS).split()]
                    for _ in range(9)
                ]

                def sent(key, forms=forms):
                    return b"".join(
                        command(*(key if word == "K" else word.encode() for word in words)) for words in forms
                    )

                client = cluster.connect(rng.choice(cluster.names))
                client.send(sent(b"a%d" % number))
                replies = await client.wait(len(forms))
                client.send(command(b"MULTI") + sent(b"b%d" % number) + command(b"EXEC"))
                wanted = (await client.wait(2 * len(forms) + 2))[-1]
                assert b"*9\r\n" + b"".join(replies) == wanted, forms

    run(scenario())


@pytest.mark.parametrize("words", ["SADD k m", "HSET k f v", "ZADD k 1 m", "HINCRBY k f 1"])
def test_a_refused_collection_never_hides_the_value_that_its_coordinator_has_missed(words):
    """The replicas store nothing but that value, so the outcome does not depend on the coordinator's
    survival."""

    async def scenario():
        async with Cluster(3) as cluster:
            first = await stale_primary(cluster, "SET k old")
            known = {cluster.holds(name, KEY) for name in cluster.names}
            assert (await cluster.connect(first).call(*words.encode().split())).startswith(b"-WRONGTYPE")
            await cluster.pass_s(0.01)
            assert {cluster.holds(name, KEY) for name in cluster.names} <= known

    run(scenario())


@pytest.mark.parametrize(
    ("missed", "words", "reply"),
    [
        (["SET k old"], "SETNX k new", b":0\r\n"),
        (["SET k old"], "SET k new NX PX 9000", NIL),
        (["SET k old"], "APPEND k er", b":5\r\n"),
        (["INCR k"], "SETNX k new", b":0\r\n"),
        (["ZADD k 2 m", "ZINCRBY k 0.5 m"], "ZINCRBY k 1 m", bulk(b"3.5")),
        (["SET k old"], "ZINCRBY k 1 m", b"-WRONGTYPE"),
    ],
)
def test_stale_coordinator_does_a_quorum_read_before_it_writes(missed, words, reply):
    async def scenario():
        async with Cluster(3) as cluster:
            first = await stale_primary(cluster, *missed)
            assert not cluster.holds(first, KEY)
            assert (await cluster.connect(first).call(*words.encode().split())).startswith(reply)

    run(scenario())


def test_of_many_claims_at_many_nodes_one_wins_and_no_append_is_lost():
    async def scenario():
        async with Cluster(5) as cluster:
            clients = [cluster.connect(name) for name in cluster.names * 2]
            for client in clients:
                client.send(command(b"SETNX", KEY, b"") + command(b"APPEND", KEY, b"x") * 3)
            replies = [await client.wait(4) for client in clients]
            assert sorted(client_replies[0] for client_replies in replies) == [b":0\r\n"] * 9 + [b":1\r\n"]
            assert sorted(
                int(reply[1:]) for client_replies in replies for reply in client_replies[1:]
            ) == list(range(1, 31))

    run(scenario())


def test_an_update_without_a_read_quorum_writes_nothing():
    async def scenario():
        async with Cluster(3) as cluster:
            client = cluster.connect(cluster.preference(KEY)[0])
            client.send(command(b"SET", KEY, b"v"))
            assert await client.wait(1) == [OK]
            await cluster.settle()
            cluster.delay = lambda: 60.0
            client.send(command(b"APPEND", KEY, b"x"))
            await cluster.pass_s(10)
            _, reply = await client.wait(2)
            assert reply.startswith(b"-UNAVAILABLE")
            assert b"may have been applied" not in reply
            assert [cluster.values(name, KEY) for name in cluster.names] == [[b"v"]] * 3

    run(scenario())


def test_update_is_not_answered_from_a_replica_that_could_not_store_the_newer_version():
    """The local replica has a value that the others have deleted, and its disk is full."""

    def refuse(*arguments):
        raise StorageFull("no room")

    async def scenario():
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", KEY, b"old", w=3)).ok
            first = await stale_primary(cluster, "DEL k")
            cluster.engines[first].write_batch = refuse
            assert await cluster.connect(first).call(b"SETNX", KEY, b"new") == b":1\r\n"

    run(scenario())


def test_update_is_applied_once_if_the_view_changes_during_its_quorum_read():
    async def scenario():
        async with Cluster(3) as cluster:
            first, second, _ = cluster.preference(KEY)
            client, batches = cluster.connect(first), cluster.node(first).batches
            cluster.delay = lambda: 0.01
            client.send(command(b"APPEND", KEY, b"x"))
            await cluster.wait_until(lambda: len(batches))
            view = batches.view
            others = [name for name in cluster.names if name != second]
            cluster.node(first).takeover.on_view(View(view.number, view.layout, first, others))
            assert await client.wait(1) == [b":1\r\n"]
            assert cluster.values(first, KEY) == [b"x"]

    run(scenario())


def test_updates_from_two_connections_on_one_coordinator_are_serial() -> None:
    """Nothing comes between the read of one APPEND and its write: none of them is lost."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            clients = [cluster.connect("n1"), cluster.connect("n1")]
            for number in range(50):
                for client in clients:
                    client.send(command(b"APPEND", KEY, b"%02d" % number))
            await cluster.wait_until(lambda: all(len(client.replies()) == 50 for client in clients))
            lengths = sorted(int(reply[1:]) for client in clients for reply in client.replies())
            assert lengths == list(range(2, 202, 2))
            value = await cluster.connect("n2").call(b"GET", KEY)
            assert sorted(value[6:][n : n + 2] for n in range(0, 200, 2)) == sorted(
                b"%02d" % number for number in range(50) for _ in clients
            )

    run(scenario())


def test_updates_through_nodes_that_do_not_hold_the_key_meet_at_one_coordinator() -> None:
    """Every node forwards to the first live primary, so no two nodes update the key concurrently."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, _, _, *others = cluster.preference(KEY)
            clients = [cluster.connect(name) for name in (first, *others)]
            for _ in range(10):
                for client in clients:
                    client.send(command(b"APPEND", KEY, b"x"))
            await cluster.wait_until(lambda: all(len(client.replies()) == 10 for client in clients))
            lengths = sorted(int(reply[1:]) for client in clients for reply in client.replies())
            assert lengths == list(range(1, 31))

    run(scenario())


def test_empty_key_is_replicated_like_any_other() -> None:
    """It is written through its replicas, and through a node that forwards it."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            holder = cluster.preference(b"")[0]
            for number, name in enumerate(cluster.names):
                value = b"%d" % number
                assert await cluster.connect(name).call(b"SET", b"", value) == OK
                assert await cluster.connect(holder).call(b"GET", b"") == bulk(value)
            await cluster.wait_until(cluster.equal)

    run(scenario())


def test_a_delete_covers_what_r_replicas_know_and_not_just_its_coordinator() -> None:
    """Otherwise a stale coordinator's DEL would report an acknowledged value as absent, or leave it."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n2", KEY, b"v")).ok
            await cluster.wait_until(cluster.equal)
            cluster.lose("n1", KEY)
            assert await cluster.connect("n1").call(b"DEL", KEY) == b":1\r\n"
            await cluster.settle()
            for name in cluster.names:
                assert versions.is_dead(cluster.holds(name, KEY))
                assert (await cluster.get(name, KEY)).value is None
            assert await cluster.connect("n3").call(b"DEL", KEY) == b":0\r\n"

    run(scenario())


def test_commands_over_many_keys_reach_every_coordinator_and_their_replies_are_joined() -> None:
    """MSET, MGET, EXISTS and DEL are one request of a client, wherever its keys live."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            keys = [b"key-%d" % number for number in range(60)]
            client = cluster.connect("n1")
            pairs = [part for key in keys for part in (key, b"v" + key)]
            assert await client.call(b"MSET", *pairs) == OK
            reader = cluster.connect("n4")
            reply = await reader.call(b"MGET", *keys, b"missing")
            assert reply == b"*61\r\n" + b"".join(bulk(b"v" + key) for key in keys) + bulk(None)
            assert await reader.call(b"EXISTS", *keys) == b":60\r\n"
            assert await reader.call(b"DEL", *keys[:30]) == b":30\r\n"
            assert await client.call(b"EXISTS", *keys) == b":30\r\n"
            await cluster.wait_until(cluster.equal)

    run(scenario())


def test_command_without_a_quorum_is_refused_or_has_an_unknown_outcome() -> None:
    """A bare ``-UNAVAILABLE`` is safe to retry, but an error with "may have been applied" is not."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"SET", KEY, b"v") == OK
            await cluster.isolate("n1")
            for words in ((b"SET", KEY, b"w"), (b"APPEND", KEY, b"w"), (b"DEL", KEY), (b"GET", KEY)):
                reply = await client.call(*words)
                assert reply.startswith(b"-UNAVAILABLE"), words
                assert b"may have been applied" not in reply, words
            await cluster.heal()
            assert await client.call(b"GET", KEY) == bulk(b"v")
            # The quorum read succeeds, and then the other replicas are cut off.

            def change(record: Record) -> None:
                record.put(b"unknown")
                cluster.cut("n1")

            error = await cluster.update("n1", KEY, change)
            assert isinstance(error, QuorumMissed)
            assert error.maybe_applied
            await cluster.settle()
            assert (await cluster.get("n2", KEY)).value == b"unknown"

    run(scenario())


# Whole buckets.


def test_key_with_timestamps_far_in_the_future_stays_writable() -> None:
    """The clocks were corrected and the nodes restarted. The key's writes do not raise other keys'
    timestamps."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            cluster.set_clocks(2)
            keys = [b"set", b"del", b"append", b"sadik.put", b"flushed"]
            for key in keys:
                assert (await cluster.set("n1", key, b"ahead", w=3)).ok
            for name in cluster.names:
                disk = cluster.crash(name)
                await cluster.restart(name, files=disk)
            ahead = versions.timestamp_max(cluster.holds("n1", b"set"))
            for number, name in enumerate(cluster.names):
                client = cluster.connect(name)
                for word in (b"x", b"y"):
                    assert await client.call(b"SET", b"set", name.encode() + word) == OK
                assert await client.call(b"GET", b"set") == bulk(name.encode() + b"y")
                assert await client.call(b"APPEND", b"append", b"!") == b":%d\r\n" % (6 + number)
                assert await client.call(b"SADIK.PUT", b"sadik.put", b"", name.encode()) == bulk(None)
            assert await client.call(b"DEL", b"del", b"none") == b":1\r\n"
            assert await cluster.connect("n1").call(b"EXISTS", b"del") == b":0\r\n"
            await cluster.settle()
            assert ahead < versions.timestamp_max(cluster.holds("n1", b"set")) < ahead + 20
            assert await client.call(b"SET", b"other", b"v") == OK
            assert versions.timestamp_max(cluster.holds("n3", b"other")) < ahead - timestamp_at(7_000_000)

            assert await client.call(b"FLUSHDB") == OK
            for name in cluster.names:
                assert await cluster.connect(name).call(b"MGET", *keys) == b"*5\r\n" + bulk(None) * 5
            for name in cluster.names:
                client = cluster.connect(name)
                assert await client.call(b"SET", b"flushed", name.encode()) == OK
                assert await client.call(b"SET", name.encode(), b"new") == OK
            for name in cluster.names:
                found = await cluster.connect(name).call(b"MGET", b"flushed", b"n1", b"n2", b"n3")
                assert found == b"*4\r\n" + bulk(b"n3") + bulk(b"new") * 3

    run(scenario())


def test_errors_of_redis_clients_say_why_each_replica_did_not_answer() -> None:
    """The error names the required answers, the received answers, and each peer's reason."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            cluster.crash("n2")
            await cluster.kill("n3")
            refused = await client.call(b"SET", KEY, b"v")
            assert b"1 of 2 replicas" in refused
            assert b"n2: " in refused
            assert b"n3: " in refused
            assert refused.endswith(b"; nothing was done\r\n")

    run(scenario())


# Listing, counting, explaining.


def test_transaction_is_atomic_and_builds_on_what_r_replicas_know() -> None:
    """Nothing comes between the read of the records and the commit, so no concurrent change is lost."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:

            def extend(transaction: Transaction) -> int:
                first, second = transaction.key(KEY), transaction.key(b"other")
                first.put(first.payload + b"x")
                if len(first.payload) > 20:
                    raise LimitReached("long enough")
                second.put(b"seen")
                return len(first.payload)

            async def change() -> int:
                return await cluster.transact(cluster.preference(KEY)[0], extend)

            tasks = [asyncio.ensure_future(change()) for _ in range(21)]
            await cluster.wait_until(lambda: all(task.done() for task in tasks))
            assert sorted(task.result() for task in tasks[:20]) == list(range(1, 21))
            assert isinstance(tasks[20].exception(), LimitReached)
            assert await cluster.connect("n3").call(b"GET", KEY) == bulk(b"x" * 20)

    run(scenario())


def test_read_keeps_a_value_that_is_removed_locally_during_its_quorum_read() -> None:
    """The other replicas only confirm the fingerprint, and send no value."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first = cluster.preference(KEY)[0]
            assert (await cluster.set(first, KEY, b"v", w=3)).ok
            batches = cluster.node(first).batches
            cluster.delay = lambda: 0.01
            reading = asyncio.ensure_future(cluster.read(first, KEY))
            await cluster.wait_until(lambda: len(batches))
            view = View(batches.view.number, batches.view.layout, first, cluster.names)
            cluster.node(first).takeover.on_view(view)
            cluster.put(first, KEY, b"")
            assert (await reading).exists

    run(scenario())
