"""Keys of all types and encodings for real servers, and their contents as commands show them."""

from __future__ import annotations

import io
import random
import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis

from sadik.kernels import rdb as kernel
from sadik.rdb import RdbKey, RdbWriter, ServerVersion
from tests.api.resp_harness import REDIS_SERVER, SERVERS, running_redis

TARGETS = {
    "redis-6": (False, (6, 2)),
    "redis-7.0": (False, (7, 0)),
    "redis-7.2": (False, (7, 2)),
    "redis-7.4": (False, (7, 4)),
    "redis-8": (False, (8, 8)),
    "valkey-9": (True, (9, 1)),
}
"""The arguments ``valkey`` and ``server_version`` of the writer for each server."""
VERSIONS = tuple(TARGETS)
WITH_FIELD_EXPIRY = VERSIONS[3:]
LATER_MS = 4_000_000_000_123

_NUMBERS = " ".join(f"{(1 << bits) - 1} {1 << bits} {-(1 << bits)}" for bits in (3, 7, 12, 15, 23, 31, 63))
_SMALL = f"""
SET text hello | SET '' '' | SET byte -7 | SET short 30000 | INCRBY counter -70000 | SET padded 007
SET compressed {"abc" * 50} PXAT {LATER_MS} | PFADD sketch a b c | RPUSH list a '' {_NUMBERS} {"y" * 300} z
SADD set a b 3 | SADD set16 1 -2 | SADD set32 1 -70000 | SADD set64 1 -5000000000 | SADD wide {"m" * 70} n
ZADD zset 1 a -2.5 b inf c -inf d 1e300 e | ZADD skiplist 0.5 {"m" * 70} -inf n | PEXPIREAT zset {LATER_MS}
HSET hash a 1 '' x | HINCRBY hash n 5 | HSET table a {"v" * 70} b 2 | XADD emptied MAXLEN 0 5-5 a b
XADD stream 1-9 a 1 b 2 | XADD stream 2-1 a 3 b 4 | XADD stream 3-0 c 5 c 6 | XADD stream 4-0 a 7 b 8
XADD stream 18446744073709551615-3 d 9 | XGROUP CREATE stream g 0 | XGROUP CREATE stream idle $
XREADGROUP GROUP g ann COUNT 2 STREAMS stream > | XREADGROUP GROUP g bob COUNT 2 STREAMS stream >
XGROUP CREATECONSUMER stream g cy | XCLAIM stream g bob 0 2-1 | XDEL stream 3-0 | XTRIM stream MAXLEN 3
XGROUP CREATE unused g $ MKSTREAM | XADD whole 1-1 a b
"""
_EXPIRING = f"""
HSET fields a 1 b 2 c 3 | HSET wide-fields a {"v" * 70} b 2 c 3 | HPEXPIREAT fields {LATER_MS} FIELDS 2 a c
HPEXPIREAT wide-fields {LATER_MS} FIELDS 1 a | HPEXPIREAT wide-fields {LATER_MS + 99_999} FIELDS 1 c
"""
_READS = {
    b"string": "GET",
    b"list": "LRANGE 0 -1",
    b"set": "SMEMBERS",
    b"zset": "ZRANGE 0 -1 WITHSCORES",
    b"hash": "HGETALL",
}


def connect(port: int):
    """A client that leaves the replies as they are."""
    client = redis.Redis("127.0.0.1", port, protocol=2, single_connection_client=True)
    client.response_callbacks.clear()
    return client


@contextmanager
def server(version: str, directory: Path, *flags: str) -> Iterator[Any]:
    """A function that runs a command on a real server. The server has loaded ``dump.rdb``."""
    program = REDIS_SERVER if version == "redis-7.0" else SERVERS.get(version)
    if program is None:
        pytest.skip(f"{version} is not installed")
    checks = "--sanitize-dump-payload", "yes"
    with running_redis(str(directory), program, *checks, *flags) as port, connect(port) as client:
        while b"\nloading:1" in client.execute_command("INFO", "persistence"):
            pass
        yield client.execute_command


