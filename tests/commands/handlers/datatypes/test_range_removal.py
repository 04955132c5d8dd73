"""Large ranges go by one floor, which ends no element that should stay."""

from __future__ import annotations

import random

import pytest

from sadik.commands.handlers.datatypes import list_writes, range_removal, sorted_set_ranges
from sadik.commands.handlers.streams import entry_writes
from sadik.kernels import typed
from tests.commands.nodes import OK, Nodes, serving
from tests.node.cluster import run

pytestmark = pytest.mark.usefixtures("spread_owners")

VALUES = [str(number) for number in range(40)]
AGED_S = 6


@pytest.fixture(autouse=True)
def few_are_many(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (list_writes, entry_writes, range_removal):
        monkeypatch.setattr(module, "MANY", 4)
    for module in (list_writes, entry_writes, sorted_set_ranges):
        monkeypatch.setattr(module, "PART_ELEMENTS", 3)


def has_floor(nodes: Nodes, key: str) -> bool:
    stored = [nodes.holds(name, key.encode()) for name in nodes.lives]
    return any(typed.look(one, 0, 0).cleared_at for one in stored if one)


@pytest.mark.parametrize(("count", "bucket"), [(1, "plain"), (3, "plain"), (5, "plain"), (3, "exact")])
def test_trims_take_a_floor_whichever_elements_stay(count: int, bucket: str) -> None:
    ranges = {"oldest": (0, 2), "newest": (37, 39), "middle": (20, 22), "none": (1, 0)}

    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            call = nodes.caller("n1")
            for key in ranges:
                await call.pipeline([["RPUSH", key, *VALUES], ["EXPIRE", key, 1000]])
            await call.pipeline([["XADD", "x", number + 1, "f", "v"] for number in range(40)])
            await nodes.pass_s(AGED_S)
            for key, ends in ranges.items():
                assert await call("LTRIM", key, *ends) == OK
            assert await call("XTRIM", "x", "MAXLEN", 0) == 40
            assert [key for key in (*ranges, "x") if not has_floor(nodes, key)] == []
            for name in nodes.names:
                for key, (low, high) in ranges.items():
                    assert await nodes.caller(name)("LRANGE", key, 0, -1) == VALUES[low : high + 1]
            assert await call("TTL", "oldest") > 900
            assert await call.pipeline([["RPUSH", "none", "a"], ["TTL", "none"]]) == [1, -1]
            assert await call.pipeline([["XADD", "x", "40-*", "f", "v"], ["XLEN", "x"]]) == ["40-1", 1]

    run(scenario())


@pytest.mark.parametrize(("count", "bucket"), [(1, "plain"), (3, "plain"), (3, "exact")])
def test_what_is_left_is_what_a_model_has(count: int, bucket: str) -> None:
    draw = random.Random(count)

    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            call, items, scores, ids = nodes.caller("n1"), list[str](), dict[str, int](), list[str]()
            for turn in range(16):
                way = draw.choice(["alone", "pipeline", "multi", "eval"])
                new, is_left = (
                    [f"{turn + 1}-{value}" for value in VALUES[: draw.randrange(1, 30)]],
                    turn % 3 == 0,
                )
                items, ids = [*new[::-1], *items] if is_left else [*items, *new], ids + new
                scores |= {one: draw.randrange(100) for one in new}
                commands = [
                    ["LPUSH" if is_left else "RPUSH", "{a}l", *new],
                    ["ZADD", "{a}z", *(word for one in new for word in (scores[one], one))],
                    *(["XADD", "{a}x", one, "f", "v"] for one in new),
                ]
                if draw.randrange(2):
                    await call.pipeline(commands)
                    await nodes.pass_s(AGED_S)
                    commands = []
                low, high = sorted(draw.choices(range(len(items)), k=2))
                items, ids = items[low : high + 1], ids[max(0, len(ids) - low) :]
                scores = {one: score for one, score in scores.items() if not low <= score <= 80}
                end = draw.choice([high, high - len(new) - await call("LLEN", "{a}l")]) if commands else high
                commands += [
                    *(["LTRIM", "{a}l", low, end], ["ZREMRANGEBYSCORE", "{a}z", low, 80]),
                    ["XTRIM", "{a}x", "MAXLEN", low],
                ]
                reads = [["LRANGE", "{a}l", 0, -1], ["ZRANGE", "{a}z", 0, -1], ["XRANGE", "{a}x", "-", "+"]]
                ranked = sorted(scores, key=lambda one, scores=scores: (scores[one], one))
                expected = [items, ranked, [[one, ["f", "v"]] for one in ids]]
                assert (await call.run(way, commands + reads, ["{a}l"]))[-3:] == expected
                assert await call.pipeline(reads) == expected

    run(scenario())


def test_push_of_the_other_side_of_a_split_stays() -> None:
    async def scenario() -> None:
        async with serving(3, "plain") as nodes:
            call, other = nodes.caller("n1"), nodes.caller("n3")
            await call("RPUSH", "l", *VALUES)
            await nodes.cut_off("n3")
            await other("SADIK.QUORUM", "R", 1, "W", 1)
            assert await other("RPUSH", "l", "unseen") == 41
            await call("RPUSH", "l", *VALUES)
            await nodes.pass_s(AGED_S)
            assert await call("LTRIM", "l", 1, 0) == OK
            await nodes.rest()
            assert await call("LRANGE", "l", 0, -1) == ["unseen"]

    run(scenario())


@pytest.mark.parametrize("at", [2, 4], ids=["at one replica", "in a hint"])
def test_push_that_has_not_reached_the_coordinator_stays(at: int) -> None:
    async def scenario() -> None:
        async with serving(5, "plain") as nodes:
            order = nodes.preference(b"l")
            call, other = nodes.caller(order[0]), nodes.caller(order[at])
            await call("RPUSH", "l", "first")
            await nodes.cut_off(order[at])
            await other("SADIK.QUORUM", "R", 1, "W", 1)
            assert isinstance(await other("RPUSH", "l", "unseen"), int)
            await call("LPUSH", "l", *VALUES)
            await nodes.pass_s(AGED_S)
            if at == 2:
                listeners = [nodes.deafen(name) for name in order[:2]]
                await nodes.rest()
                for listen in listeners:
                    listen()
            else:
                await nodes.node(order[at]).handoff.stop()
                await nodes.heal()
            assert await call("LTRIM", "l", 40, -1) == OK
            assert has_floor(nodes, "l") == (at == 2)
            await nodes.kill(order[at])
            await nodes.rest()
            assert await call("LRANGE", "l", 0, -1) == ["first", "unseen"]

    run(scenario())
