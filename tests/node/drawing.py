"""Updates that draw consecutive numbers, and the check that each number is drawn exactly once."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from tests.commands.nodes import Caller, Error

Step = Callable[[Caller, bytes], Awaitable[list[Any]]]
"""Runs some updates of a key, and returns the numbers that they have drawn, or their errors."""

_COUNT_UP = "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], tostring(n)) return n"


def alone(name: str, *words: Any) -> Step:
    return lambda client, key: client.pipeline([[name, key, *words]])


async def in_a_pipeline(client: Caller, key: bytes) -> list[Any]:
    return await client.pipeline([["RPUSH", key, "x"]] * 3)


async def in_a_script(client: Caller, key: bytes) -> list[Any]:
    return [await client("EVAL", _COUNT_UP, 1, key)]


async def in_a_transaction(client: Caller, key: bytes) -> list[Any]:
    return await client.run("multi", [["INCR", key]] * 2)


async def waiting(client: Caller, key: bytes) -> list[Any]:
    reply = await client("BLPOP", key, 1)
    return [reply[1] if isinstance(reply, list) else reply]


STEPS: dict[str, Step] = {
    "incr": alone("INCR"),
    "hincrby": alone("HINCRBY", "field", 1),
    "append": alone("APPEND", "x"),
    "lpop": alone("LPOP"),
    "blpop": waiting,
    "pipeline": in_a_pipeline,
    "script": in_a_script,
    "multi": in_a_transaction,
}


def check_each_once(drawn: list[Any]) -> None:
    assert [reply for reply in drawn if isinstance(reply, Error)] == []
    assert sorted(map(int, drawn)) == list(range(1, len(drawn) + 1))
