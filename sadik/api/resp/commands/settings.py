"""CONFIG: gets and sets settings under their Redis names.

There are three kinds of settings:

* *Live* settings can be set, and take effect immediately.
* *Fixed* settings show options of the node that cannot change while it runs. CONFIG SET refuses a different
  value.
* *Inert* settings have no counterpart in Sadik. Clients and tools set them anyway, so CONFIG SET validates
  them as Redis does and stores them. The log and INFO report that they have no effect.

Two live settings are properties of the connection's bucket: ``maxmemory`` and ``maxmemory-policy``.
``notify-keyspace-events`` applies to the whole cluster.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from sadik.api.audit import audited
from sadik.api.listening import KEEPALIVE_S
from sadik.api.resp.commands.server_side import server_of
from sadik.api.resp.pubsub.tracking import KEYS_MAX
from sadik.commands.core.arguments import INT64_MAX, INT64_MIN, SYNTAX_ERROR, as_text
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.containers import container
from sadik.commands.core.glob import matcher
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Reply
from sadik.errors import InvalidRequest
from sadik.features.events import notifications
from sadik.node.buckets.properties import policy_of
from sadik.node.buckets.registry import BucketProperties

if TYPE_CHECKING:
    from sadik.api.resp.commands.server_side import ServerSide

log = logging.getLogger("sadik.resp")

VALUE_BYTES_MAX: Final = 1024
"""Longest value that is taken, so that settings cannot fill the memory."""

SLOW_LOG_MAX: Final = 65_536
"""The most entries of the slow log. An entry takes a few KiB at most."""

_INT32_MAX: Final = (1 << 31) - 1
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,18}")
_MEMORY: Final = re.compile(r"([0-9]{1,19})(|b|k|kb|m|mb|g|gb)", re.IGNORECASE)
_UNITS: Final = {
    "": 1,
    "b": 1,
    "k": 10**3,
    "kb": 1 << 10,
    "m": 10**6,
    "mb": 1 << 20,
    "g": 10**9,
    "gb": 1 << 30,
}
_BUCKET_SETTINGS: Final[tuple[str, ...]] = ("maxmemory", "maxmemory-policy")
_POLICIES: Final = (
    *("volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"),
    *("allkeys-lru", "allkeys-lfu", "allkeys-random", "noeviction"),
)


class RedisSetting(NamedTuple):
    """A setting that CONFIG SET takes.

    Attributes:
        parse: Turns a given value into the text of CONFIG GET. Raises ValueError with Redis' reason.
        apply: Puts the value into effect; None for inert, bucket and cluster-wide settings.
    """

    default: str
    parse: Callable[[str], str]
    apply: Callable[[ServerSide, str], None] | None = None


def _integer(low: int, high: int, given: str) -> str:
    if not _INTEGER.fullmatch(given) or not INT64_MIN <= int(given) <= INT64_MAX:
        raise ValueError("argument couldn't be parsed into an integer")
    return _within(low, high, int(given))


def _within(low: int, high: int, number: int) -> str:
    if not low <= number <= high:
        raise ValueError(f"argument must be between {low} and {high} inclusive")
    return str(number)


def _memory(low: int, given: str) -> str:
    match = _MEMORY.fullmatch(given or "0")
    if match is None:
        raise ValueError("argument must be a memory value")
    return _within(low, INT64_MAX, int(match[1]) * _UNITS[match[2].lower()])


def _memory_or_share(given: str) -> str:
    if re.fullmatch(r"[0-9]{1,3}%", given) and int(given[:-1]) <= 100:
        return given
    try:
        return _memory(0, given)
    except ValueError:
        raise ValueError("argument must be a memory or percent value") from None


def _one_of(words: tuple[str, ...], given: str) -> str:
    if given.lower() not in words:
        raise ValueError(f"argument(s) must be one of the following: {', '.join(words)}")
    return given.lower()


def _policy(given: str) -> str:
    return _one_of(_POLICIES, given)


def _yes_or_no(given: str) -> str:
    if given.lower() not in ("yes", "no"):
        raise ValueError("argument must be 'yes' or 'no'")
    return given.lower()


def _save(given: str) -> str:
    numbers = given.split()
    if len(numbers) % 2 or not all(re.fullmatch("[0-9]{1,10}", number) for number in numbers):
        raise ValueError("Invalid save parameters")
    return " ".join(numbers)


def _count_setting(default: int, low: int = 0, high: int = INT64_MAX) -> RedisSetting:
    return RedisSetting(str(default), partial(_integer, low, high))


def _size_setting(default: int, low: int = 0) -> RedisSetting:
    return RedisSetting(str(default), partial(_memory, low))


def _keep_alive(server: ServerSide, seconds: str) -> None:
    server.keep_alive(int(seconds))


def _log_slower_than(server: ServerSide, microseconds: str) -> None:
    server.instruments.slow_log.slower_than_us = int(microseconds)


def _log_entries(server: ServerSide, length: str) -> None:
    server.instruments.slow_log.resize(int(length))


def _limit_clients(server: ServerSide, size: str) -> None:
    server.budget.setting = size


def _track_keys(server: ServerSide, count: str) -> None:
    server.tracking.keys_max = int(count)
    server.tracking.shrink()


_YES: Final = RedisSetting("yes", _yes_or_no)
_NO: Final = RedisSetting("no", _yes_or_no)

SETTABLE: Final = {
    "activedefrag": _NO,
    "activerehashing": _YES,
    "auto-aof-rewrite-min-size": _size_setting(64 << 20),
    "auto-aof-rewrite-percentage": _count_setting(100, 0, _INT32_MAX),
    "client-query-buffer-limit": _size_setting(1 << 30, 1 << 20),
    "dynamic-hz": _YES,
    "hash-max-listpack-entries": _count_setting(512),
    "hash-max-listpack-value": _size_setting(64),
    "hash-max-ziplist-entries": _count_setting(512),
    "hash-max-ziplist-value": _size_setting(64),
    "hz": _count_setting(10, 0, _INT32_MAX),
    "latency-monitor-threshold": _count_setting(0),
    "latency-tracking": _YES,
    "lazyfree-lazy-eviction": _NO,
    "lazyfree-lazy-expire": _NO,
    "lazyfree-lazy-server-del": _NO,
    "lazyfree-lazy-user-del": _NO,
    "lazyfree-lazy-user-flush": _NO,
    "lfu-decay-time": _count_setting(1, 0, _INT32_MAX),
    "lfu-log-factor": _count_setting(10, 0, _INT32_MAX),
    "list-compress-depth": _count_setting(0, 0, _INT32_MAX),
    "list-max-listpack-size": _count_setting(-2, -_INT32_MAX - 1, _INT32_MAX),
    "list-max-ziplist-size": _count_setting(-2, -_INT32_MAX - 1, _INT32_MAX),
    "loglevel": RedisSetting("notice", partial(_one_of, ("debug", "verbose", "notice", "warning"))),
    "maxmemory": _size_setting(0),
    "maxmemory-clients": RedisSetting("0", _memory_or_share, _limit_clients),
    "maxmemory-policy": RedisSetting("noeviction", _policy),
    "maxmemory-samples": _count_setting(5, 1, _INT32_MAX),
    "min-replicas-max-lag": _count_setting(10, 0, _INT32_MAX),
    "min-replicas-to-write": _count_setting(0, 0, _INT32_MAX),
    notifications.SETTING: RedisSetting("", notifications.normal_form),
    "rdbcompression": _YES,
    "save": RedisSetting("3600 1 300 100 60 10000", _save),
    "set-max-intset-entries": _count_setting(512),
    "set-max-listpack-entries": _count_setting(128),
    "set-max-listpack-value": _size_setting(64),
    "slowlog-log-slower-than": _count_setting(10_000, -1)._replace(apply=_log_slower_than),
    "slowlog-max-len": _count_setting(128, 0, SLOW_LOG_MAX)._replace(apply=_log_entries),
    "stop-writes-on-bgsave-error": _YES,
    "stream-node-max-bytes": _size_setting(4096),
    "stream-node-max-entries": _count_setting(100),
    "tcp-keepalive": _count_setting(KEEPALIVE_S, 0, _INT32_MAX)._replace(apply=_keep_alive),
    "tracking-table-max-keys": _count_setting(KEYS_MAX)._replace(apply=_track_keys),
    "zset-max-listpack-entries": _count_setting(128),
    "zset-max-listpack-value": _size_setting(64),
    "zset-max-ziplist-entries": _count_setting(128),
    "zset-max-ziplist-value": _size_setting(64),
}
"""The settings that CONFIG SET takes, with Redis' defaults."""

