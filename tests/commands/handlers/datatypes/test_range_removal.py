"""A large range is removed by one ``cleared_at`` timestamp, which must hide no element that should stay."""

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
def small_thresholds(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (list_writes, entry_writes, range_removal):
        monkeypatch.setattr(module, "MANY", 4)
    for module in (list_writes, entry_writes, sorted_set_ranges):
        monkeypatch.setattr(module, "PART_ELEMENTS", 3)


def has_cleared_at(nodes: Nodes, key: str) -> bool:
    stored = [nodes.holds(name, key.encode()) for name in nodes.running]
    return any(typed.look(version_set, 0, 0).cleared_at for version_set in stored if version_set)


@pytest.mark.parametrize(("count", "bucket"), [(1, "plain"), (3, "plain"), (5, "plain"), (3, "exact")])
def test_trims_use_cleared_at_whichever_elements_remain(count: int, bucket: str) -> None:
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
            assert [key for key in (*ranges, "x") if not has_cleared_at(nodes, key)] == []
            for name in nodes.names:
                for key, (low, high) in ranges.items():
                    assert await nodes.caller(name)("LRANGE", key, 0, -1) == VALUES[low : high + 1]
            assert await call("TTL", "oldest") > 900
            assert await call.pipeline([["RPUSH", "none", "a"], ["TTL", "none"]]) == [1, -1]
            assert await call.pipeline([["XADD", "x", "40-*", "f", "v"], ["XLEN", "x"]]) == ["40-1", 1]

    run(scenario())


@pytest.mark.parametrize(("count", "bucket"), [(1, "plain"), (3, "plain"), (3, "exact")])
def test_remaining_elements_match_a_model(count: int, bucket: str) -> None:
    rng = random.Random(count)

    async def scenario() -> None:
        async with serving(count, bucket) as nodes:
            call, items, scores, ids = nodes.caller("n1"), list[str](), dict[str, int](), list[str]()
            for turn in range(16):
                way = rng.choice(["alone", "pipeline", "multi", "eval"])
                new, is_left = (
                    [f"{turn + 1}-{value}" for value in VALUES[: rng.randrange(1, 30)]],
                    turn % 3 == 0,
                )
                items, ids = [*new[::-1], *items] if is_left else [*items, *new], ids + new
                scores |= {name: rng.randrange(100) for name in new}
                commands = [
                    ["LPUSH" if is_left else "RPUSH", "{a}l", *new],
                    ["ZADD", "{a}z", *(word for name in new for word in (scores[name], name))],
                    *(["XADD", "{a}x", name, "f", "v"] for name in new),
                ]
                if rng.randrange(2):
                    await call.pipeline(commands)
                    await nodes.pass_s(AGED_S)
                    commands = []
                low, high = sorted(rng.choices(range(len(items)), k=2))
                items, ids = items[low : high + 1], ids[max(0, len(ids) - low) :]
                scores = {member: score for member, score in scores.items() if not low <= score <= 80}
                end = rng.choice([high, high - len(new) - await call("LLEN", "{a}l")]) if commands else high
                commands += [
                    *(["LTRIM", "{a}l", low, end], ["ZREMRANGEBYSCORE", "{a}z", low, 80]),
                    ["XTRIM", "{a}x", "MAXLEN", low],
                ]
                reads = [["LRANGE", "{a}l", 0, -1], ["ZRANGE", "{a}z", 0, -1], ["XRANGE", "{a}x", "-", "+"]]
                ranked = sorted(scores, key=lambda member, scores=scores: (scores[member], member))
                expected = [items, ranked, [[entry_id, ["f", "v"]] for entry_id in ids]]
                assert (await call.run(way, commands + reads, ["{a}l"]))[-3:] == expected
                assert await call.pipeline(reads) == expected

    run(scenario())


def test_push_on_the_other_side_of_a_network_partition_survives_a_trim() -> None:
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


@pytest.mark.parametrize("rank", [2, 4], ids=["at one replica", "in a hint"])
def test_push_that_has_not_reached_the_coordinator_survives_a_trim(rank: int) -> None:
    async def scenario() -> None:
        async with serving(5, "plain") as nodes:
            order = nodes.preference(b"l")
            call, other = nodes.caller(order[0]), nodes.caller(order[rank])
            await call("RPUSH", "l", "first")
            await nodes.cut_off(order[rank])
            await other("SADIK.QUORUM", "R", 1, "W", 1)
            assert isinstance(await other("RPUSH", "l", "unseen"), int)
            await call("LPUSH", "l", *VALUES)
            await nodes.pass_s(AGED_S)
            if rank == 2:
                listeners = [nodes.deafen(name) for name in order[:2]]
                await nodes.rest()
                for listen in listeners:
                    listen()
            else:
                await nodes.node(order[rank]).handoff.stop()
                await nodes.heal()
            assert await call("LTRIM", "l", 40, -1) == OK
            assert has_cleared_at(nodes, "l") == (rank == 2)
            await nodes.kill(order[rank])
            await nodes.rest()
            assert await call("LRANGE", "l", 0, -1) == ["first", "unseen"]

    run(scenario())
