"""An example of each data method of the Python client, with its result and the state that it leaves.

The fixtures and states are those of ``examples.py``. A method gets the client and the keys ``A`` and ``B``.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import aclosing
from typing import Any, Final, NamedTuple

from sadik.client import Client, ManyFailed, Reply
from sadik.errors import InvalidContext, SadikError, Unavailable
from sadik.sim.campaign.workloads.examples import Fixture
from sadik.sim.campaign.workloads.workload import LONG_TTL_MS

Method = Callable[[Client, str, str], Awaitable[Any]]
_QUEUE_WAIT_S: Final = 10


class PythonExample(NamedTuple):
    """A call of the client, and its expected effect.

    Attributes:
        after: The state of the fixture afterwards; None for a read.
        is_atomic: Whether a call with an unknown outcome leaves either all of its effect or none.
    """

    fixture: Fixture
    method: Method
    result: object
    after: str | None = None
    is_atomic: bool = True

    def __str__(self) -> str:
        name = self.method.__name__
        return ".".join(self.method.__code__.co_names) if name == "<lambda>" else name


async def _then(pending: Awaitable[Any], convert: Callable[[Any], object]) -> object:
    return convert(await pending)


async def _sorted(items: AsyncIterable[Any]) -> list[Any]:
    return sorted([item async for item in items])


def _is_long(ttl_ms: int | None) -> bool:
    return ttl_ms is not None and ttl_ms > LONG_TTL_MS // 2


def _values(replies: dict[str, Reply]) -> list[bytes | None]:
    return [reply.value for reply in replies.values()]


async def _put(client: Client, key: str, _: str) -> bool:
    """Replace a value, and return True if the vector clock has advanced."""
    session = client.session()
    before = await session.get(key)
    return Reply((), await session.put(key, "y") or b"").clock > before.clock


async def _delete(client: Client, key: str, _: str) -> None:
    await client.delete(key, context=(await client.get(key)).context)


async def _put_many(client: Client, *keys: str) -> int:
    session = client.session()
    await session.get_many(keys)
    return len(await session.put_many(dict(zip(keys, "yz", strict=True))))


async def _delete_many(client: Client, *keys: str) -> int:
    contexts = {key: reply.context for key, reply in (await client.get_many(keys)).items()}
    return len(await client.delete_many(keys, contexts=contexts))


async def _put_one_of_two(client: Client, key: str, other: str) -> object:
    """Write two keys, the first with a damaged context. Returns the failure's ``maybe_applied``."""
    try:
        return await client.put_many({key: "y", other: "z"}, contexts={key: b"damaged"})
    except ManyFailed as error:
        if other in error.failed or not isinstance(error.failed[key], InvalidContext):
            raise
        return error.maybe_applied


async def _update_twice(client: Client, key: str, _: str) -> list[Any]:
    """Race two updates, so that one has to run again."""
    updates = [client.session().update(key, lambda old: (old or b"") + b"y") for _ in range(2)]
    results = await asyncio.gather(*updates, return_exceptions=True)
    for error in [result for result in results if isinstance(result, BaseException)]:
        raise Unavailable(str(error), maybe_applied=True) if isinstance(error, SadikError) else error
    return sorted(results)


async def _first(jobs: Any) -> object:
    """Take the first job of a queue, or its first page with a job. An outage yields empty pages."""
    try:
        async with aclosing(jobs), asyncio.timeout(_QUEUE_WAIT_S):
            while not (item := await anext(jobs)):
                pass
            return item
    except TimeoutError:
        raise Unavailable("timed out waiting for a job", maybe_applied=True) from None


def _examples(fixture: Fixture, *rows: tuple[Any, ...]) -> list[PythonExample]:
    return [PythonExample(fixture, *row) for row in rows]