def fill(call, version: str, count: int = 0) -> None:
    """Write the small keys, and collections of ``count`` elements."""
    text = _SMALL + _EXPIRING * (version in WITH_FIELD_EXPIRY)
    for line in filter(str.strip, text.replace("\n", "|").split("|")):
        call(*shlex.split(line))
    if not count:
        return
    rng = random.Random(1)
    names = [b"element-%d" % number for number in range(count)]
    pairs = [word for pair in enumerate(names) for word in pair]
    # The sizes of these items lie around the steps of a listpack's lengths.
    edges = [rng.randbytes(size) for size in (63, 64, 125, 126, 4095, 4096, 16377, 16378, 16379)]
    call("SET", "large-string", rng.randbytes(300_000))
    call("PFADD", "large-sketch", *names)
    call("RPUSH", "large-list", *names, *edges)
    call("SADD", "large-set", *names)
    call("ZADD", "large-zset", *pairs)
    call("HSET", "large-hash", *pairs)
    if version in WITH_FIELD_EXPIRY:
        call("HPEXPIREAT", "large-hash", LATER_MS, "FIELDS", count // 2, *range(count // 2))
    for number, value in enumerate([*names[:250], *edges]):
        call("XADD", "large-stream", f"{number * 50 + 1}-{number % 3}", "field", value)


def _pairs(items: list) -> dict:
    return dict(zip(items[::2], items[1::2], strict=True))


def _stream(call, key: bytes, with_times: bool) -> dict:
    found = _pairs(call("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    names = [b"name", b"pending", *[b"seen-time", b"active-time"] * with_times]
    groups = [
        [group.get(name) for name in (b"name", b"last-delivered-id", b"entries-read", b"pending")]
        + [[_pairs(consumer).get(name) for name in names] for consumer in group[b"consumers"]]
        for group in map(_pairs, found[b"groups"])
    ]
    fields = b"entries", b"last-generated-id", b"entries-added", b"max-deleted-entry-id"
    return {b"groups": groups} | {name: found.get(name) for name in fields}


def contents(call, version: str, with_times: bool = True) -> dict[bytes, Any]:
    """Type, value and expiry of each key. ``with_times`` includes the times of consumers."""
    found = {}
    for key in call("KEYS", "*"):
        kind = call("TYPE", key)
        if kind == b"stream":
            value = _stream(call, key, with_times)
        else:
            name, *rest = _READS[kind].split()
            value = call(name, key, *rest)
        if kind == b"set":
            value = sorted(value)
        elif kind == b"zset":
            value = value[::2], [float(score) for score in value[1::2]]
        elif kind == b"hash":
            value = _pairs(value)
            if version in WITH_FIELD_EXPIRY:
                value = value, call("HPEXPIRETIME", key, "FIELDS", len(value), *sorted(value))
        found[key] = kind, value, call("TTL", key) > 0 if version == "redis-6" else call("PEXPIRETIME", key)
    return found


def file_of(keys: Iterable[RdbKey], valkey: bool = False, version: ServerVersion | None = None) -> bytes:
    file = io.BytesIO()
    writer = RdbWriter(file, valkey, version)
    for key in keys:
        writer.write(key)
    writer.finish()
    return file.getvalue()


def signed(body: bytes, version: int = 9) -> bytes:
    """A DUMP payload with a correct checksum."""
    data = body + version.to_bytes(2, "little")
    return data + kernel.crc64(data).to_bytes(8, "little")


def mutated(data: bytes, rng: random.Random) -> bytes:
    """Bytes with one or two changes. Most changes keep the length, so they pass the outer checks."""
    result = bytearray(data)
    for _ in range(rng.randint(1, 2)):
        at = rng.randrange(len(result) + 1)
        marker = bytes([rng.choice(b"\x00\x01\x7f\x80\xc3\xdf\xf0\xf4\xfe\xff")])
        new = rng.choice([rng.randbytes(1), marker, marker, b"\x81" + b"\xff" * 8, b""])
        result[at : at + rng.choice([1, len(new)])] = new
    return bytes(result)