DEFAULTS: Final = {name: setting.default for name, setting in SETTABLE.items()}


def without_effect(settings: dict[str, str]) -> list[str]:
    """The settings without effect that CONFIG SET has changed."""
    return [
        name
        for name, setting in SETTABLE.items()
        if setting.apply is None and settings[name] != setting.default
    ]


def bucket_settings(properties: BucketProperties) -> dict[str, str]:
    """The settings that are properties of a bucket."""
    return {"maxmemory": str(properties.bytes_max or 0), "maxmemory-policy": policy_of(properties)}


def get(call: Call) -> Reply:
    """CONFIG GET pattern [pattern ...]: sorted by name."""
    patterns = [matcher(pattern, ignore_case=True) for pattern in call.arguments[2:]]
    settings = server_of(call).settings | bucket_settings(
        server_of(call).node.buckets.properties(call.session.bucket)
    )
    settings[notifications.SETTING] = server_of(call).node.settings.get(notifications.SETTING)
    return {
        name: value.encode("utf-8", "surrogateescape")
        for name, value in sorted(settings.items())
        if any(matches(name.encode()) for matches in patterns)
    }


async def set_(call: Call) -> Reply:
    """CONFIG SET name value [name value ...]: all or nothing."""
    settings = server_of(call).settings
    names, values = call.arguments[2::2], call.arguments[3::2]
    if len(names) != len(values):
        raise CommandError(SYNTAX_ERROR)
    changes: dict[str, str] = {}
    for argument, given in zip(names, values, strict=True):
        name, value = as_text(argument).lower(), given.decode("utf-8", "surrogateescape")
        if name not in settings:
            raise CommandError(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{as_text(argument)}'"
            )
        if name in changes:
            raise _set_error(argument, "duplicate parameter")
        if name in SETTABLE:
            try:
                value = SETTABLE[name].parse(value)
            except ValueError as refusal:
                raise _set_error(argument, str(refusal)) from None
        elif value != settings[name]:
            raise _set_error(argument, "it cannot be changed at runtime; set it when the node starts")
        if len(given) > VALUE_BYTES_MAX:
            raise _set_error(argument, f"the value is longer than {VALUE_BYTES_MAX} bytes")
        changes[name] = value
    audit_arguments: dict[str, object] = {**changes}
    if for_bucket := {name: changes.pop(name) for name in _BUCKET_SETTINGS if name in changes}:
        audit_arguments["bucket"] = call.session.bucket.decode("latin-1")
    with audited(call.session.user.name, call.session.address, "CONFIG SET", lambda: audit_arguments):
        if for_bucket:
            await _change_bucket(call, for_bucket)
        if notifications.SETTING in changes:
            await server_of(call).node.settings.change(
                notifications.SETTING, changes.pop(notifications.SETTING)
            )
        _change_node(call, changes)
    return OK


