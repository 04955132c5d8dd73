"""Shared code of commands on whole collections: paging and sampling a collection that is in memory."""

from __future__ import annotations

import asyncio

import pytest

from sadik.commands.core.command import Partial
from sadik.commands.handlers.datatypes import sets, sorted_set_ranges, sorted_set_unions, whole_collections
from sadik.commands.handlers.datatypes.whole_collections import Computation
from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.api.typed_replies import replies, words
from tests.node.cluster import Cluster, run

FILL = [b"SADD", b"s", *(b"m%02d" % number for number in range(50))]


def replies_to(*lines: str) -> list[object]:
    """Return the replies to some commands, after creating a set of fifty members."""
    return [decode(reply) for reply in replies([FILL, *map(words, lines)])[1:]]


def test_pages_have_every_member_once() -> None:
    cursor, seen = b"0", []
    while True:
        ((cursor, found),) = replies_to(f"sscan s {cursor.decode()} count 7")
        seen += found
        if cursor == b"0":
            break
    assert sorted(seen) == FILL[2:]
    ((_, found),) = replies_to("sscan s 0 count 1000 match m0?")
    assert sorted(found) == [b"m%02d" % number for number in range(10)]


def test_count_says_whether_members_may_repeat() -> None:
    few, all_, many, none = replies_to(
        "srandmember s 5", "srandmember s 99", "srandmember s -99", "srandmember none 5"
    )
    assert (len(few), len(set(few))) == (5, 5)
    assert sorted(all_) == FILL[2:]
    assert (len(many), set(many) <= set(FILL[2:])) == (99, True)
    assert none == []


@pytest.mark.parametrize("count", [-(1 << 63), -(whole_collections.REPEATS_MAX + 1), "x"])
def test_count_that_would_fill_the_memory_is_refused(count: object) -> None:
    (reply,) = replies([FILL, words(f"srandmember s {count}")])[1:]
    assert reply.startswith((b"-ERR", b"-LIMIT"))


def test_collection_is_replaced_completely_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """The old members are gone, and no part erases an earlier one."""
    parts, partial = [], whole_collections.Partial
    monkeypatch.setattr(whole_collections, "Partial", lambda *given: parts.append(1) or partial(*given))
    monkeypatch.setattr(whole_collections, "PART_ELEMENTS", 7)
    monkeypatch.setattr(whole_collections, "WHOLE_ELEMENTS", 7)
    found = replies_to(
        "sadd other x y", "sunionstore other s", "scard other", "sismember other x", "spop other 60"
    )
    assert len(parts) >= 50 // 7
    assert found[1:4] == [50, 50, 0]
    assert sorted(found[4]) == FILL[2:]


@pytest.mark.parametrize(
    "line",
    [
        "copy s new",
        "copy z new",
        "rename h new",
        "spop s 60",
        "zpopmin z 60",
        "sunionstore new s",
        "zunionstore new 1 z",
        "zrangestore new z 0 -1",
        "zremrangebyscore z 0 99",
        "zremrangebyrank z 5 -5",
        "zremrangebylex z [m00 +",
        "srandmember s -60",
        "hrandfield h 50 withvalues",
        "zrandmember z 50 withscores",
        "sunion s none",
        "sinter s s",
        "sdiff s none",
        "zunion 1 z withscores",
        "zinter 1 s",
        "zdiff 1 z",
    ],
)
def test_commands_on_many_elements_yield_to_other_clients(monkeypatch: pytest.MonkeyPatch, line: str) -> None:
    """This holds even on a single node, which never waits for a peer."""
    monkeypatch.setattr(whole_collections, "WHOLE_ELEMENTS", 5)
    for module in (whole_collections, sets, sorted_set_ranges):
        monkeypatch.setattr(module, "PART_ELEMENTS", 5)
    for module in (whole_collections, sets, sorted_set_unions):
        monkeypatch.setattr(module, "STEP", 5)

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            busy, other = cluster.connect("n1"), cluster.connect("n1")
            await busy.call(*FILL)
            pairs = [word for name in FILL[2:] for word in (b"1", name)]
            # An older member outside of the ranges prevents removing a whole range with one timestamp.
            await busy.call(b"ZADD", b"z", b"-1", b"a")
            await busy.call(b"ZADD", b"z", *pairs)
            await busy.call(b"HSET", b"h", *pairs[1:], b"1")
            before = len(busy.replies()), len(other.replies())
            busy.send(command(*words(line)))
            await asyncio.sleep(0)
            other.send(command(b"PING"))
            while len(other.replies()) == before[1]:  # noqa: ASYNC110  It has no event.
                await asyncio.sleep(0)
            assert len(busy.replies()) == before[0]
            assert not (await busy.wait(before[0] + 1))[-1].startswith(b"-")

    run(scenario())


def test_range_removal_in_parts_removes_exactly_the_range(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(whole_collections, "PART_ELEMENTS", 5)
    monkeypatch.setattr(sorted_set_ranges, "PART_ELEMENTS", 5)
    fill = [b"ZADD", b"z", *(word for number in range(50) for word in (b"%d" % number, b"m%02d" % number))]
    lines = [
        "zremrangebyrank z -20 -4",
        "zrange z 0 -1",
        "zremrangebyscore z 3 25",
        "zrange z 0 -1",
        "exists z",
    ]
    found = [decode(reply) for reply in replies([fill, *map(words, lines)])[1:]]
    names = [b"m%02d" % number for number in range(50)]
    assert found[:2] == [17, names[:30] + names[47:]]
    assert found[2:] == [23, names[:3] + names[26:30] + names[47:], 1]


def test_a_computation_that_has_failed_does_not_ask_for_further_parts() -> None:
    """A part may be retried after its error, and would then request further parts forever."""

    def steps():
        yield
        raise MemoryError

    computation = Computation(steps())
    assert isinstance(computation(None), Partial)
    with pytest.raises(MemoryError):
        computation(None)
    with pytest.raises(TypeError):
        computation(None)


def test_a_scan_without_count_returns_a_small_set_whole_and_in_order():
    assert replies_to("sscan s 0") == [[b"0", sorted(FILL[2:])]]
