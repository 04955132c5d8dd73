"""Counters, sets, maps and sorted sets, with both clients, against a whole node in a thread."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from functools import partial

import pytest

from sadik.client import Client, Limits, types
from sadik.errors import InvalidRequest, LimitReached, ProtocolError, Unavailable
from tests.api.resp_node import node_in_thread
from tests.client.fake_nodes import CUT, FakeNode, client


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    """Each test has keys of its own."""
    with node_in_thread() as address:
        yield address


def test_counter_adds_up(address):
    """Whole numbers and fractions, from many tasks at once."""

    async def scenario() -> None:
        async with Client([address]) as client:
            counter = client.counter("counter")
            assert (await counter.value(), await counter.exists()) == (0, False)
            assert await counter.add() == 1
            assert await counter.add(-3) == -2
            sums = await asyncio.gather(*(client.counter(b"counter").add(5) for _ in range(100)))
            assert sorted(sums) == list(range(3, 503, 5))
            assert await counter.value() == 498
            await counter.set(7)
            assert await counter.add_float(0.5) == 7.5
            assert await counter.float_value() == 7.5
            for refused in (
                counter.value,
                counter.add,
                partial(counter.add, 1.5),
                partial(counter.add_float, math.nan),
            ):
                with pytest.raises(InvalidRequest):
                    await refused()
            assert await counter.delete()
            assert await counter.float_value() == 0

    asyncio.run(scenario())


def test_counter_continues_from_a_string_value(address):
    """As in Redis, a value that is not a number is refused."""

    async def scenario() -> None:
        async with Client([address]) as client:
            await client.put_many({"plain": "41", "text": "many"})
            assert await client.counter("plain").add() == 42
            with pytest.raises(InvalidRequest, match="not an integer"):
                await client.counter("text").add()
            with pytest.raises(InvalidRequest, match="whole number"):
                await client.counter("text").value()
            with pytest.raises(InvalidRequest, match="not hold a number"):
                await client.counter("text").float_value()

    asyncio.run(scenario())


def test_set_of_members(address):
    """Adds, removals and membership queries, for one and for many members."""

    async def scenario() -> None:
        async with Client([address]) as client:
            fruit = client.set("fruit")
            assert (await fruit.value(), await fruit.size(), await fruit.pop()) == (set(), 0, set())
            assert await fruit.add("apple", "pear", b"\xff\x00") == 3
            assert await fruit.add("apple", "fig") == 1
            assert await fruit.add() == await fruit.remove() == 0
            assert await fruit.remove("fig", "none") == 1
            assert await fruit.value() == {b"apple", b"pear", b"\xff\x00"}
            assert await fruit.contains("apple")
            assert await fruit.contains_many(["apple", b"fig"]) == {"apple": True, b"fig": False}
            assert await fruit.contains_many([]) == {}
            assert await fruit.sample(9) == await fruit.value()
            assert len(await fruit.sample()) == 1
            assert len(await fruit.pop(2)) == 2
            assert await fruit.size() == 1
            with pytest.raises(InvalidRequest, match="not list"):
                await fruit.add(["apple"])  # type: ignore[arg-type]

    asyncio.run(scenario())


def test_union_intersection_and_difference_of_several_sets(address):

    async def scenario() -> None:
        async with Client([address]) as client:
            for key, members in (("abc", "abc"), ("bcd", "bcd"), ("ce", "ce")):
                await client.set(key).add(*members)
            first = client.set("abc")
            assert await first.union("bcd", "ce") == {b"a", b"b", b"c", b"d", b"e"}
            assert await first.intersection("bcd", "ce") == {b"c"}
            assert await first.difference("bcd", "none") == {b"a"}

    asyncio.run(scenario())


def test_collections_are_iterated_in_pages(address):
    """Every member and every field is returned at least once."""

    async def scenario() -> None:
        async with Client([address]) as client:
            names = {b"%d" % number for number in range(5000)}
            await client.set("large set").add(*names)
            await client.map("large map").set_many(dict.fromkeys(names, "v"))
            assert {member async for member in client.set("large set")} == names
            assert {field async for field in client.map("large map")} == names
            assert {item async for item in client.map("large map").items()} == {(n, b"v") for n in names}
            assert [member async for member in client.set("no set")] == []

    asyncio.run(scenario())


def test_map_of_fields(address):
    """Values and numeric fields, individually and in batches."""

    async def scenario() -> None:
        async with Client([address]) as client:
            ann = client.map("ann")
            assert (await ann.get("name"), await ann.value(), await ann.size()) == (None, {}, 0)
            assert await ann.set("name", "Ann")
            assert not await ann.set("name", "Anna")
            assert await ann.set_many({"age": "41", b"\xff": b"\x00", "name": "Ann"}) == 2
            assert not await ann.set_new("age", "9")
            assert await ann.set_new("town", "")
            assert await ann.get_many(["name", "none", b"\xff"]) == {
                "name": b"Ann",
                "none": None,
                b"\xff": b"\x00",
            }
            assert (await ann.add("age"), await ann.add("visits", 3)) == (42, 3)
            assert await ann.add_float("age", 0.5) == 42.5
            assert await ann.remove("town", "visits", "none") == 2
            assert await ann.contains("age")
            assert await ann.value() == {b"name": b"Ann", b"age": b"42.5", b"\xff": b"\x00"}
            assert (await ann.set_many({}), await ann.get_many([]), await ann.remove()) == (0, {}, 0)

    asyncio.run(scenario())


def test_sorted_set_has_an_order(address):
    """By score and then by member; slices are those of Python."""

    async def scenario() -> None:
        async with Client([address]) as client:
            board = client.sorted_set("board")
            assert (await board.value(), await board.rank("ann"), await board.score("ann")) == (
                {},
                None,
                None,
            )
            assert await board.add({"ann": 3, "bob": 1.5, "cid": 3, "dan": -math.inf}) == 4
            whole = [(b"dan", -math.inf), (b"bob", 1.5), (b"ann", 3.0), (b"cid", 3.0)]
            assert list((await board.value()).items()) == whole
            for start, stop in ((0, None), (1, 3), (0, 0), (0, -1), (-2, None), (3, 1), (2, 99)):
                assert await board.range(start, stop) == whole[start:stop], (start, stop)
                assert await board.range(start, stop, reverse=True) == whole[::-1][start:stop], (start, stop)
            assert (await board.rank("bob"), await board.rank("bob", reverse=True)) == (1, 2)
            assert await board.score_many(["bob", "none"]) == {"bob": 1.5, "none": None}
            assert await board.contains("cid")
            assert (await board.size(), await board.count(1.5, 3), await board.count()) == (4, 3, 4)
            assert await board.range_by_score(1.5) == whole[1:]
            assert await board.range_by_score(math.nextafter(1.5, 2), offset=1, count=1) == whole[3:]
            assert await board.range_by_score(0, 3, reverse=True, count=2) == whole[:1:-1]
            assert await board.increment("bob", 2) == 3.5
            assert await board.pop_lowest() == whole[:1]
            assert await board.pop_highest(2) == [(b"bob", 3.5), (b"cid", 3.0)]

    asyncio.run(scenario())


def test_sorted_set_changes_on_a_condition(address):
    """``only`` may be higher, lower, new or known. Range removals are covered too."""

    async def scenario() -> None:
        async with Client([address]) as client:
            board = client.sorted_set("conditions")
            await board.add({"a": 5, "b": 5})
            assert await board.add({"a": 4, "b": 6, "c": 1}, only="higher") == 1
            assert await board.add({"a": 9, "b": 2}, only="lower") == 0
            assert await board.add({"a": 0, "d": 7}, only="new") == 1
            assert await board.add({"c": 1.5, "e": 7}, only="known") == 0
            assert await board.value() == {b"c": 1.5, b"b": 2.0, b"a": 5.0, b"d": 7.0}
            assert await board.remove_by_score(0, 2) == 2
            assert await board.remove_range(-1, None) == 1
            assert await board.remove("a", "none") == 1
            assert not await board.exists()
            with pytest.raises(InvalidRequest, match="only must be one of"):
                await board.add({"a": 1}, only="NX")  # type: ignore[arg-type]

    asyncio.run(scenario())


def test_any_type_expires(address):
    """The TTL applies to the whole key, and only to one that exists."""

    async def scenario() -> None:
        async with Client([address]) as client:
            handles: list[types.Handle] = [
                client.counter("e1"),
                client.set("e2"),
                client.map("e3"),
                client.sorted_set("e4"),
            ]
            assert not await handles[0].expire(1000)
            await client.counter("e1").add()
            await client.set("e2").add("a")
            await client.map("e3").set("a", "b")
            await client.sorted_set("e4").add({"a": 1})
            for handle in handles:
                assert await handle.ttl_ms() is None
                assert await handle.expire(60_000)
                assert not await handle.expire(1, keep=True)
                assert 50_000 < (await handle.ttl_ms() or 0) <= 60_000
                assert await handle.persist()
                assert await handle.ttl_ms() is None
                with pytest.raises(InvalidRequest):
                    await handle.expire(0)
                assert await handle.delete()
                assert not await handle.delete()

    asyncio.run(scenario())


def test_another_type_is_refused(address):
    """Every kind of call is refused, and the stored value is unchanged."""

    async def scenario() -> None:
        async with Client([address]) as client:
            await client.set("typed").add("a")
            for refused in (
                client.counter("typed").add,
                client.counter("typed").value,
                client.map("typed").value,
                partial(client.map("typed").set, "a", "b"),
                client.sorted_set("typed").range,
            ):
                with pytest.raises(InvalidRequest, match="wrong kind of value"):
                    await refused()
            assert await client.set("typed").value() == {b"a"}

    asyncio.run(scenario())


def test_unanswered_update_is_unknown_and_not_retried():
    """An increment would count twice, whereas a read is safe to retry."""

    async def scenario() -> None:
        async with FakeNode(lambda command: CUT) as node, client(node) as session:
            with pytest.raises(Unavailable, match="may have been applied") as caught:
                await session.counter("hits").add()
            assert caught.value.maybe_applied
            assert node.commands == [[b"INCRBY", b"hits", b"1"]]
            with pytest.raises(Unavailable) as caught:
                await session.counter("hits", timeout_ms=100).value()
            assert not caught.value.maybe_applied
            assert len(node.commands) > 2

    asyncio.run(scenario())


def test_reply_of_the_wrong_type_is_a_protocol_error():
    """An oversized element or an invalid timeout is refused before anything is sent."""

    async def scenario() -> None:
        async with FakeNode() as node, client(node, limits=Limits(value_bytes_max=5)) as session:
            with pytest.raises(ProtocolError, match="may have been applied"):
                await session.counter("hits").add()
            with pytest.raises(ProtocolError, match="invalid reply to the command"):
                await session.set("s").value()
            sent = len(node.commands)
            with pytest.raises(LimitReached):
                await session.map("m").set("field", "longer")
            with pytest.raises(InvalidRequest, match="timeout_ms"):
                await session.map("m", timeout_ms=0).get("field")
            assert len(node.commands) == sent

    asyncio.run(scenario())
