"""Writes that meet at two nodes of a plain bucket. The result must be that of some order of the two."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from sadik.kernels import digest
from tests.commands.nodes import OK, Caller, Error, Nodes, serving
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
    "SET_ALL": "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end",
}


def play(story: Callable[[Nodes], Awaitable[None]]) -> None:
    async def whole() -> None:
        async with serving(3, "plain") as nodes:
            rng = random.Random(1)
            nodes.delay = lambda: rng.uniform(0.001, 0.01)
            await story(nodes)

    run(whole())


async def send(caller: Caller, text: str, key: str, after_s: float = 0) -> list[Any]:
    """Send the commands of a text as one pipeline. ``$`` is the key, and a script goes by its name."""
    await pass_ms(1000 * after_s)
    commands = [
        [SCRIPTS.get(word, word) for word in one.replace("$", key).split()] for one in text.split(";")
    ]
    replies = await caller.pipeline([words for words in commands if words])
    assert not any(isinstance(reply, Error) for reply in replies), replies
    return replies


async def outcomes(nodes: Nodes, before: str, one: str, other: str, read: str) -> set[str]:
    """All that the nodes show after many races of two clients at different nodes."""
    rng, found = random.Random(1), set()
    callers = [nodes.caller(name) for name in NAMES]
    for number in range(RACES):
        key, (first, second) = f"{{k{number}}}", rng.sample(callers, 2)
        await send(first, before, key)
        watch, _, rest = one.rpartition("|")
        await send(first, watch, key)
        await asyncio.gather(
            send(first, rest, key, rng.uniform(0, 0.005)), send(second, other, key, rng.uniform(0, 0.02))
        )
        await nodes.pass_s(0.02)
        found |= {repr((await send(caller, read, key))[0]) for caller in callers}
    return found


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("before", "update", "right"),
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
def test_an_update_never_hides_a_set_that_it_has_missed(before, update, right):
    async def story(nodes: Nodes) -> None:
        assert await outcomes(nodes, before, update, "SET $ new", "GET $") <= set(map(repr, right))

    play(story)


@pytest.mark.parametrize("update", ["GETDEL $", "GETSET $ other"])
def test_a_set_is_either_answered_or_kept(update):
    async def story(nodes: Nodes) -> None:
        rng, callers = random.Random(1), [nodes.caller(name) for name in NAMES]
        for number in range(RACES):
            key, (first, second) = f"k{number}", rng.sample(callers, 2)
            await send(first, "SET $ old", key)
            (old,), _ = await asyncio.gather(
                send(first, update, key), send(second, "SET $ new", key, rng.uniform(0, 0.02))
            )
            assert [old, await first("GET", key)].count("new") == 1

    play(story)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("before", "update", "right"),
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
def test_an_update_never_hides_an_hset_that_it_has_missed(before, update, right):
    async def story(nodes: Nodes) -> None:
        assert await outcomes(nodes, before, update, "HSET $ f 100", "HGET $ f") <= set(map(repr, right))

    play(story)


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
def test_of_two_commands_on_the_same_names_one_wins_as_a_whole(before, command, item, read):
    async def story(nodes: Nodes) -> None:
        # Each replica then coordinates, as in a split.
        reply = await nodes.caller("n1")("SADIK.BUCKET", "SET", '{"updates": "anywhere"}')
        assert not isinstance(reply, Error), reply
        await nodes.pass_s(3)
        one = command.replace("...", each(item, "1", FIELDS)).replace("=", "1")
        other = command.replace("...", each(item, "2", FIELDS[::-1])).replace("=", "2")
        assert await outcomes(nodes, before, one, other, read) == {repr(["1"] * 8), repr(["2"] * 8)}

    play(story)


@pytest.mark.parametrize("before", ["SADD $ old; PEXPIRE $ 200", "INCR $; PEXPIRE $ 200"])
@pytest.mark.parametrize("claim", ["SET $ mine NX", "SET $ mine NX GET"])
def test_an_update_stays_above_what_has_expired(before, claim):
    async def story(nodes: Nodes) -> None:
        caller = nodes.caller("n1")
        await send(caller, before, "k")
        await send(caller, "SADD $ newer" if "SADD" in before else "INCR $", "k")
        await nodes.pass_s(0.3)
        await send(caller, claim, "k")
        assert await send(caller, "GETDEL $; SADD $ new; SMEMBERS $", "k") == ["mine", 1, ["new"]]

    play(story)


@pytest.mark.parametrize("claim", ["SET $ mine NX", "SET $ mine NX GET"])
def test_an_update_stays_above_an_expired_value_that_arrives_late(claim):
    async def story(nodes: Nodes) -> None:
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

    play(story)


def test_a_value_with_a_short_life_leaves_nothing_in_the_end():
    async def story(nodes: Nodes) -> None:
        assert await nodes.caller("n1")("SET", "k", "v", "PX", 50) == OK
        await nodes.pass_s(15)
        assert [nodes.holds(name, b"k") for name in NAMES] == [b""] * 3

    play(story)
