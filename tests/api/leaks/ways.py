"""The owner's workload on a bucket, and all the channels through which a user may try to observe it."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from sadik.api.http.openapi import document as openapi
from sadik.api.resp.commands.table import COMMANDS
from sadik.commands.core.command import Command

Words = list[str]
SCRIPT = "return redis.call(unpack(ARGV))"
KEYS = ("string", "hash", "set", "ranks", "list", "stream")
"""Keys with guessable names."""


def commands(text: str, **words: str) -> list[Words]:
    """The commands of a text, in which ``|`` or a new line ends each."""
    lines = text.format(**words).replace("\n", "|").split("|")
    return [shlex.split(line) for line in lines if line.strip()]


WORK = """
SET string {mark} | HSET hash f {mark} {mark} v | SADD set f {mark} | ZADD ranks 1 f 2 {mark}
RPUSH list {mark} {mark} | XADD stream * {mark} {mark} | XGROUP CREATE stream {mark} 0
XREADGROUP GROUP {mark} {mark} STREAMS stream > | SET {mark} {mark} | GET {mark} | SET brief:{mark} v PX 20
RPUSH jobs {mark} {mark} {mark} {mark} | ZADD due 1 {mark} | XADD news * f {mark} | PUBLISH {mark} {mark}
PUBLISH news {mark} | SPUBLISH news {mark} | INCR {mark} | LPUSH {mark} v | {mark} {mark} | CLIENT {mark}
EVAL "return redis.call('GET', KEYS[1])" 1 {mark} | EVAL "return redis.call('INCR', KEYS[1])" 1 {mark}
EVAL "return redis.error_reply(redis.call('GET', KEYS[1]) .. ' is wrong')" 1 string
EVAL "rawset(_G, 'kept', ARGV[1])" 0 {mark} | EVAL "string.kept = ARGV[1]" 0 {mark}
MULTI | SET t:{mark} {mark} | DEL t:{mark} | EXEC | SET r:{mark} v | RENAME r:{mark} s:{mark} | DEL s:{mark}
"""
"""Writes, reads, messages and errors of all kinds. The keys ``jobs``, ``due`` and ``news`` wake blocked
clients."""

VISITS = """
SADIK.USE {there} | SET v:{mark} {mark} | SADIK.USE {here}
MULTI | SADIK.USE {there} | SET v:{mark} {mark} | SADIK.USE {here} | GET string | EXEC
MULTI | SADIK.USE {there} | EVAL "return redis.call('GET', KEYS[1])" 1 {mark} | SADIK.USE {here} | EXEC
MULTI | SADIK.USE {there} | GET {mark} | EXEC | SADIK.USE {here}
"""
"""A connection briefly switches to another bucket."""
COPIES = "SET blank v | COPY blank c:{mark} DB {there} REPLACE"

LISTENERS = {
    "messages": "HELLO 3 | PSUBSCRIBE * | SSUBSCRIBE news | SUBSCRIBE news __redis__:invalidate",
    "broadcasts": "HELLO 3 | CLIENT TRACKING ON BCAST",
    "monitor": "MONITOR",
    "BLPOP": "BLPOP jobs 0",
    "BLMOVE": "BLMOVE jobs jobs LEFT LEFT 0",
    "BZPOPMIN": "BZPOPMIN due 0",
    "XREAD": "XREAD BLOCK 0 STREAMS news $",
    "XREADGROUP": "XGROUP CREATE news g $ MKSTREAM | XREADGROUP GROUP g c BLOCK 0 STREAMS news >",
}
"""Each of these connections stays open while the owner works."""

READS = """
KEYS * | SCAN 0 COUNT 1000 | SCAN 0 TYPE string | RANDOMKEY | INFO everything | SLOWLOG GET -1 | CLIENT LIST
PUBSUB CHANNELS | PUBSUB SHARDCHANNELS | CONFIG GET * | LRANGE list 0 -1 | XRANGE stream - + | HSCAN hash 0
ZRANGE ranks 0 -1 | XINFO STREAM stream FULL | XREAD STREAMS stream 0 | SORT_RO set ALPHA BY nosort GET string
EVAL_RO "return {{rawget(_G, 'kept') or 0, string.kept or 0}}" 0 | WATCH string | UNWATCH | SWAPDB 0 1
COPY string stolen DB 0 REPLACE | COPY string stolen DB 1 REPLACE | GET stolen | DEL stolen
"""
"""Requests that need more than the arguments of ``calls_of``."""

_LEFT_OUT = {
    "quit",
    "reset",
    "multi",
    "monitor",
    "client|reply",
    "flushdb",
    "flushall",
    "select",
    "sadik.use",
}
"""These commands end the conversation, or remove data that the others might find."""


def _rows() -> Iterator[Command]:
    for command in COMMANDS.values():
        for row in (command, *command.subcommands):
            if row.name not in _LEFT_OUT and not row.changes_subscriptions and not row.subcommands:
                yield row


def calls_of(row: Command, key: str) -> Iterator[Words]:
    """Calls of a command on a key, with arguments that many commands take."""
    name = row.name.split("|")
    if row.count_at:
        yield [*name, *["return redis.call('GET', KEYS[1])"] * (row.count_at - 1), "1", key]
        return
    for filler in ("1", "f"):
        call = [*name, *[filler] * max(abs(row.arity) - len(name), row.first_key > 0)]
        for position in row.key_positions([word.encode() for word in call]):
            call[position] = key
        yield call


_KEY_OF_GROUP = {"hash": "hash", "set": "set", "sorted-set": "ranks", "list": "list", "stream": "stream"}


def all_calls(*, with_keys: bool) -> list[Words]:
    """Each command of the table. Reads come first, because writes destroy marks."""
    rows = [row for row in _rows() if with_keys or not (row.first_key or row.count_at)]
    rows.sort(key=lambda row: "write" in row.flags)
    calls = (tuple(call) for row in rows for call in calls_of(row, _KEY_OF_GROUP.get(row.group, "string")))
    return [*commands(READS), *map(list, dict.fromkeys(calls))]


_KEY_OF_ROUTE = {"hashes": "hash", "sets": "set", "sorted-sets": "ranks", "lists": "list"}


def all_requests(bucket: str) -> Iterator[tuple[str, str]]:
    """Each method of each path of the OpenAPI document. Without a bucket, only the paths that name none."""
    for path, item in openapi.document(openapi.HttpLimits())["paths"].items():
        if ("{bucket}" in path) == bool(bucket):
            key = _KEY_OF_ROUTE.get(path.split("/")[2], "string") if bucket else ""
            target = path.format(bucket=bucket, key=key, file="main.js")
            for method in sorted(item.keys() - {"parameters", "head"}, key=lambda method: method != "get"):
                yield method.upper(), target
    if bucket:
        yield "GET", f"/v1/kv/{bucket}/string?explain=1"
