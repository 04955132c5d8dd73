"""Invariants that seeded runs check, each on one small cluster, so that a bug fails a named test at once."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.errors import SadikError
from sadik.kernels import versions
from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_node import OK, bulk, command
from tests.node.cluster import SET, Cluster, run

KEY = b"k"


async def fall_behind(cluster: Cluster, name: str) -> None:
    """Leave one node with an old value, and all others with a newer, acknowledged one."""
    assert (await cluster.set("n2", KEY, b"old", w=3)).ok
    old = cluster.holds(name, KEY)
    assert (await cluster.set("n2", KEY, b"new!", w=3)).ok
    cluster.put(name, KEY, old)


# Updates through a stale coordinator.


@pytest.mark.parametrize(
    ("words", "reply", "left"),
    [
        ((b"APPEND", KEY, b"x"), b":5\r\n", [b"new!x"]),
        ((b"SETRANGE", KEY, b"3", b"XY"), b":5\r\n", [b"newXY"]),
        ((b"GETSET", KEY, b"x"), bulk(b"new!"), [b"x"]),
        ((b"SET", KEY, b"x", b"GET"), bulk(b"new!"), [b"x"]),
        ((b"SET", KEY, b"x", b"XX", b"KEEPTTL"), OK, [b"x"]),
        ((b"GETDEL", KEY), bulk(b"new!"), []),
        ((b"DEL", KEY), b":1\r\n", []),
        ((b"GETEX", KEY, b"EX", b"1000"), bulk(b"new!"), [b"new!"]),
        ((b"PEXPIRE", KEY, b"1000000"), b":1\r\n", [b"new!"]),
    ],
    ids=lambda words: words[0].decode() if isinstance(words, tuple) else "",
)
def test_update_through_a_stale_coordinator_uses_the_newest_value(
    words: tuple[bytes, ...], reply: bytes, left: list[bytes]
) -> None:
    """The first primary coordinates updates. An update of its older value would replace the newest one."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first = cluster.preference(KEY)[0]
            await fall_behind(cluster, first)
            assert await cluster.connect(first).call(*words) == reply
            await cluster.settle()
            assert [cluster.values(name, KEY) for name in cluster.names] == [left] * 3

    run(scenario())


@pytest.mark.parametrize("later_ms", [0, 0.5, 1, 1.5, 2, 3, 5])
def test_set_that_arrives_during_the_read_of_an_update_is_not_lost(later_ms: float) -> None:
    """Both have the same coordinator, which mints both dots, so the later dot covers the earlier one."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            (key,) = cluster.keys_of(["n1"])
            assert (await cluster.set("n1", key, b"old", w=3)).ok
            appending, setting = cluster.connect("n1"), cluster.connect("n1")
            cluster.delay = lambda: 0.001
            appending.send(command(b"APPEND", key, b"x"))
            await asyncio.sleep(later_ms / 1000)
            setting.send(command(b"SET", key, b"new!"))
            assert await setting.wait(1) == [OK]
            (length,) = await appending.wait(1)
            await cluster.settle()
            expected = {b":4\r\n": b"new!", b":5\r\n": b"new!x"}[length]
            assert [cluster.values(name, key) for name in cluster.names] == [[expected]] * 3

    run(scenario())


@pytest.mark.parametrize("later_ms", [0, 5, 15, 25])
def test_update_that_arrives_during_the_read_of_another_is_applied_after_it(later_ms: float) -> None:
    """The other replicas still have the value that the second update read, but the local replica does not."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            (key,) = cluster.keys_of(["n1"])
            assert (await cluster.set("n1", key, b"old", w=3)).ok
            first, second = cluster.connect("n1"), cluster.connect("n1")
            cluster.delay = lambda: 0.01
            first.send(command(b"GETSET", key, b"first"))
            await asyncio.sleep(later_ms / 1000)
            second.send(command(b"GETSET", key, b"second"))
            assert [*await first.wait(1), *await second.wait(1)] == [bulk(b"old"), bulk(b"first")]
            await cluster.settle()
            assert [cluster.values(name, key) for name in cluster.names] == [[b"second"]] * 3

    run(scenario())