_STRING: Final = Fixture("SET A x", "GET A; GET B", "x|")
_EXPIRING: Final = Fixture("SADD A x; PEXPIRE A $ms", "PTTL A", "long", has_ttls=True)
_ROWS: Final = (
    _examples(
        _STRING,
        (lambda c, a, b: _then(c.get(a), lambda reply: reply.values), [b"x"]),
        (lambda c, a, b: _then(c.get_many([b, a]), _values), [None, b"x"]),
        (_put, True, "y|"),
        (_delete, None, "|"),
        (_put_many, 2, "y|z", False),
        (_put_one_of_two, False, "x|z", False),
        (_delete_many, 2, "|", False),
    ),
    _examples(
        Fixture("SADD A x; PERSIST A", "EXISTS A; PTTL A", "1|-1", has_ttls=True),
        (lambda c, a, b: c.set(a).exists(), True),
        (lambda c, a, b: c.set(a).ttl_ms(), None),
        (lambda c, a, b: c.set(a).delete(), True, "0|-2"),
        (lambda c, a, b: c.set(a).expire(LONG_TTL_MS), True, "1|long"),
    ),
    _examples(
        _EXPIRING,
        (lambda c, a, b: _then(c.set(a).ttl_ms(), _is_long), True),
        (lambda c, a, b: c.set(a).expire(1, keep=True), False),
        (lambda c, a, b: c.set(a).persist(), True, "-1"),
    ),
    _examples(
        Fixture("INCRBY A 5", "GET A", "5"),
        (lambda c, a, b: c.counter(a).value(), 5),
        (lambda c, a, b: c.counter(a).float_value(), 5.0),
        (lambda c, a, b: c.counter(a).add(2), 7, "7"),
        (lambda c, a, b: c.counter(a).add_float(0.5), 5.5, "5.5"),
        (lambda c, a, b: c.counter(a).set(1), None, "1"),
    ),
    _examples(
        Fixture("SADD A x y; SADD B y z", "SORT_RO A ALPHA", "x y"),
        (lambda c, a, b: c.set(a).contains("x"), True),
        (lambda c, a, b: c.set(a).contains_many(["x", "z"]), {"x": True, "z": False}),
        (lambda c, a, b: c.set(a).size(), 2),
        (lambda c, a, b: c.set(a).value(), {b"x", b"y"}),
        (lambda c, a, b: c.set(a).sample(3), {b"x", b"y"}),
        (lambda c, a, b: c.set(a).union(b), {b"x", b"y", b"z"}),
        (lambda c, a, b: c.set(a).intersection(b), {b"y"}),
        (lambda c, a, b: c.set(a).difference(b), {b"x"}),
        (lambda c, a, b: _sorted(c.set(a)), [b"x", b"y"]),
        (lambda c, a, b: _then(_sorted(c.set(a).pages()), lambda pages: sum(map(len, pages))), 2),
        (lambda c, a, b: c.set(a).add("y", "z"), 1, "x y z"),
        (lambda c, a, b: c.set(a).remove("x"), 1, "y"),
        (lambda c, a, b: c.set(a).pop(2), {b"x", b"y"}, ""),
    ),
    _examples(
        Fixture("HSET A f 1 g 2", "HMGET A f g h", "1 2"),
        (lambda c, a, b: c.map(a).get("f"), b"1"),
        (lambda c, a, b: c.map(a).get_many(["g", "h"]), {"g": b"2", "h": None}),
        (lambda c, a, b: c.map(a).contains("h"), False),
        (lambda c, a, b: c.map(a).size(), 2),
        (lambda c, a, b: c.map(a).value(), {b"f": b"1", b"g": b"2"}),
        (lambda c, a, b: _sorted(c.map(a)), [b"f", b"g"]),
        (lambda c, a, b: _sorted(c.map(a).items()), [(b"f", b"1"), (b"g", b"2")]),
        (lambda c, a, b: _then(_sorted(c.map(a).pages()), lambda pages: sum(map(len, pages))), 2),
        (lambda c, a, b: c.map(a).set("h", "3"), True, "1 2 3"),
        (lambda c, a, b: c.map(a).set_many({"h": "4", "f": "3"}), 1, "3 2 4"),
        (lambda c, a, b: c.map(a).set_new("f", "3"), False),
        (lambda c, a, b: c.map(a).add("f", 2), 3, "3 2"),
        (lambda c, a, b: c.map(a).add_float("f", 0.5), 1.5, "1.5 2"),
        (lambda c, a, b: c.map(a).remove("f"), 1, "2"),
    ),
    _examples(
        Fixture("ZADD A 1 x 2 y 3 z", "ZRANGE A 0 -1", "x y z"),
        (lambda c, a, b: c.sorted_set(a).score("y"), 2.0),
        (lambda c, a, b: c.sorted_set(a).score_many(["x", "w"]), {"x": 1.0, "w": None}),
        (lambda c, a, b: c.sorted_set(a).contains("x"), True),
        (lambda c, a, b: c.sorted_set(a).rank("x", reverse=True), 2),
        (lambda c, a, b: c.sorted_set(a).size(), 3),
        (lambda c, a, b: c.sorted_set(a).count(2), 2),
        (lambda c, a, b: c.sorted_set(a).value(), {b"x": 1.0, b"y": 2.0, b"z": 3.0}),
        (lambda c, a, b: c.sorted_set(a).range(0, 1, reverse=True), [(b"z", 3.0)]),
        (lambda c, a, b: c.sorted_set(a).range_by_score(1, 2, offset=1, reverse=True), [(b"x", 1.0)]),
        (lambda c, a, b: c.sorted_set(a).add({"x": 4, "z": 0}, only="higher"), 0, "y z x"),
        (lambda c, a, b: c.sorted_set(a).increment("x", 1.5), 2.5, "y x z"),
        (lambda c, a, b: c.sorted_set(a).remove("y"), 1, "x z"),
        (lambda c, a, b: c.sorted_set(a).pop_lowest(), [(b"x", 1.0)], "y z"),
        (lambda c, a, b: c.sorted_set(a).pop_highest(), [(b"z", 3.0)], "x y"),
        (lambda c, a, b: c.sorted_set(a).remove_range(0, 1), 1, "y z"),
        (lambda c, a, b: c.sorted_set(a).remove_by_score(2, 3), 2, "x"),
    ),
    _examples(
        Fixture("RPUSH A x y z", "LRANGE A 0 -1", "x y z"),
        (lambda c, a, b: c.list(a).size(), 3),
        (lambda c, a, b: c.list(a).contains("x"), True),
        (lambda c, a, b: c.list(a).range(1, -1), [b"y"]),
        (lambda c, a, b: c.list(a).push_left("w"), 4, "w x y z"),
        (lambda c, a, b: c.list(a).push_right("w"), 4, "x y z w"),
        (lambda c, a, b: c.list(a).pop_left(), [b"x"], "y z"),
        (lambda c, a, b: c.list(a).pop_right(), [b"z"], "x y"),
        (lambda c, a, b: c.list(a).remove("y"), 1, "x z"),
        (lambda c, a, b: c.list(a).trim(1, None), None, "y z"),
        (lambda c, a, b: c.queue(a).size(), 3),
        (lambda c, a, b: c.queue(a).put("w"), 4, "x y z w"),
        (lambda c, a, b: _first(aiter(c.queue(a))), b"x", "y z", False),
        (lambda c, a, b: _first(c.queue(a).pages()), [b"x"], "y z", False),
    ),
)
PYTHON_EXAMPLES: Final = tuple(example for rows in _ROWS for example in rows)
STRONGLY_CONSISTENT_EXAMPLES: Final = (
    PythonExample(_STRING, _update_twice, [b"xy", b"xyy"], "xyy|", is_atomic=False),
    PythonExample(_STRING, lambda c, a, b: _then(c.put(b, "y", only="new"), bool), True, "x|y"),
    PythonExample(_STRING, lambda c, a, b: _then(c.delete(a, only="known"), lambda _: None), None, "|"),
)
"""The examples that an eventually consistent bucket refuses."""
