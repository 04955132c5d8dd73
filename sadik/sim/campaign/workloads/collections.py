"""Collections and counters behind one interface, so that a workload can draw its type."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from sadik.sim.campaign.calls import Call, Words

VALUES_MAX: Final = 50
"""A key takes the values ``v0`` up to this number."""


class Kind(NamedTuple):
    """The commands of one type. Each takes the key, and a value if it needs one.

    Attributes:
        remove: None if a value cannot be removed by its name.
        parse: Finds the values in the reply of ``read``.
        renew: Takes a time to live in place of a value.
    """

    add: Callable[[str, str], Words]
    remove: Callable[[str, str], Words] | None
    read: Callable[[str], Words]
    parse: Callable[[Any], list[str]] = list
    renew: Callable[[str, int], Words] = lambda key, ttl_ms: ("PEXPIRE", key, ttl_ms)

    def values(self, read: Call) -> list[str]:
        """The values that a read shows; none if it has failed."""
        return self.parse(read.reply) if read.done else []


HASH: Final = Kind(
    lambda key, value: ("HSET", key, value, "x"),
    lambda key, value: ("HDEL", key, value),
    lambda key: ("HGETALL", key),
)
SET: Final = Kind(
    lambda key, value: ("SADD", key, value),
    lambda key, value: ("SREM", key, value),
    lambda key: ("SMEMBERS", key),
)
SORTED_SET: Final = Kind(
    lambda key, value: ("ZADD", key, len(value), value),
    lambda key, value: ("ZREM", key, value),
    lambda key: ("ZRANGE", key, 0, -1),
)
LIST: Final = Kind(
    lambda key, value: ("RPUSH", key, value),
    lambda key, value: ("LREM", key, 0, value),
    lambda key: ("LRANGE", key, 0, -1),
)
STREAM: Final = Kind(
    lambda key, value: ("XADD", key, "*", "value", value),
    None,
    lambda key: ("XRANGE", key, "-", "+"),
    lambda entries: [fields[1] for _, fields in entries],
)
STRING: Final = Kind(
    lambda key, value: ("SET", key, value),
    None,
    lambda key: ("GET", key),
    lambda value: [] if value is None else [value],
)
"""It holds one value, which ``add`` replaces."""


def _bits(total: str | None) -> list[str]:
    return [f"v{bit}" for bit in range(VALUES_MAX + 1) if int(total or 0) >> bit & 1]


COUNTER: Final = Kind(
    lambda key, value: ("INCRBY", key, 1 << int(value[1:])), None, lambda key: ("GET", key), _bits
)
"""A counter whose increments are distinct powers of two, so its value tells which it includes."""
FIELD: Final = Kind(
    lambda key, value: ("HINCRBY", key, "field", 1 << int(value[1:])),
    None,
    lambda key: ("HGET", key, "field"),
    _bits,
    lambda key, ttl_ms: ("HPEXPIRE", key, ttl_ms, "FIELDS", 1, "field"),
)
"""Such a counter in a field that has a time to live of its own."""
KINDS: Final = (*[HASH] * 5, SET, SORTED_SET, LIST, STREAM, COUNTER, FIELD)
"""The types to draw from. Applications use hashes most."""


def string_values(read: Call) -> list[str]:
    """The value that GET shows, as a list."""
    return STRING.values(read)