def test_script_does_a_quorum_read_of_a_key_that_it_finds_in_its_second_run() -> None:
    """One key holds the name of another, and the coordinator has missed the last write of both."""
    pytest.importorskip("lupa.lua51")

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first = cluster.preference(KEY)[0]
            await fall_behind(cluster, first)
            assert (await cluster.set("n2", b"new!", b"found", w=3)).ok
            cluster.put(first, b"new!", b"")
            script = b"return redis.call('GET', redis.call('GET', KEYS[1]))"
            assert await cluster.connect(first).call(b"EVAL", script, b"1", KEY) == bulk(b"found")

    run(scenario())


def test_a_del_finds_a_key_that_its_coordinator_has_missed() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first = cluster.preference(KEY)[0]
            assert (await cluster.set("n2", KEY, b"v", w=3)).ok
            cluster.put(first, KEY, b"")
            client = cluster.connect(first)
            client.send(command(b"MULTI"), command(b"DEL", KEY), command(b"EXEC"))
            assert (await client.wait(3))[2] == b"*1\r\n:1\r\n"
            await cluster.settle()
            assert [cluster.values(name, KEY) for name in cluster.names] == [[]] * 3

    run(scenario())


def test_write_does_not_supersede_the_values_of_a_corrupt_record() -> None:
    """A version set from another node has replaced the corrupt record, and lacks this node's earlier write.

    Another write under the same actor would claim to have seen all of that actor's writes.
    """

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", KEY, b"rotten", w=3)).ok
            cluster.put("n2", KEY, b"")
            cluster.engines["n1"].spoil(cluster.digest(KEY))
            # Slow enough that the third node's repair cannot arrive before the next write.
            cluster.delay = lambda: 0.01
            concurrent = cluster.submit("n2", [(SET, KEY, b"beside")])
            await asyncio.sleep(0.012)
            assert cluster.values("n1", KEY) == [b"beside"]
            assert (await cluster.set("n1", KEY, b"after")).ok
            assert (await cluster.answer(concurrent))[0].ok
            await cluster.settle()
            assert [cluster.values(name, KEY) for name in cluster.names] == [[b"after", b"rotten"]] * 3

    run(scenario())


def test_fallback_does_not_supersede_values_that_it_has_handed_off() -> None:
    """All primaries are unreachable twice. The second time, the fallback no longer holds its first write."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            preference = cluster.preference(KEY)
            for turn in range(2):
                for holder in preference[:3]:
                    await cluster.isolate(holder, *preference[3:])
                assert (await cluster.set(preference[3], KEY, b"%d" % turn)).ok
                await cluster.settle()
            assert [cluster.values(name, KEY) for name in preference[:3]] == [[b"1", b"0"]] * 3

    run(scenario())


# Which responses count towards a quorum.


def test_read_through_a_non_replica_asks_two_replicas() -> None:
    """Its own empty copy must not count. Together with a stale replica's response it would satisfy R."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            *holders, _, non_replica = cluster.preference(KEY)
            for behind in holders:
                assert (await cluster.set(non_replica, KEY, b"old", w=3)).ok
                old = cluster.holds(behind, KEY)
                assert (await cluster.set(non_replica, KEY, b"new!", w=3)).ok
                cluster.put(behind, KEY, old)
                record = await cluster.read(non_replica, KEY)
                assert not isinstance(record, SadikError)
                assert record.payload == b"new!"

    run(scenario())


def test_fallback_does_not_count_towards_pw() -> None:
    """One primary is known to be down and another has just been cut off. The fallback satisfies W, but not
    PW."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, second, third, *_ = cluster.preference(KEY)
            await cluster.isolate(third)
            cluster.cut(first, second)
            reply = await cluster.set(first, KEY, b"v", w=2, pw=2)
            assert reply.unknown
            assert "1 of 2 primaries" in str(reply.error)

    run(scenario())


@pytest.mark.parametrize("seed", range(4))
def test_pipeline_is_answered_once_all_its_coordinators_have_answered(seed: int) -> None:
    """A client's pipeline is split among several nodes, which respond after random delays."""

    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(6) as cluster:
            keys = [b"key-%d" % number for number in range(40)]
            client = cluster.connect("n1")
            cluster.delay = lambda: rng.expovariate(500)
            for turn in range(3):
                client.send(*[command(b"SET", key, b"%d" % turn) for key in keys])
                assert set((await client.wait(2 * turn * 40 + 40))[-40:]) == {OK}
                for key in keys:
                    holders = cluster.preference(key)[:3]
                    assert sum(b"%d" % turn in cluster.values(name, key) for name in holders) >= 2
                client.send(*[command(b"GET", key) for key in keys])
                assert set((await client.wait(2 * turn * 40 + 80))[-40:]) == {bulk(b"%d" % turn)}

    run(scenario())


