"""The requests of simulated clients to counters, sets, hashes and sorted sets, and their replies.

Each key has one type, by its number: ``t0`` is a counter, ``t1`` a set, ``t2`` a hash, ``t3`` a sorted set.
In a hash, fields that begin with ``n`` hold numbers (HINCRBY). The other fields hold bytes (HSET).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Literal

ChangeVerb = Literal["add", "remove", "reset", "look"]

_COUNTER, _SET, _HASH, _SORTED_SET = range(4)
KEYS: Final = 4
PREFIX: Final = b"t"
"""The first letter of the keys of counters and collections. No other key begins with it."""
_AMOUNT_PERIOD: Final = 101
"""Increments and scores repeat after this many requests. It is a prime."""


@dataclass(slots=True)
class TypedRequest:
    """One request to a counter or a collection. Its times and outcome are as in ``history.Operation``.

    Attributes:
        verb: ``add`` is INCRBY, HINCRBY, SADD, ZADD or HSET. ``remove`` removes an element. ``reset`` is DEL,
            or SET of a counter. ``look`` reads the whole key.
        element: The element to add or remove; empty for a counter.
        value: The amount, bytes or score to add.
        found: The count in the reply to ``remove`` or ``reset``; -1 if unknown.
        told: The reply to ``add``, which is the sum or the number of new elements; None if unknown.
        shown: The reply to ``look``, as pairs of element and value. A counter has an empty element, and a set
            has empty values.
    """

    client: int
    node: str
    start_ms: float
    key: bytes
    verb: ChangeVerb
    element: bytes = b""
    value: bytes = b""
    found: int = -1
    told: int | None = None
    shown: tuple[tuple[bytes, bytes], ...] = ()
    end_ms: float = -1
    outcome: Literal["done", "refused", "unknown"] = "unknown"
    reason: str = ""

    @property
    def type(self) -> int:
        return int(self.key[len(PREFIX) :]) % KEYS

    @property
    def adds_up(self) -> bool:
        """Whether the request is about a counter, or a numeric field of a hash."""
        return self.type == _COUNTER or self.element.startswith(b"n")

    @property
    def has_members(self) -> bool:
        """Whether the key is a set or a sorted set."""
        return self.type in (_SET, _SORTED_SET)

    @property
    def is_sorted(self) -> bool:
        return self.type == _SORTED_SET


def draw_change(
    client: int, node: str, now_ms: float, verb: ChangeVerb, target: int, number: int
) -> TypedRequest:
    """Make the request for a step of the plan.

    Args:
        target: The key and the element, combined in one number.
        number: Counts the changes of a run; it makes amounts and values different.
    """
    element, key = divmod(target, KEYS)
    if verb == "remove" and key == _COUNTER:
        # A counter has no elements.
        verb = "add"
    change = TypedRequest(client, node, now_ms, PREFIX + b"%d" % key, verb)
    if verb in ("add", "remove") and key != _COUNTER:
        change.element = (b"n%d" if key == _HASH and element % 2 else b"e%d") % element
    if verb == "add" and key != _SET:
        amount = number * 37 % _AMOUNT_PERIOD + 1
        change.value = b"%d" % (-amount if change.adds_up and number % 3 == 0 else amount)
        if key == _HASH and not change.adds_up:
            change.value = b"v%d" % number
    elif verb == "reset" and key == _COUNTER and number % 2:
        change.value = b"0"
    return change


def command_of(change: TypedRequest) -> list[bytes]:
    """The Redis command of a request."""
    key, element, value = change.key, change.element, change.value
    if change.verb == "reset":
        return [b"SET", key, value] if value else [b"DEL", key]
    match change.type, change.verb:
        case 0, "look":
            return [b"GET", key]
        case 0, _:
            return [b"INCRBY", key, value]
        case 1, "look":
            return [b"SMEMBERS", key]
        case 1, _:
            return [b"SADD" if change.verb == "add" else b"SREM", key, element]
        case 2, "look":
            return [b"HGETALL", key]
        case 2, "add":
            return [b"HINCRBY" if change.adds_up else b"HSET", key, element, value]
        case 2, _:
            return [b"HDEL", key, element]
        case _, "look":
            return [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]
        case _, "add":
            return [b"ZADD", key, value, element]
    return [b"ZREM", key, element]


def take_reply(change: TypedRequest, reply: Any) -> None:
    """Copy the content of a successful RESP3 reply into its request."""
    if change.verb == "add":
        change.told = reply
    elif change.verb != "look":
        change.found = reply if isinstance(reply, int) else -1
    elif change.type == _COUNTER:
        change.shown = () if reply is None else ((b"", reply),)
    elif change.type == _SET:
        change.shown = tuple((member, b"") for member in reply)
    elif change.type == _HASH:
        change.shown = tuple(reply.items())
    else:
        change.shown = tuple((member, b"%d" % score) for member, score in reply)
