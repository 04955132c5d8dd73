"""Expiry and deletion of counters and collections: renewed keys stay, and ended ones never reappear."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from sadik.errors import Unavailable
from sadik.kernels import versions
from sadik.node.buckets.registry import ELEMENTS, BucketProperties
from tests.api.node_reports import overview_of
from tests.commands.nodes import Caller, Nodes, Words, done, serving, slow_link
from tests.mutants import endings
from tests.node.cluster import BUCKET, Cluster, run

ADDS = {
    "hash": lambda key, name: ["HSET", key, name, "v"],
    "set": lambda key, name: ["SADD", key, name],
    "sorted": lambda key, name: ["ZADD", key, 1, name],
    "scored": lambda key, name: ["ZINCRBY", key, 1, name],
    "counted": lambda key, name: ["HINCRBY", key, name, 1],
    "list": lambda key, name: ["RPUSH", key, name],
    "stream": lambda key, name: ["XADD", key, "*", name, "v"],
}
"""For each kind of collection, the command that adds an element."""
LENGTHS = {
    "hash": "HLEN",
    "set": "SCARD",
    "sorted": "ZCARD",
    "scored": "ZCARD",
    "counted": "HLEN",
    "list": "LLEN",
    "stream": "XLEN",
}


async def fill(caller: Caller, count: int) -> None:
    """Make one collection of each kind, whose key is the kind."""
    await done(caller, [add(kind, f"e{i}") for kind, add in ADDS.items() for i in range(count)])


async def lengths(caller: Caller) -> dict[str, Any]:
    return {kind: await caller(length, kind) for kind, length in LENGTHS.items()}


def stored_elements(nodes: Nodes, name: str) -> int:
    node = nodes.node(name)
    return node.engine.count(node.buckets.get(BUCKET).space | ELEMENTS)


async def can_stop(nodes: Nodes, name: str) -> bool:
    for other, instance in nodes.running.items():
        if not hasattr(instance, "overview"):
            instance.overview = overview_of(nodes, other).document
    try:
        await nodes.node(name).administration.can_stop(name, await nodes.running[name].overview())
    except Unavailable:
        return False
    return True


async def wait_for_can_stop(nodes: Nodes, name: str) -> None:
    for _ in range(100):
        if await can_stop(nodes, name):
            return
        await nodes.pass_s(0.5)
    raise AssertionError(f"{name} may never stop")


# Keys whose TTL is renewed.

RENEWALS: list[Words] = [
    *(["EXPIRE", key, 4] for key in (*ADDS, "counter", "based", "string")),
    ["HEXPIRE", "fields", 4, "FIELDS", 2, "text", "number"],
]


async def make_sessions(caller: Caller) -> None:
    await fill(caller, 5)
    await done(caller, [["INCRBY", "counter", 7], ["SET", "based", 5], ["INCR", "based"]])
    await done(caller, [["SET", "string", "v"], ["HSET", "fields", "text", "v"]])
    await done(caller, [["HINCRBY", "fields", "number", 3], *RENEWALS])


async def check_sessions(caller: Caller) -> None:
    assert await lengths(caller) == dict.fromkeys(ADDS, 5)
    assert await caller("MGET", "counter", "based", "string") == ["7", "6", "v"]
    assert await caller("HMGET", "fields", "text", "number") == ["v", "3"]


async def keep_alive(nodes: Nodes, names: list[str]) -> None:
    """Renew the sessions every second, at the node that is currently first in ``names``."""
    while True:
        caller = nodes.caller(names[0])
        await caller.send(*RENEWALS)
        await asyncio.sleep(1)


async def rolling_restart(how: str) -> None:
    async with serving(3, "plain") as nodes:
        await make_sessions(nodes.caller("n1"))
        serving_now = ["n1"]
        renewing = asyncio.create_task(keep_alive(nodes, serving_now))
        for name, other in zip(nodes.names, ("n2", "n3", "n1"), strict=True):
            serving_now[0] = other
            await wait_for_can_stop(nodes, name)
            if how == "cut":
                await nodes.isolate(name)
            elif how == "kill":
                nodes.crash(name)
            else:
                await nodes.terminate(name)
            await nodes.pass_s(6)
            await (nodes.heal() if how == "cut" else nodes.restart(name))
        await wait_for_can_stop(nodes, "n1")
        try:
            for name in nodes.names:
                assert stored_elements(nodes, name) >= 5 * len(ADDS)
                await check_sessions(nodes.caller(name))
        finally:
            renewing.cancel()


@pytest.mark.parametrize("how", ["stop", "kill", "cut"])
def test_renewed_keys_lose_nothing_while_each_node_is_down_in_turn(how: str) -> None:
    run(rolling_restart(how))


def test_a_replica_with_an_outdated_expiry_coordinates_writes() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            counters = [f"c{i}" for i in range(12)]
            caller = nodes.caller("n1")
            await fill(caller, 5)
            await done(caller, [["INCRBY", key, 7] for key in counters])
            await done(caller, [["PEXPIRE", key, 700] for key in (*ADDS, *counters)])
            await nodes.pass_s(0.1)
            roll_back = nodes.snapshot("n1")
            await done(caller, [["EXPIRE", key, 100] for key in (*ADDS, *counters)])
            await nodes.pass_s(0.8)
            roll_back()
            for kind in ADDS:
                nodes.node("n1").collections.cache.forget_empty(nodes.digest(kind.encode()))
            assert await done(caller, [["INCR", key] for key in counters]) == [8] * len(counters)
            await done(caller, [add(kind, "new") for kind, add in ADDS.items()])
            await nodes.pass_s(4)
            for name in nodes.names:
                assert await nodes.caller(name)("MGET", *counters) == ["8"] * len(counters)
                assert await lengths(nodes.caller(name)) == dict.fromkeys(ADDS, 6)

    run(scenario())


def test_expired_elements_are_removed_once_a_majority_has_confirmed_the_expiry() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await fill(nodes.caller("n1"), 5)
            await done(nodes.caller("n1"), [["EXPIRE", kind, 4] for kind in ADDS])
            await nodes.isolate("n3")
            await nodes.pass_s(70)
            assert [stored_elements(nodes, name) > 0 for name in nodes.names] == [False, False, True]
            assert not nodes.node("n3").collector.has_cleared(nodes.running["n3"].clock.wall_ms())
            await nodes.heal()
            await nodes.pass_s(10)
            assert stored_elements(nodes, "n3") == 0

    run(scenario())


def test_a_replica_that_removed_a_live_collection_refetches_it_before_a_peer_may_stop() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(r=1, w=1))
            await fill(nodes.caller("n1"), 5)
            await done(nodes.caller("n1"), [["EXPIRE", kind, 6] for kind in ADDS])
            await nodes.pass_s(1)
            await nodes.isolate("n1")
            assert await done(nodes.caller("n1"), [["EXPIRE", kind, 600] for kind in ADDS]) == [1] * len(ADDS)
            await nodes.pass_s(10)
            assert stored_elements(nodes, "n2") == stored_elements(nodes, "n3") == 0
            await nodes.heal()
            await nodes.wait_until(lambda: not nodes.node("n2").anti_entropy.is_complete, "n2 is behind")
            await wait_for_can_stop(nodes, "n1")
            await nodes.terminate("n1")
            assert await lengths(nodes.caller("n2")) == dict.fromkeys(ADDS, 5)

    run(scenario())


def test_a_replica_with_an_outdated_expiry_keeps_its_elements_in_anti_entropy() -> None:
    """An exchange must not leave out elements that may only seem to have expired."""

    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            caller, node = nodes.caller("n1"), nodes.node("n1")
            await done(caller, [["HSET", "k", "f", "v"], ["PEXPIRE", "k", 4000]])
            await nodes.isolate("n1")
            await nodes.pass_s(6)
            space = node.buckets.get(BUCKET).space | ELEMENTS
            (field,) = node.engine.scan(b"", b"\xff" * 16, 9, 1 << 20, space)
            assert node.collector.without_purgeable(field.name, field.value) == field.value

    run(scenario())


# Timestamps that are later than the expiry.


async def fast_clock(is_expiry_first: bool, bucket: str = "plain") -> None:
    async with serving(3, bucket) as nodes:
        nodes.running["n1"].clock.offset_ms = 200
        fast, caller = nodes.caller("n1"), nodes.caller("n2")
        for i in range(3):
            # These writes carry the fast clock to all nodes.
            await done(fast, [["SET", f"fast{number}", i] for number in range(9)])
            keys = [f"{kind}{i}" for kind in (*ADDS, "counter", "based")]
            adds = [add(f"{kind}{i}", "old") for kind, add in ADDS.items()]
            writes = [*adds, ["INCR", f"counter{i}"], ["SET", f"based{i}", 0], ["HINCRBY", f"f{i}", "n", 1]]
            expiries = [
                *(["PEXPIRE", key, 100] for key in keys),
                ["HPEXPIRE", f"f{i}", 100, "FIELDS", 1, "n"],
            ]
            later = [add(f"{kind}{i}", "later") for kind, add in ADDS.items()] + [["INCR", f"based{i}"]]
            for words in [*writes, *(expiries + later if is_expiry_first else later + expiries)]:
                await done(caller, [words])
            await nodes.pass_s(0.35)
            for name in nodes.names:
                assert [key for key in [*keys, f"f{i}"] if await nodes.caller(name)("EXISTS", key)] == []
            await done(caller, [add(f"{kind}{i}", "new") for kind, add in ADDS.items()])
            found = [await caller(length, f"{kind}{i}") for kind, length in LENGTHS.items()]
            assert found == [1] * len(ADDS)
            assert await done(caller, [["INCR", f"counter{i}"], ["INCR", f"based{i}"]]) == [1, 1]


@pytest.mark.parametrize("bucket", ["plain", "exact"])
@pytest.mark.parametrize("is_expiry_first", [False, True])
def test_an_expiry_ends_elements_that_a_fast_clock_has_timestamped_later(
    bucket: str, *, is_expiry_first: bool
) -> None:
    run(fast_clock(is_expiry_first, bucket))


def test_a_bucket_ttl_ends_elements_that_a_fast_clock_has_timestamped_later() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(ttl_ms=100))
            await nodes.pass_s(3)
            nodes.running["n1"].clock.offset_ms = 400
            await nodes.caller("n1")("SET", "fast", 1)
            caller = nodes.caller("n2")
            await fill(caller, 3)
            await done(caller, [["INCR", f"c{i}"] for i in range(9)])
            await nodes.pass_s(0.6)
            assert await caller("EXISTS", *ADDS, *(f"c{i}" for i in range(9))) == 0
            await done(caller, [add(kind, "new") for kind, add in ADDS.items()])
            assert await lengths(caller) == dict.fromkeys(ADDS, 1)

    run(scenario())


def test_an_expiry_ends_an_element_of_a_fast_clock_under_a_raised_offset_limit() -> None:
    async def scenario() -> None:
        async with Cluster(3, limits={"clock_offset_max_ms": 5000}) as nodes:
            (key,) = nodes.keys_of(["n1"])
            first, second, _ = (Caller(nodes, name) for name in nodes.names)
            await first("HSET", key, "old", 1)
            await nodes.pass_s(1)
            slow_link(nodes, "n1", "n2", 0.03)
            nodes.running["n2"].clock.offset_ms = 4000
            assert await second("HSET", key, "fast", 1) == 1
            assert await first("PEXPIRE", key, 2000) == 1
            await nodes.pass_s(3)
            assert await first("HSET", key, "new", 1) == 1
            assert await first("HKEYS", key) == ["new"]

    run(scenario())


# Elements written concurrently with a delete.


@pytest.mark.parametrize("size", [3, 3000])
def test_a_delete_ends_an_acknowledged_element_of_a_fast_clock_that_its_coordinator_lacks(size: int) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            (key,) = nodes.keys_of(["n1"])
            await nodes.caller("n1")("HSET", key, *(word for i in range(size) for word in (i, i)))
            await nodes.pass_s(1)
            slow_link(nodes, "n1", "n2", 0.03)
            nodes.running["n2"].clock.offset_ms = 400
            assert await nodes.caller("n2")("HSET", key, "fast", 1) == 1
            assert await nodes.caller("n1")("DEL", key) == 1
            await nodes.pass_s(1)
            assert await nodes.caller("n3")("HGETALL", key) in ([], {})

    run(scenario())


async def add_during_delete(kind: str, end: str, look: str) -> None:
    async with serving(3, "plain") as nodes:
        keys = [key.decode() for key in nodes.keys_of(["n1"], 6)]
        callers = [nodes.caller(name) for name in nodes.names]
        await done(callers[2], [ADDS[kind](key, "first") for key in keys])
        await nodes.pass_s(0.1)
        slow_link(nodes, "n1", "n2", 0.1)
        slow_link(nodes, "n1", "n3", 0.05)
        await callers[0].send(*([end, key] if end == "DEL" else [end, key, 0] for key in keys))
        await nodes.wait_until(lambda: versions.is_dead(nodes.holds("n1", keys[0].encode())), "the delete")
        await nodes.pass_s(0.01)
        await callers[1].send(*(ADDS[kind](key, "beside") for key in keys))
        await callers[0].take(len(keys))
        await callers[1].take(len(keys))
        replies = await done(callers[2], [[look, key] for key in keys])
        gone = [key for key, reply in zip(keys, replies, strict=True) if look == "DEL" or not reply]
        await done(callers[2], [ADDS[kind](key, "next") for key in gone[::2]])
        await nodes.pass_s(5)
        await nodes.collect(0.25)
        for caller in callers:
            found = await done(caller, [[LENGTHS[kind], key] for key in gone])
            assert found == [1 - index % 2 for index in range(len(gone))]


@pytest.mark.parametrize(
    ("kind", "end", "look"),
    [*((kind, "DEL", "DEL") for kind in ADDS), ("hash", "DEL", "EXISTS"), ("set", "EXPIRE", "SCARD")],
)
def test_an_element_that_a_read_has_missed_after_a_delete_never_reappears(
    kind: str, end: str, look: str
) -> None:
    run(add_during_delete(kind, end, look))


@pytest.mark.parametrize("end", [["DEL"], ["PEXPIRE", 0], ["PEXPIRE", 1]])
def test_a_delete_ends_an_earlier_element_that_its_coordinator_lacks(end: list[Any]) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            keys = [f"k{i}" for i in range(12)]
            await done(nodes.caller("n2"), [["HSET", key, "first", "v"] for key in keys])
            await nodes.pass_s(0.1)
            nodes.running["n1"].clock.offset_ms = 300
            slow_link(nodes, "n1", "n2", 0.5)
            await done(nodes.caller("n1"), [["HSET", key, "fast", "v"] for key in keys])
            caller = nodes.caller("n3")
            assert await done(caller, [[end[0], key, *end[1:]] for key in keys]) == [1] * len(keys)
            await nodes.pass_s(0.7)
            await done(caller, [["HSET", key, "next", "v"] for key in keys])
            assert await done(caller, [["HKEYS", key] for key in keys]) == [["next"]] * len(keys)

    run(scenario())


def test_a_large_collection_is_revived_by_an_element_newer_than_its_delete() -> None:
    """The search at merge time gives up, so the job that removes hidden elements finds the element."""

    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            for instance in nodes.running.values():
                instance.node.store.on_ended = lambda digests: None
            await nodes.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(r=1, w=1))
            await nodes.caller("n1")("SADD", "k", *range(2000))
            await nodes.pass_s(1)
            await nodes.isolate("n1")
            assert await nodes.caller("n2")("DEL", "k") == 1
            await nodes.pass_s(1)
            assert await nodes.caller("n1")("SADD", "k", "newer") == 1
            await nodes.rest()
            await nodes.pass_s(3)
            for name in nodes.names:
                assert await nodes.caller(name)("SMEMBERS", "k") == ["newer"]

    run(scenario())


def test_the_elements_of_a_losing_type_do_not_reappear_when_that_type_is_reused() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(r=1, w=1))
            await nodes.pass_s(3)
            await nodes.isolate("n1")
            caller = nodes.caller("n2")
            assert await nodes.caller("n1")("SADD", "k", "lost") == 1
            await nodes.pass_s(1)
            assert await caller("HSET", "k", "f", "v") == 1
            await nodes.rest()
            assert await done(caller, [["HDEL", "k", "f"], ["EXISTS", "k"]]) == [1, 0]
            assert await done(caller, [["SADD", "k", "new"], ["SMEMBERS", "k"]]) == [1, ["new"]]

    run(scenario())


def test_a_delete_across_a_network_partition_leaves_no_element_hidden() -> None:
    """The newer element shows once the hints are delivered, so the next DEL removes it."""

    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(r=1, w=1))
            caller = nodes.caller("n2")
            await fill(caller, 3)
            await nodes.pass_s(3)
            await nodes.isolate("n1")
            assert await caller("DEL", *ADDS) == len(ADDS)
            await nodes.pass_s(1)
            await done(nodes.caller("n1"), [add(kind, "newer") for kind, add in ADDS.items()])
            await nodes.rest()
            assert await lengths(caller) == dict.fromkeys(ADDS, 1)
            assert await caller("DEL", *ADDS) == len(ADDS)
            await nodes.collect(0.25)
            assert await caller("EXISTS", *ADDS) == await caller("DBSIZE") == 0

    run(scenario())


def test_an_element_that_is_newer_than_a_delete_gets_the_ttl_of_its_bucket() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.node("n1").bucket_changes.set_properties(
                BUCKET, BucketProperties(r=1, w=1, ttl_ms=20_000)
            )
            await nodes.pass_s(3)
            caller = nodes.caller("n2")
            assert await caller("SADD", "k", "old") == 1
            await nodes.isolate("n1")
            assert await caller("DEL", "k") == 1
            await nodes.pass_s(1)
            assert await nodes.caller("n1")("SADD", "k", "newer") == 1
            await nodes.rest()
            assert await caller("SMEMBERS", "k") == ["newer"]
            await nodes.pass_s(24)
            assert await caller("EXISTS", "k") == 0
            assert [stored_elements(nodes, name) for name in nodes.names] == [0, 0, 0]

    run(scenario())


# Long trims.


@pytest.mark.parametrize(
    "trim", [["ZREMRANGEBYSCORE", "-inf", 5000], ["ZREMRANGEBYRANK", 0, 1999], ["ZREMRANGEBYLEX", "-", "(t"]]
)
@pytest.mark.parametrize("is_healed", [False, True])
def test_a_long_trim_keeps_what_the_other_side_of_a_network_partition_has_added(
    trim: list[Any], *, is_healed: bool
) -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            await nodes.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(r=1, w=1))
            await nodes.pass_s(3)
            await nodes.isolate("n1")
            scores = 0 if trim[0] == "ZREMRANGEBYLEX" else 1
            assert await nodes.caller("n1")("ZADD", "jobs", scores * 86_400, "tomorrow") == 1
            await nodes.pass_s(1)
            due = [word for i in range(2000) for word in (scores * i, f"due{i}")]
            assert await nodes.caller("n2")("ZADD", "jobs", *due) == 2000
            await nodes.pass_s(10)
            if is_healed:
                await nodes.heal()
            removed = await nodes.caller("n2")(trim[0], "jobs", *trim[1:])
            assert removed == 2000 or is_healed
            await nodes.rest()
            for name in nodes.names:
                assert await nodes.caller(name)("ZSCORE", "jobs", "tomorrow") is not None

    run(scenario())


# Planted bugs.


def test_a_removal_without_confirmation_is_detected() -> None:
    with endings.an_outdated_expiry_removes_elements(), pytest.raises(AssertionError):
        run(rolling_restart("stop"))


def test_an_expiry_that_ends_only_older_timestamps_is_detected() -> None:
    with endings.an_expiry_ends_only_older_timestamps(), pytest.raises(AssertionError):
        run(fast_clock(is_expiry_first=False))


def test_a_hidden_element_that_waits_for_its_key_is_detected() -> None:
    with endings.a_hidden_element_waits_for_its_key(), pytest.raises(AssertionError):
        run(add_during_delete("hash", "DEL", "DEL"))