# Hinted handoff.


@pytest.mark.parametrize("count", [3, 5])
def test_node_has_all_missed_writes_once_its_hints_are_delivered(count: int) -> None:
    """Anti-entropy is off, so it cannot repair what a hint left out."""

    async def scenario() -> None:
        async with Cluster(count, exchange_interval_ms=0) as cluster:
            keys = [b"key-%d" % number for number in range(40)]
            isolated, *others = cluster.names
            clients = [cluster.connect(name) for name in others]
            for key in keys:
                assert (await cluster.set(others[0], key, b"before", w=3)).ok
            await cluster.isolate(isolated)
            for turn in range(3):
                for number, key in enumerate(keys):
                    client = clients[(number + turn) % len(clients)]
                    words = [
                        (b"SET", key, b"%d" % turn),
                        (b"APPEND", key, b"+"),
                        (b"DEL", key),
                        (b"SADIK.PUT", key, b"", b"beside %d" % turn),
                        (b"PEXPIRE", key, b"1000000"),
                    ]
                    client.send(command(*words[(number + turn) % len(words)]))
                if turn == 1:
                    # More is written while the first hints are in flight.
                    cluster.network.heal()
            for client in clients:
                replies = await client.wait(3 * len(keys) // len(clients))
                assert not [reply for reply in replies if reply.startswith(b"-")]
            await cluster.heal()
            await cluster.wait_until(
                lambda: (
                    cluster.no_hints() and not any(len(cluster.node(name).batches) for name in cluster.names)
                )
            )
            assert cluster.differences() == []

    run(scenario())


def test_write_to_a_hint_during_its_delivery_is_delivered_too() -> None:
    """The hint's target is cut off from the writing node, but not from its fallback."""

    async def scenario() -> None:
        async with Cluster(4, exchange_interval_ms=0) as cluster:
            owner, writer = "n3", "n1"
            keys = [
                key for key in cluster.keys_of([], 60) if {owner, writer} <= set(cluster.preference(key)[:3])
            ]
            await cluster.isolate(writer, owner)
            # Hints are scanned four times per second, so a delivery takes a good part of that interval.
            cluster.delay = lambda: 0.02
            client = cluster.connect(writer)
            for turn in range(4):
                for key in keys:
                    client.send(command(b"SET", key, b"%d" % turn))
                    await asyncio.sleep(0.005)
            assert set(await client.wait(4 * len(keys))) == {OK}
            await cluster.wait_until(cluster.no_hints)
            assert cluster.differences() == []

    run(scenario())


# Expiry.


def expiries(cluster: Cluster, key: bytes) -> set[int]:
    """Return the expiry times of a key's values on all nodes that hold it. -1 means never."""
    sets = [cluster.holds(name, key) for name in cluster.names]
    return {value.expires_at_ms for held in sets if held for value in versions.decode(held)[1]}


@pytest.mark.parametrize("count", [3, 5])
def test_set_without_a_ttl_does_not_inherit_the_expiry_of_an_earlier_one(count: int) -> None:
    """Consecutive batches reuse the same arrays, whose entries must not keep old values."""

    async def scenario() -> None:
        async with Cluster(count) as cluster:
            clients = [cluster.connect(name) for name in cluster.names]
            keys = [b"key-%d" % number for number in range(30)]
            for turn in range(6):
                # All, none, and every third one.
                has_ttl = [
                    turn % 3 == 0 or (turn % 3 == 2 and number % 3 == 0) for number in range(len(keys))
                ]
                for number, key in enumerate(keys):
                    words = [b"PX", b"100000"] if has_ttl[number] else []
                    clients[number % count].send(command(b"SET", key, b"%d" % turn, *words))
                for number, client in enumerate(clients):
                    asked = (turn + 1) * len(range(number, len(keys), count))
                    assert set(await client.wait(asked)) == {OK}
                await cluster.wait_until(cluster.equal)
                for number, key in enumerate(keys):
                    assert (expiries(cluster, key) == {-1}) is not has_ttl[number]

    run(scenario())


def test_ttl_of_a_bucket_does_not_leak_into_other_buckets() -> None:
    """Neither within the same batch nor in the next one."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"short", BucketProperties(ttl_ms=100_000))
            buckets = [cluster.node(name).buckets for name in cluster.names]
            await cluster.wait_until(lambda: all(known.get(b"short").properties.ttl_ms for known in buckets))
            short, plain = cluster.connect("n1"), cluster.connect("n1")
            assert await short.call(b"SADIK.USE", b"short") == OK
            for turn in range(3):
                short.send(*[command(b"SET", b"s%d" % number, b"v") for number in range(10)])
                plain.send(*[command(b"SET", b"p%d" % number, b"v") for number in range(10)])
                assert set(await plain.wait(10 * (turn + 1))) == {OK}
                await short.wait(10 * (turn + 1) + 1)
                plain.send(command(b"SET", b"alone", b"v"))
                await plain.wait(10 * (turn + 1) + 1)
                plain._taken.pop()
                assert all(expiries(cluster, key) == {-1} for key in (b"p0", b"p9", b"alone"))

    run(scenario())


@pytest.mark.parametrize("newest_expires", [True, False])
def test_garbage_collection_does_not_change_what_reads_return(newest_expires: bool) -> None:
    """An expired value hides its older live siblings from GET. Collecting it would resurrect them."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            for number in range(2):
                options = [b"TTL_MS", b"1000"] if newest_expires is bool(number) else []
                await client.call(b"SADIK.PUT", KEY, b"", b"%d" % number, *options)
            await cluster.pass_s(2)
            shown = bulk(None) if newest_expires else bulk(b"1")
            for hours in (0, 1, 24, 300):
                await cluster.collect(hours)
                for name in cluster.names:
                    assert await cluster.connect(name).call(b"GET", KEY) == shown
                    assert (b"0" if newest_expires else b"1") in cluster.values(name, KEY)
                await cluster.repair()

    run(scenario())


# Deletes.


def test_tombstone_is_kept_while_a_replica_has_the_old_value() -> None:
    """It is past the horizon, all nodes are up and no hint waits, but anti-entropy has not run yet."""

    async def scenario() -> None:
        async with Cluster(3, exchange_interval_ms=0) as cluster:
            assert (await cluster.set("n1", KEY, b"old", w=3)).ok
            old = cluster.holds("n3", KEY)
            assert await cluster.connect("n1").call(b"DEL", KEY) == b":1\r\n"
            await cluster.wait_until(lambda: cluster.values("n3", KEY) == [])
            cluster.lose("n3", KEY)
            cluster.put("n3", KEY, old)
            for days in (9, 11, 30):
                await cluster.collect(24 * days)
                assert all(versions.is_dead(cluster.holds(name, KEY)) for name in ("n1", "n2"))
            await cluster.repair()
            for name in cluster.names:
                assert cluster.values(name, KEY) == []
                assert await cluster.connect(name).call(b"GET", KEY) == bulk(None)

    run(scenario())


def test_tombstone_is_kept_until_the_last_replica_has_received_it() -> None:
    """That replica returns after eleven days, when all hints have expired. Anti-entropy runs hourly."""

    async def scenario() -> None:
        async with Cluster(3, exchange_interval_ms=3_600_000) as cluster:
            await cluster.delete_behind("n3", KEY)
            await cluster.collect(24 * 11)
            await cluster.heal()
            for _ in range(5):
                await cluster.pass_s(1)
                await cluster.collect(24 * 11)
            await cluster.repair()
            assert [cluster.values(name, KEY) for name in cluster.names] == [[]] * 3

    run(scenario())


# Flushes.


@pytest.mark.parametrize("ahead_ms", [-400, 0, 400])
@pytest.mark.parametrize("writer_ms", [-50, 0, 50])
def test_flush_hides_earlier_writes_and_keeps_later_ones(ahead_ms: int, writer_ms: int) -> None:
    """Even within the same millisecond, whichever clock is ahead."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.running["n1"].clock.offset_ms = ahead_ms
            cluster.running["n2"].clock.offset_ms = writer_ms
            flusher, writer, other = (cluster.connect(name) for name in cluster.names)
            for turn in range(5):
                assert await writer.call(b"SET", b"before", b"v") == OK
                assert await flusher.call(b"FLUSHDB") == OK
                for client in (writer, other, flusher):
                    assert await client.call(b"GET", b"before") == bulk(None)
                    assert await client.call(b"SET", b"after", b"%d" % turn) == OK
                    assert await other.call(b"GET", b"after") == bulk(b"%d" % turn)
            await cluster.settle()
            assert all(cluster.values(name, b"after") == [b"4"] for name in cluster.names)

    run(scenario())


# Properties of a bucket.


@pytest.mark.parametrize("seed", range(6))
def test_no_acknowledged_write_is_lost_while_a_buckets_properties_change(seed: int) -> None:
    """The quorums, N and last-write-wins change, and nodes learn of each change at different times."""

    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(5, exchange_interval_ms=1000) as cluster:
            cluster.delay = lambda: rng.expovariate(1000)
            keys = [b"key-%d" % number for number in range(12)]
            clients = {name: cluster.connect(name) for name in cluster.names}
            acknowledged: dict[bytes, bytes] = {}
            asked = dict.fromkeys(cluster.names, 0)
            changes: list[asyncio.Task[None]] = []
            n = 3
            for number in range(150):
                if number % 15 == 7:
                    n = rng.randint(1, 5)
                    r = rng.randint(1, n)
                    w = rng.randint(n - r + 1, n)
                    ttl_ms = rng.choice((None, 10_000_000))
                    properties = BucketProperties(n=n, r=r, w=w, lww=rng.random() < 0.5, ttl_ms=ttl_ms)
                    node = cluster.node(rng.choice(cluster.names))
                    changes.append(
                        asyncio.ensure_future(node.bucket_changes.set_properties(b"0", properties))
                    )
                key, value, name = rng.choice(keys), b"%d" % number, rng.choice(cluster.names)
                clients[name].send(command(b"SET", key, value))
                asked[name] += 1
                assert (await clients[name].wait(asked[name]))[-1] == OK
                acknowledged[key] = value
                await asyncio.sleep(0.001)
            for outcome in await asyncio.gather(*changes, return_exceptions=True):
                # A change of N must wait until the rebalancing of the previous one has finished.
                assert outcome is None or "wait until" in str(outcome) or "rebalancing" in str(outcome)
            await cluster.wait_until(cluster.is_settled, within_s=60)
            (n,) = {buckets_of(cluster, name).n for name in cluster.names}
            await cluster.wait_until(cluster.no_hints, within_s=60)
            await cluster.repair()
            await cluster.repair()
            for key, value in acknowledged.items():
                holders = cluster.preference(key)[:n]
                assert [value in cluster.values(name, key) for name in holders] == [True] * n
                assert await cluster.connect(rng.choice(cluster.names)).call(b"GET", key) == bulk(value)

    run(scenario())


def buckets_of(cluster: Cluster, name: str) -> BucketProperties:
    return cluster.node(name).buckets.get(b"0").properties


def test_write_uses_the_latest_quorum_of_its_bucket() -> None:
    """W nodes acknowledge as soon as the change is made, even in consecutive batches."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            # With this delay, a replica that the write does not wait for does not have it yet.
            cluster.delay = lambda: 0.01
            for turn, w in enumerate((1, 3, 1, 2, 3)):
                await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(w=w))
                client.send(command(b"SET", KEY, b"%d" % turn))
                assert (await client.wait(turn + 1))[-1] == OK
                assert sum(b"%d" % turn in cluster.values(name, KEY) for name in cluster.names) >= w

    run(scenario())


def test_raised_n_applies_to_the_next_write() -> None:
    """The write goes to five nodes, and three must acknowledge it."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"SET", KEY, b"before") == OK
            await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(n=5))
            await cluster.wait_until(lambda: {buckets_of(cluster, name).n for name in cluster.names} == {5})
            assert await client.call(b"SET", KEY, b"after") == OK
            assert sum(b"after" in cluster.values(name, KEY) for name in cluster.names) >= 3
            await cluster.pass_s(0.1)
            assert [cluster.values(name, KEY) for name in cluster.names] == [[b"after"]] * 5

    run(scenario())
