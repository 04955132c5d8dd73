"""Reads all keys of a running Redis or Redis Cluster with SCAN and DUMP."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any, Final

from sadik.cli.output.tables import preview
from sadik.cli.transfer.redis.server import RedisSource, RedisUrl, key_counts
from sadik.client.replies import ErrorReply
from sadik.rdb import RdbError, RdbKey, RdbSkipped, decode_payload

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 8 << 20
"""The target size of a page. Redis holds its replies in memory, so large values get fewer keys a page."""
_SLOTS: Final = 16384
_MOVING: Final = "is migrating slots, so the scan may miss keys: import again after the migration"


class RedisScan:
    """Iterates over the keys of a running Redis, which is not a snapshot. Raises RedisSourceError.

    Args:
        database: None for all databases.
    """

    def __init__(self, url: RedisUrl, database: int | None) -> None:
        self._url = url
        self._database = database
        self._total = self._done = 0

    def progress(self) -> float:
        return min(1.0, self._done / max(self._total, 1))

    def __iter__(self) -> Iterator[RdbKey | RdbSkipped]:
        with closing(RedisSource(self._url)) as redis:
            slots = redis.primaries() if redis.info().get("cluster_enabled") == "1" else None
            if slots is not None and sum(map(len, slots.values())) < _SLOTS:
                raise redis.failure("is in a Redis Cluster that does not serve all slots")
            yield from _functions(redis)
        databases = []
        for address in slots or [self._url.address]:
            with closing(RedisSource(self._url, address)) as primary:
                info = primary.info()
                if info.get("loading") == "1" or info.get("master_link_status") == "down":
                    raise primary.failure(
                        "may be missing keys: it is still loading, or is a replica that has lost its primary"
                    )
            counts = key_counts(info)
            for database in sorted({0, *counts}) if self._database is None else [self._database]:
                databases.append((address, database))
                self._total += counts.get(database, 0)
        for address, database in databases:
            with closing(RedisSource(self._url, address)) as primary:
                yield from self._keys(primary, database)
                if slots and (primary.primaries() != slots or b"[" in primary.run(b"CLUSTER", b"NODES")):
                    raise primary.failure(_MOVING)

    def _keys(self, redis: RedisSource, database: int) -> Iterator[RdbKey | RdbSkipped]:
        if database:
            redis.run(b"SELECT", b"%d" % database)
        cursor, count, before = b"", 16, set[bytes]()
        is_relative = int(redis.info(b"server").get("redis_version", "7").partition(".")[0]) < 7
        while cursor != b"0":
            cursor, page = redis.run(b"SCAN", cursor or b"0", b"COUNT", b"%d" % count)
            # SCAN repeats keys if the table shrinks between two pages.
            keys, size = [key for key in page if key not in before], 1
            for entry, payload_bytes in _read(redis, database, keys, is_relative):
                size += payload_bytes
                yield entry
            self._done += len(keys)
            before, count = set(page), max(1, min(_PAGE_KEYS, 2 * count, count * _PAGE_BYTES // size))


def _read(
    redis: RedisSource, database: int, keys: list[bytes], is_relative: bool
) -> Iterator[tuple[RdbKey | RdbSkipped, int]]:
    """The keys that still exist, each with the size of its payload.

    Args:
        is_relative: The server is older than PEXPIRETIME.
    """
    commands = []
    for key in keys:
        commands.append([b"DUMP", key])
        commands += [[b"PTTL", key], [b"TIME"]] if is_relative else [[b"PEXPIRETIME", key]]
    replies = redis.pipeline(commands)
    for key in keys:
        payload, expiry, now = next(replies), next(replies), next(replies) if is_relative else (0, 0)
        for reply in (payload, expiry, now):
            if isinstance(reply, ErrorReply):
                is_moving = reply.code in ("MOVED", "ASK", "TRYAGAIN")
                raise redis.failure(
                    _MOVING if is_moving else f"refuses to return {preview(key)}: {reply.text}"
                )
        if payload is None or expiry == -2:
            continue
        at_ms = None if expiry == -1 else expiry + 1000 * int(now[0]) + int(now[1]) // 1000
        try:
            yield RdbKey(database, key, decode_payload(payload), at_ms), len(payload)
        except RdbError as error:
            yield RdbSkipped(str(error), database, key), len(payload)


def _functions(redis: RedisSource) -> Iterator[RdbSkipped]:
    # Avoid FUNCTION LIST if possible: ``sadik doctor --redis`` would count it as an application's command.
    if (count := redis.info().get("number_of_libraries")) == "0":
        return
    libraries: Any = redis.reply_to(b"FUNCTION", b"LIST")
    if isinstance(libraries, list):
        yield from (RdbSkipped(f"the function library {preview(library[1])}") for library in libraries)
    elif count is not None:
        yield RdbSkipped("the function libraries")