async def _change_bucket(call: Call, changes: dict[str, str]) -> None:
    properties: dict[str, object] = {}
    if "maxmemory" in changes:
        properties["bytes_max"] = int(changes["maxmemory"]) or None
    if policy := changes.get("maxmemory-policy"):
        evict = policy != "noeviction"
        properties |= {"evict": evict, "eviction": policy if evict else None}
    try:
        await server_of(call).node.bucket_changes.change(call.session.bucket, properties)
    except InvalidRequest as refusal:
        raise _set_error([*changes][-1].encode(), str(refusal)) from None


def _change_node(call: Call, changes: dict[str, str]) -> None:
    settings = server_of(call).settings
    for name, value in changes.items():
        if name in SETTABLE and value != settings[name]:
            apply = SETTABLE[name].apply
            if apply is not None:
                apply(server_of(call), value)
            else:
                log.warning(
                    "client %s: CONFIG SET %s is accepted for compatibility, but has no effect",
                    call.session.address,
                    name,
                )
    settings.update(changes)


def _set_error(argument: bytes, reason: str) -> CommandError:
    return CommandError(
        f"ERR CONFIG SET failed (possibly related to argument '{as_text(argument)}') - {reason}"
    )


def reset_statistics(call: Call) -> Reply:
    """CONFIG RESETSTAT."""
    server_of(call).reset_statistics()
    call.server.instruments.reset_also(server_of(call).node.instruments.evicted)
    return OK


def rewrite(call: Call) -> Reply:
    """CONFIG REWRITE: always the error of a Redis without a file of settings. Sadik writes no such file."""
    raise CommandError("ERR The server is running without a config file")


_ADMIN: Final = ("admin", "noscript", "loading", "stale")
_GROUP: Final = "server"
_LIVE: Final = ", ".join(
    name
    for name, setting in SETTABLE.items()
    if setting.apply or name in (*_BUCKET_SETTINGS, notifications.SETTING)
)

ROWS: Final = (
    container(
        "config",
        _GROUP,
        "2.0.0",
        "Settings.",
        (
            Command("config|get", -3, _ADMIN, 0, 0, 0, _GROUP, "2.0.0", "Shows settings by pattern.", get),
            Command(
                *("config|set", -4, _ADMIN, 0, 0, 0, _GROUP, "2.0.0"),
                f"Changes {_LIVE}. Other Redis settings are stored, but have no effect.",
                awaited=set_,
            ),
            Command(
                *("config|resetstat", 2, _ADMIN, 0, 0, 0, _GROUP, "2.0.0"),
                "Resets the counters of INFO and LATENCY HISTOGRAM.",
                reset_statistics,
            ),
            Command(
                *("config|rewrite", 2, _ADMIN, 0, 0, 0, _GROUP, "2.8.0"),
                "Always fails, because the node has no configuration file to rewrite.",
                rewrite,
            ),
        ),
    ),
)
