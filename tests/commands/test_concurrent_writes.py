"""Concurrent writes at two nodes of an eventually consistent bucket. The result must match some serial
order."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from sadik.kernels import digest
from tests.commands.nodes import OK, Caller, Error, Nodes, serving, slow_link
from tests.network import pass_ms
from tests.node.cluster import BUCKET, run

NAMES = ("n1", "n2", "n3")
RACES = 30

SCRIPTS = {
    "SWAP": "if redis.call('GET', KEYS[1]) == 'old' then redis.call('SET', KEYS[1], 'stale') end",
    "UNLOCK": "if redis.call('GET', KEYS[1]) == 'old' then redis.call('DEL', KEYS[1]) end",
    "FILL": "if redis.call('EXISTS', KEYS[1]) == 0 then redis.call('SET', KEYS[1], 'stale') end",
    "SWAP_FIELD": "if redis.call('HGET', KEYS[1], 'f') == 'old' then "
    "redis.call('HSET', KEYS[1], 'f', 'stale') end",
    "SWAP_IN_ALL": "if redis.call('HVALS', KEYS[1])[1] == 'old' then "
    "redis.call('HSET', KEYS[1], 'f', 'stale') end",
    "DROP_FIELD": "if redis.call('HGET', KEYS[1], 'f') == 'old' then redis.call('HDEL', KEYS[1], 'f') end",
    "RESET_FIELD": "return {redis.call('HGET', KEYS[1], 'f'), redis.call('HSET', KEYS[1], 'f', 0)}",
    "COUNT": "return redis.call('INCR', KEYS[1])",
    "SET_ALL": "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end",
}


def run_scenario(scenario: Callable[[Nodes], Awaitable[None]]) -> None:
    async def main() -> None:
        async with serving(3, "plain") as nodes:
            rng = random.Random(1)
            nodes.delay = lambda: rng.uniform(0.001, 0.01)
            await scenario(nodes)

    run(main())


async def send(caller: Caller, text: str, key: str, after_s: float = 0) -> list[Any]:
    """Send the commands in ``text`` as one pipeline. ``$`` stands for the key, and a name in SCRIPTS for its
    script."""
    await pass_ms(1000 * after_s)
    commands = [
        [SCRIPTS.get(word, word) for word in line.replace("$", key).split()] for line in text.split(";")
    ]
    replies = await caller.pipeline([words for words in commands if words])
    assert not any(isinstance(reply, Error) for reply in replies), replies
    return replies


async def outcomes(nodes: Nodes, before: str, first_text: str, second_text: str, read: str) -> set[str]:
    """Race two clients at different nodes many times, and return all values that any node reads
    afterwards."""
    rng, found = random.Random(1), set()
    callers = [nodes.caller(name) for name in NAMES]
    for number in range(RACES):
        key, (first, second) = f"{{k{number}}}", rng.sample(callers, 2)
        await send(first, before, key)
        watch, _, rest = first_text.rpartition("|")
        await send(first, watch, key)
        await asyncio.gather(
            send(first, rest, key, rng.uniform(0, 0.005)),
            send(second, second_text, key, rng.uniform(0, 0.02)),
        )
        await nodes.pass_s(0.02)
        found |= {repr((await send(caller, read, key))[0]) for caller in callers}
    return found


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("before", "update", "allowed"),
    [
        ("", "SET $ stale NX", {"new"}),
        ("", "SETNX $ stale", {"new"}),
        ("", "SET $ stale NX GET", {"new"}),
        ("", "MSETNX $ stale $b stale", {"new"}),
        ("", "EVAL FILL 1 $", {"new"}),
        ("SET $ old; DEL $", "SET $ stale NX PX 5000", {"new"}),
        ("SET $ old", "SET $ stale IFEQ old", {"new"}),
        ("SET $ old", "EVAL SWAP 1 $", {"new"}),
        ("SET $ old", "EVAL UNLOCK 1 $", {"new"}),
        ("SET $ old PX 9000", "DELEX $ IFEQ old", {"new"}),
        ("SET $ old", "WATCH $ | MULTI; SET $ stale; EXEC", {"new"}),
        ("SET $ old", "WATCH $ | MULTI; DEL $; EXEC", {"new"}),
        ("SET $ old", "EXPIRE $ 100", {"new"}),
        ("SET $ old EX 100", "PERSIST $", {"new"}),
        ("SET $ old", "GETEX $ EX 100", {"new"}),
        ("SET $ old", "APPEND $ +", {"new", "new+"}),
        ("SET $ old", "APPEND $ +; APPEND $ +; APPEND $ +", {"new", "new+", "new++", "new+++"}),
        ("SET $ old", "SETRANGE $ 0 N", {"new", "New"}),
        ("SET $ old", "SETBIT $ 2 0", {"new", "New"}),
    ],
)
def test_an_update_never_overwrites_a_concurrent_set_that_it_missed(before, update, allowed):
    async def scenario(nodes: Nodes) -> None:
        assert await outcomes(nodes, before, update, "SET $ new", "GET $") <= set(map(repr, allowed))

    run_scenario(scenario)


@pytest.mark.parametrize("update", ["GETDEL $", "GETSET $ other"])
def test_a_concurrent_set_is_either_returned_or_remains_stored(update):
    async def scenario(nodes: Nodes) -> None:
        rng, callers = random.Random(1), [nodes.caller(name) for name in NAMES]
        for number in range(RACES):
            key, (first, second) = f"k{number}", rng.sample(callers, 2)
            await send(first, "SET $ old", key)
            (old,), _ = await asyncio.gather(
                send(first, update, key), send(second, "SET $ new", key, rng.uniform(0, 0.02))
            )
            assert [old, await first("GET", key)].count("new") == 1

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("before", "updates", "write", "delay_s"),
    [
        ("INCR $", "INCR $; GETSET $ 0", "SET", 0.2),
        ("INCR $", "INCR $; GETSET $ 0", "SET", 0.7),
        ("INCR $", "INCRBYFLOAT $ 1; GETDEL $", "SET", 0.7),
        ("INCR $", "MULTI; INCR $; GETSET $ 0; EXEC", "SET", 0.7),
        ("INCR $", "INCR $; APPEND $ 0; GETSET $ 0", "SET", 0.7),
        ("INCR $", "INCR $; GETDEL $; SETNX $ 0", "SET", 0.7),
        ("SET $ 5", "INCR $; GETDEL $", "SET", 0.2),
        ("", "INCR $; GETSET $ 0; INCR $; GETSET $ 0", "SET", 0.2),
        ("INCR $", "INCR $; EXPIRE $ 100; INCR $; GETSET $ 0", "SET", 0.2),
        ("INCR $; EXPIRE $ 100", "PERSIST $; GETDEL $", "SET", 0.2),
        ("HINCRBY $ f 1", "HINCRBY $ f 1; EVAL RESET_FIELD 1 $", "HSET", 0.7),
        ("HSET $ f 5", "HINCRBYFLOAT $ f 1; EVAL RESET_FIELD 1 $", "HSET", 0.2),
        ("HSET $ f 5", "HEXPIRE $ 100 FIELDS 1 f; EVAL RESET_FIELD 1 $", "HSET", 0.2),
        ("HINCRBY $ f 1", "HEXPIRE $ 100 FIELDS 1 f; EVAL RESET_FIELD 1 $", "HSET", 0.2),
        ("HSET $ f 5 g 1", "HGETDEL $ FIELDS 1 f; HSETNX $ f 0", "HSET", 0.7),
        ("HSET $ f old g 1", "EVAL DROP_FIELD 1 $; HSETNX $ f 0", "HSET", 0.7),
    ],
)
def test_a_chain_of_updates_never_overwrites_a_blind_write_it_missed(before, updates, write, delay_s):
    """Each update ranks just above the one before it, so every link of the chain must be backdated."""

    async def scenario(nodes: Nodes) -> None:
        key = nodes.keys_of(NAMES)[0].decode()
        local, remote, field = nodes.caller("n1"), nodes.caller("n3"), "f" if write == "HSET" else ""
        for name in ("n1", "n2"):
            slow_link(nodes, name, "n3", delay_s)
        await send(local, before, key)
        await nodes.pass_s(20)
        _, replies = await asyncio.gather(
            send(remote, f"{write} $ {field} 7000", key), send(local, updates, key, 0.8 * delay_s)
        )
        assert "700" not in repr(replies)
        assert await send(local, f"{'HGET' if field else 'GET'} $ {field}", key) == ["7000"]

    run_scenario(scenario)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("before", "update", "allowed"),
    [
        ("", "HSETNX $ f stale", {"100"}),
        ("HSET $ g 1", "HSETNX $ f stale", {"100"}),
        ("HSET $ g 1", "HSETEX $ FNX EX 100 FIELDS 1 f stale", {"100"}),
        ("HSET $ f old", "EVAL SWAP_FIELD 1 $", {"100"}),
        ("HSET $ f old", "EVAL SWAP_IN_ALL 1 $", {"100"}),
        ("HSET $ f old", "EVAL DROP_FIELD 1 $", {"100"}),
        ("HSET $ f old", "WATCH $ | MULTI; HSET $ f stale; EXEC", {"100"}),
        ("HSET $ f old", "HEXPIRE $ 100 FIELDS 1 f", {"100"}),
        ("HSET $ f 5", "HINCRBY $ f 1", {"100", "101"}),
    ],
)
def test_an_update_never_overwrites_a_concurrent_hset_that_it_missed(before, update, allowed):
    async def scenario(nodes: Nodes) -> None:
        assert await outcomes(nodes, before, update, "HSET $ f 100", "HGET $ f") <= set(map(repr, allowed))

    run_scenario(scenario)


FIELDS = "abcdefgh"


def each(form: str, value: str, names: str) -> str:
    return " ".join(form.replace("#", name).replace("=", value) for name in names)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("before", "command", "item", "read"),
    [
        ("", "HSET $ ...", "# =", "HMGET $ " + each("#", "", FIELDS)),
        ("HSET $ x 1", "HSET $ ...", "# =", "HMGET $ " + each("#", "", FIELDS)),
        ("HSET $ x 1", "HSET $ a 0 d 0; HSET $ ...", "# =", "HMGET $ " + each("#", "", FIELDS)),
        ("HSET $ x 1", "MULTI; ... EXEC", "HSET $ # =;", "HMGET $ " + each("#", "", FIELDS)),
        ("HSET $ x 1", "HSETEX $ EX 100 FIELDS 8 ...", "# =", "HMGET $ " + each("#", "", FIELDS)),
        ("ZADD $ 1 x", "ZADD $ ...", "= #", "ZMSCORE $ " + each("#", "", FIELDS)),
        ("ZADD $ 1 x", "ZADD $ CH ...", "= #", "ZMSCORE $ " + each("#", "", FIELDS)),
        ("", "MSET ...", "$# =", "MGET " + each("$#", "", FIELDS)),
        ("", "MULTI; ... EXEC", "SET $# =;", "MGET " + each("$#", "", FIELDS)),
        ("", "MULTI; SET $a 0; SET $d 0; SET $d 0; ... EXEC", "SET $# =;", "MGET " + each("$#", "", FIELDS)),
        ("", "EVAL SET_ALL 8 ... =", "$#", "MGET " + each("$#", "", FIELDS)),
    ],
)
def test_one_of_two_concurrent_multi_item_writes_wins_on_all_items(before, command, item, read):
    async def scenario(nodes: Nodes) -> None:
        # Each replica then coordinates, as during a network partition.
        reply = await nodes.caller("n1")("SADIK.BUCKET", "SET", '{"updates": "anywhere"}')
        assert not isinstance(reply, Error), reply
        await nodes.pass_s(3)
        first = command.replace("...", each(item, "1", FIELDS)).replace("=", "1")
        second = command.replace("...", each(item, "2", FIELDS[::-1])).replace("=", "2")
        assert await outcomes(nodes, before, first, second, read) == {repr(["1"] * 8), repr(["2"] * 8)}

    run_scenario(scenario)


@pytest.mark.parametrize("before", ["SADD $ old; PEXPIRE $ 200", "INCR $; PEXPIRE $ 200"])
@pytest.mark.parametrize("claim", ["SET $ mine NX", "SET $ mine NX GET"])
def test_an_update_supersedes_an_expired_value(before, claim):
    async def scenario(nodes: Nodes) -> None:
        caller = nodes.caller("n1")
        await send(caller, before, "k")
        await send(caller, "SADD $ newer" if "SADD" in before else "INCR $", "k")
        await nodes.pass_s(0.3)
        await send(caller, claim, "k")
        assert await send(caller, "GETDEL $; SADD $ new; SMEMBERS $", "k") == ["mine", 1, ["new"]]

    run_scenario(scenario)


@pytest.mark.parametrize("claim", ["SET $ mine NX", "SET $ mine NX GET"])
def test_an_update_supersedes_an_expired_value_that_arrives_late(claim):
    async def scenario(nodes: Nodes) -> None:
        caller = nodes.caller("n1")
        assert await caller("SET", "k", "theirs", "PX", 200) == OK
        await nodes.pass_s(0.05)
        late = nodes.holds("n1", b"k")
        await nodes.pass_s(4)
        assert await caller("DBSIZE") == 0
        await send(caller, claim, "k")
        for name in NAMES:
            nodes.node(name).store.merge_items(
                [(nodes.digest(b"k"), digest.address_name(BUCKET, b"k"), late)]
            )
        assert await caller("GET", "k") == "mine"

    run_scenario(scenario)


def test_a_value_with_a_short_ttl_eventually_leaves_no_record():
    async def scenario(nodes: Nodes) -> None:
        assert await nodes.caller("n1")("SET", "k", "v", "PX", 50) == OK
        await nodes.pass_s(15)
        assert [nodes.holds(name, b"k") for name in NAMES] == [b""] * 3

    run_scenario(scenario)


async def histories(nodes: Nodes, before: str, one: str, other: str, read: str) -> set[str]:
    """Race two clients many times. Each history is a string of their two replies and the stored result."""
    rng, found = random.Random(1), set()
    callers = [nodes.caller(name) for name in NAMES]
    await nodes.pass_s(1)
    # Some messages take longer than a round trip to the third replica.
    nodes.delay = lambda: rng.choice([0.001, 0.001, 0.05])
    for number in range(RACES):
        key, (first, second) = f"{{k{number}}}", rng.sample(callers, 2)
        await send(first, before, key)
        await nodes.pass_s(0.06)
        replies = await asyncio.gather(send(first, one, key, number % 3 / 1000), send(second, other, key))
        found.add(" ".join(str(reply[-1]) for reply in [*replies, await send(first, read, key)]))
    return found


@pytest.mark.parametrize(
    ("before", "increment", "early", "late"),
    [
        ("SET $ 5", "INCR $", 6, 101),
        ("", "INCR $", 1, 101),
        ("SET $ 5 EX 100", "DECRBY $ 2", 3, 98),
        ("INCR $; DEL $", "INCRBYFLOAT $ 0.5", 0.5, 100.5),
        ("SET $ 5", "EVAL COUNT 1 $", 6, 101),
        ("", "SET $ 0 NX; INCR $", 1, 101),
        ("HSET $ f 5", "HINCRBY $ f 1", 6, 101),
        ("", "HINCRBY $ f 1", 1, 101),
        ("HSET $ g 5", "HINCRBYFLOAT $ f 0.5", 0.5, 100.5),
    ],
)
def test_an_increment_is_wholly_before_or_after_a_blind_write(before, increment, early, late):
    async def scenario(nodes: Nodes) -> None:
        write, read = ("HMSET $ f 100", "HGET $ f") if increment[0] == "H" else ("SET $ 100", "GET $")
        found = await histories(nodes, before, increment, write, read)
        assert found <= {f"{early} {OK} 100", f"{late} {OK} {late}"}

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("before", "allowed"),
    [
        ("HSET $ g 1", {"1 0 b", "0 1 a", "1 1 a", "1 1 b"}),
        ("HSET $ g 1 f 1; HDEL $ f", {"1 0 b", "0 1 a", "1 1 a", "1 1 b"}),
        ("HSET $ f 1", {"0 0 a", "0 0 b"}),
    ],
)
def test_at_least_one_of_two_hsets_counts_a_new_field(before, allowed):
    """Both may count it, because HSET runs at any replica. If only one does, the other's value remains."""

    async def scenario(nodes: Nodes) -> None:
        assert await histories(nodes, before, "HSET $ f a", "HSET $ f b", "HGET $ f") <= allowed

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("before", "first", "second", "read", "wrong"),
    [
        ("SADD $ x", "SADD $ m", "SADD $ m", "SCARD $", "0 0 2"),
        ("SET $ 5", "INCR $", "EXPIRE $ 100", "GET $", "6 1 5"),
        ("SET $ 5; DEL $", "INCR $", "SETNX $ 0", "GET $", "1 1 0"),
    ],
)
def test_an_addition_counts_despite_an_update_at_another_coordinator(before, first, second, read, wrong):
    async def scenario(nodes: Nodes) -> None:
        await send(nodes.caller("n1"), 'SADIK.BUCKET SET {"updates":"anywhere"}', "")
        await nodes.pass_s(3)
        assert wrong not in await histories(nodes, before, first, second, read)

    run_scenario(scenario)


