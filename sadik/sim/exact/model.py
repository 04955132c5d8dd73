"""A single-server model of the workload's commands, for the linearizability checker.

It shares no code with the product.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

_READS: Final = (
    "GET",
    "MGET",
    "EXISTS",
    "HGET",
    "HGETALL",
    "HLEN",
    "SMEMBERS",
    "SISMEMBER",
    "LRANGE",
    "LLEN",
)
NO_KEY: Final = "ERR no such key"
_KNOWN_COMMANDS: Final = re.compile(
    re.sub(
        r"@(\w+)",
        r"\\{\\d+\\}[\1]",
        # "@ab" is a key that ends with one of these letters.
        r"(GET|GETDEL) @abnz|MGET( @ab)+|MSET( @ab \S+)+|SET @abz \S+( NX)?( PX \d+)?|(GETSET|APPEND) @ab \S+"
        r"|DELEX @ab IFEQ \S+|RENAME @ab @ab|INCR @n|INCRBY @n -?\d+"
        r"|(DEL|UNLINK|EXISTS)( @abnhslm)+|PEXPIRE @abnhslm \d+"
        r"|(HGET|HDEL) @h \S+|(HGETALL|HLEN) @h|HSET @h( (?!n )\S+ \S+)+|HINCRBY @h n -?\d+"
        r"|SMEMBERS @s|SISMEMBER @s \S+|(SADD|SREM) @s( \S+)+"
        r"|(LLEN|LPOP) @lm|LRANGE @lm 0 -1|[LR]PUSH @lm \S+|BLPOP @lm [\d.]+|LMOVE @lm @lm LEFT RIGHT",
    )
)


class LiveKey(NamedTuple):
    """The value and expiry of a key in the model.

    Attributes:
        value: A string, or a tuple of a list's elements, a set's sorted members, or a hash's sorted pairs.
        expiry: The earliest and the latest time at which the key expires; None if it stays.
    """

    value: Any
    expiry: tuple[float, float] | None = None


Keys = dict[str, LiveKey]


def keys_of(words: Sequence[str]) -> list[str]:
    """The keys of a command. Only keys begin with a brace."""
    return [word for word in words if word.startswith("{")]


def knows(command: str) -> bool:
    """True if the model covers this command, so ``run`` predicts the reply of a real node."""
    return _KNOWN_COMMANDS.fullmatch(command) is not None


def writes(words: Sequence[str]) -> bool:
    return words[0] not in _READS


def run(keys: Keys, words: Sequence[str], clock: tuple[float, float]) -> Any:
    """Change the keys by one command, and return its reply. Sets and hashes are shown as sorted lists.

    Args:
        clock: The earliest and the latest time that the server's clock may show.
    """
    name, key, *rest = words
    match name:
        case "MGET":
            return [_value(keys, other_key) for other_key in words[1:]]
        case "MSET":
            keys.update(
                (other_key, LiveKey(value)) for other_key, value in zip(words[1::2], words[2::2], strict=True)
            )
            return "OK"
        case "DEL" | "UNLINK":
            return sum(keys.pop(other_key, None) is not None for other_key in words[1:])
        case "EXISTS":
            return sum(other_key in keys for other_key in words[1:])
        case "RENAME":
            if key not in keys:
                return NO_KEY
            keys[rest[0]] = keys.pop(key)
            return "OK"
        case "PEXPIRE":
            if key in keys:
                keys[key] = LiveKey(keys[key].value, _expiry(clock, rest[0]))
            return int(key in keys)
        case "SET":
            return _store_string(keys, key, rest, clock)
    kind = {"h": _run_on_hash, "s": _run_on_set, "l": _run_on_list, "m": _run_on_list}.get(
        key[-1], _run_on_string
    )
    return kind(keys, name, key, rest)


def _value(keys: Keys, key: str, absent: Any = None) -> Any:
    return keys[key].value if key in keys else absent


def _store(keys: Keys, key: str, value: Any) -> None:
    """Change a value, and keep its expiry. An empty collection does not exist."""
    if value == ():
        keys.pop(key, None)
    else:
        keys[key] = LiveKey(value, keys[key].expiry if key in keys else None)


def _expiry(clock: tuple[float, float], ttl_ms: str) -> tuple[float, float]:
    return clock[0] + int(ttl_ms), clock[1] + int(ttl_ms)


def _store_string(keys: Keys, key: str, rest: Sequence[str], clock: tuple[float, float]) -> str | None:
    value, *options = rest
    if "NX" in options and key in keys:
        return None
    keys[key] = LiveKey(value, _expiry(clock, options[-1]) if "PX" in options else None)
    return "OK"


def _run_on_string(keys: Keys, name: str, key: str, rest: Sequence[str]) -> Any:
    before = _value(keys, key)
    match name:
        case "GET":
            return before
        case "GETDEL":
            keys.pop(key, None)
            return before
        case "GETSET":
            keys[key] = LiveKey(rest[0])
            return before
        case "DELEX":
            return int(before == rest[1] and keys.pop(key) is not None)
        case "APPEND":
            _store(keys, key, (before or "") + rest[0])
            return len(keys[key].value)
        case "INCR" | "INCRBY":
            total = int(before or 0) + int(rest[0] if rest else 1)
            _store(keys, key, str(total))
            return total
    raise ValueError(f"the model has no command {name} for {key}")


def _run_on_hash(keys: Keys, name: str, key: str, rest: Sequence[str]) -> Any:
    fields: dict[str, str] = dict(_value(keys, key, ()))
    match name:
        case "HGET":
            return fields.get(rest[0])
        case "HGETALL":
            return [list(pair) for pair in fields.items()]
        case "HLEN":
            return len(fields)
        case "HSET":
            reply = sum(field not in fields for field in rest[::2])
            fields.update(zip(rest[::2], rest[1::2], strict=True))
        case "HINCRBY":
            reply = int(fields.get(rest[0], 0)) + int(rest[1])
            fields[rest[0]] = str(reply)
        case "HDEL":
            reply = int(fields.pop(rest[0], None) is not None)
        case _:
            raise ValueError(f"the model has no command {name} for {key}")
    _store(keys, key, tuple(sorted(fields.items())))
    return reply


def _run_on_set(keys: Keys, name: str, key: str, rest: Sequence[str]) -> Any:
    before: set[str] = set(_value(keys, key, ()))
    match name:
        case "SMEMBERS":
            return sorted(before)
        case "SISMEMBER":
            return int(rest[0] in before)
        case "SADD" | "SREM":
            after = before | {*rest} if name == "SADD" else before - {*rest}
            _store(keys, key, tuple(sorted(after)))
            return len(before ^ after)
    raise ValueError(f"the model has no command {name} for {key}")


def _run_on_list(keys: Keys, name: str, key: str, rest: Sequence[str]) -> Any:
    before: tuple[str, ...] = _value(keys, key, ())
    match name:
        case "LRANGE":
            return list(before)
        case "LLEN":
            return len(before)
        case "RPUSH" | "LPUSH":
            _store(keys, key, (*before, rest[0]) if name == "RPUSH" else (rest[0], *before))
            return len(before) + 1
        case "LPOP" | "BLPOP" | "LMOVE":
            if not before:
                return None
            _store(keys, key, before[1:])
            if name == "LMOVE":
                _run_on_list(keys, "RPUSH", rest[0], before[:1])
            return [key, before[0]] if name == "BLPOP" else before[0]
    raise ValueError(f"the model has no command {name} for {key}")