@pytest.mark.parametrize("increment", ["INCRBY", "INCRBYFLOAT"])
def test_an_increment_supersedes_an_expired_value_that_arrives_late(increment):
    async def scenario(nodes: Nodes) -> None:
        caller = nodes.caller("n1")
        assert await caller("SET", "k", 5, "EX", 13) == OK
        late = nodes.digest(b"k"), digest.address_name(BUCKET, b"k"), nodes.holds("n1", b"k")
        await nodes.pass_s(13)
        while any(nodes.holds(name, b"k") for name in NAMES):
            await nodes.pass_s(0.05)
        await caller(increment, "k", 1)
        for name in NAMES:
            nodes.node(name).store.merge_items([late])
        assert await caller("GET", "k") == "1"

    run_scenario(scenario)


def run_with_fallbacks(scenario: Callable[[Nodes, list[str], list[str]], Awaitable[None]]) -> None:
    """Run a scenario on five nodes. It gets the primaries and the fallbacks of the key ``k``."""

    async def main() -> None:
        async with serving(5, "plain") as nodes:
            preference = nodes.preference(b"k")
            await scenario(nodes, preference[:3], preference[3:])

    run(main())


@pytest.mark.parametrize(
    ("update", "write", "read"),
    [
        ("SET $ stale NX", "SET $ new", "GET $"),
        ("EVAL FILL 1 $", "SET $ new", "GET $"),
        ("APPEND $ +; APPEND $ +", "SET $ new", "GET $"),
        ("SETNX $ old; DELEX $ IFEQ old", "SET $ new", "GET $"),
        ("SETNX $ stale; EXPIRE $ 100", "SET $ new", "GET $"),
        ("HSETNX $ f stale", "HSET $ f new", "HGET $ f"),
    ],
)
def test_an_update_at_a_fallback_loses_to_a_blind_write_across_a_network_partition(update, write, read):
    async def scenario(nodes: Nodes, primaries: list[str], fallbacks: list[str]) -> None:
        primary, fallback = nodes.caller(primaries[0]), nodes.caller(fallbacks[0])
        await asyncio.gather(*(nodes.isolate(name, *primaries) for name in fallbacks))
        await nodes.pass_s(2)
        await asyncio.gather(send(primary, write, "k"), send(fallback, update, "k", 0.002))
        await nodes.rest()
        assert await send(primary, read, "k") == ["new"]

    run_with_fallbacks(scenario)


@pytest.mark.parametrize("lead_ms", [0, 400])
@pytest.mark.parametrize("pause_s", [0.45, 2])
def test_an_update_at_a_fallback_outranks_a_delete_from_before_the_primaries_failed(lead_ms, pause_s):
    """The fallback has never seen the tombstone, which may come from a clock that is ahead."""

    async def scenario(nodes: Nodes, primaries: list[str], fallbacks: list[str]) -> None:
        await nodes.stop(primaries[0])
        await nodes.restart(primaries[0], offset_ms=lead_ms)
        await nodes.pass_s(10)
        await send(nodes.caller(primaries[0]), "SET $ old; DEL $", "k")
        await nodes.kill(*primaries)
        await send(nodes.caller(fallbacks[0]), "SET $ new NX", "k", pause_s)
        await nodes.rest()
        assert await send(nodes.caller(primaries[0]), "GET $", "k") == ["new"]

    run_with_fallbacks(scenario)


def test_an_update_at_a_fallback_fails_if_a_primary_must_store_it():
    async def scenario(nodes: Nodes, primaries: list[str], fallbacks: list[str]) -> None:
        fallback = nodes.caller(fallbacks[0])
        assert not isinstance(await fallback("SADIK.BUCKET", "SET", '{"pw": 1}'), Error)
        await nodes.rest()
        await nodes.kill(*primaries)
        assert isinstance(await fallback("SET", "k", "stale", "NX"), Error)
        await nodes.rest()
        assert await fallback("GET", "k") is None

    run_with_fallbacks(scenario)
