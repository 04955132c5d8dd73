"""Handles on CRDT counters, sets, maps and sorted sets, which many clients may change concurrently.

``Session.counter`` and similar methods create a handle, which costs nothing. Each call sends one command to a
node, with the retry rules of ``Cluster``: a write that may have been applied is reported and never sent
twice, so no increment counts double. These values have no context, and their reads are not checked for
monotonicity.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Final, Literal

import msgspec

from sadik.arguments import as_bytes, by_key, several
from sadik.client.answers import CONDITIONS, MAYBE_APPLIED, Key
from sadik.client.cluster import Cluster, Operation
from sadik.client.replies import encode
from sadik.env.tracebacks import copy_error
from sadik.errors import InvalidRequest, LimitReached, ProtocolError
from sadik.kernels import digest

_FIRST_CURSOR: Final = b"0"
"""The cursor that starts a scan. The last page returns it, too."""
_PAGE: Final = b"1000"
"""Elements that one step of an iteration asks for."""


class Handle:
    """The base class of handles on counters and collections. A handle stands for one key.

    Every call raises ``InvalidRequest`` if the key holds a value of another type, and otherwise the same
    errors as the calls of ``Session``.

    Attributes:
        key: Its name.
    """

    def __init__(self, cluster: Cluster, bucket: bytes, key: Key, timeout_ms: int | None) -> None:
        """Make a handle. ``timeout_ms`` limits each call; None takes the client's default."""
        self.key = as_bytes(key, "a key")
        self._cluster = cluster
        self._bucket = bucket
        self._digest = digest.address_digest(bucket, self.key)
        self._timeout_ms = timeout_ms

    async def exists(self) -> bool:
        return await self._read(bool, b"EXISTS")

    async def delete(self) -> bool:
        """Delete the key with all that it holds. Returns whether it existed."""
        return await self._write(bool, b"DEL")

    async def expire(self, ttl_ms: int, *, keep: bool = False) -> bool:
        """Let the key expire after ``ttl_ms``. Returns False if the key does not exist.

        Args:
            keep: If the key already has an expiry, keep it and return False.
        """
        check_whole(ttl_ms, "ttl_ms", least=1)
        return await self._write(bool, b"PEXPIRE", b"%d" % ttl_ms, *([b"NX"] if keep else []))

    async def persist(self) -> bool:
        """Remove the key's expiry. Returns whether it had one."""
        return await self._write(bool, b"PERSIST")

    async def ttl_ms(self) -> int | None:
        """The remaining TTL of the key; None if it has no expiry, or does not exist."""
        left = await self._read(int, b"PTTL")
        return left if left >= 0 else None

    async def _read[Answer](self, kind: type[Answer], name: bytes, *arguments: bytes) -> Answer:
        """The reply to a command on the key."""
        return _converted(await self._ask(name, arguments, writes=False), kind)

    async def _find[Answer](self, kind: type[Answer], name: bytes, *arguments: bytes) -> Answer | None:
        """The reply to a read that may answer null; None in that case."""
        reply = await self._ask(name, arguments, writes=False)
        return None if reply is None else _converted(reply, kind)

    async def _write[Answer](self, kind: type[Answer], name: bytes, *arguments: bytes) -> Answer:
        reply = await self._ask(name, arguments, writes=True)
        try:
            return _converted(reply, kind)
        except ProtocolError as error:
            raise ProtocolError(f"{error}; it {MAYBE_APPLIED}") from None

    async def _scan(self, name: bytes) -> AsyncIterator[list[bytes]]:
        """The pages of SSCAN or HSCAN."""
        cursor = _FIRST_CURSOR
        while True:
            cursor, page = await self._read(tuple[bytes, list[bytes]], name, cursor, b"COUNT", _PAGE)
            yield page
            if cursor == _FIRST_CURSOR:
                return

    async def _ask(self, name: bytes, arguments: Sequence[bytes], *, writes: bool) -> object:
        until = self._cluster.deadline(self._timeout_ms)
        longest = self._cluster.limits.value_bytes_max
        if any(len(argument) > longest for argument in arguments):
            raise LimitReached(f"element exceeds the limit of {longest} bytes")
        operation = Operation(self._digest, encode([name, self.key, *arguments]), writes=writes, key=self.key)
        await self._cluster.run_one(operation, until)
        if operation.failure is not None:
            raise copy_error(operation.failure)
        return operation.reply


class Counter(Handle):
    """A counter that begins at 0. All concurrent increments count.

    A string that holds a number can be used as a counter.
    """

    async def add(self, amount: int = 1) -> int:
        """Add ``amount``, which may be negative, and return the sum."""
        return await self._write(int, b"INCRBY", _whole(amount))

    async def add_float(self, amount: float) -> float:
        """Add a float, and return the sum. ``value`` and ``add`` refuse a sum that is not whole."""
        return float(await self._write(bytes, b"INCRBYFLOAT", _number(amount)))

    async def value(self) -> int:
        """The sum; 0 where the key does not exist."""
        text = await self._find(bytes, b"GET")
        try:
            return int(b"0" if text is None else text)
        except ValueError:
            raise InvalidRequest("the key does not hold a whole number") from None

    async def float_value(self) -> float:
        """The sum as a float; 0 if the key does not exist."""
        text = await self._find(bytes, b"GET")
        try:
            return float(b"0" if text is None else text)
        except ValueError:
            raise InvalidRequest("the key does not hold a number") from None

    async def set(self, value: int = 0) -> None:
        """Reset the counter to ``value``, without an expiry. Concurrent increments may be lost."""
        await self._write(bytes, b"SET", _whole(value))


class Set(Handle):
    """A set. An add wins over a concurrent remove.

    ``async for`` scans the members in pages. A member that exists throughout is returned at least once.
    """

    async def add(self, *members: Key) -> int:
        """Add members, and return the number of new ones."""
        return await self._write(int, b"SADD", *_names(members)) if members else 0

    async def remove(self, *members: Key) -> int:
        """Remove members, and return the number that existed."""
        return await self._write(int, b"SREM", *_names(members)) if members else 0

    async def contains(self, member: Key) -> bool:
        return await self._read(bool, b"SISMEMBER", *_names([member]))

    async def contains_many(self, members: Iterable[Key]) -> dict[Key, bool]:
        asked = list(several(members, "members"))
        flags = await self._read(list[bool], b"SMISMEMBER", *_names(asked)) if asked else []
        return dict(zip(asked, flags, strict=True))

    async def size(self) -> int:
        return await self._read(int, b"SCARD")

    async def value(self) -> set[bytes]:
        """All members at once."""
        return await self._read(set[bytes], b"SMEMBERS")

    async def sample(self, count: int = 1) -> set[bytes]:
        """Up to ``count`` random members."""
        check_whole(count, "count")
        return await self._read(set[bytes], b"SRANDMEMBER", b"%d" % count)

    async def pop(self, count: int = 1) -> set[bytes]:
        """Remove and return random members. Both sides of a network partition may get the same one."""
        check_whole(count, "count")
        return await self._write(set[bytes], b"SPOP", b"%d" % count)

    async def union(self, *others: Key) -> set[bytes]:
        """Members of this set or of those at the keys ``others``."""
        return await self._read(set[bytes], b"SUNION", *_names(others, "a key"))

    async def intersection(self, *others: Key) -> set[bytes]:
        """Members of this set that are in all of the others."""
        return await self._read(set[bytes], b"SINTER", *_names(others, "a key"))

    async def difference(self, *others: Key) -> set[bytes]:
        """Members of this set that are in none of the others."""
        return await self._read(set[bytes], b"SDIFF", *_names(others, "a key"))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        async for page in self.pages():
            for member in page:
                yield member

    def pages(self) -> AsyncIterator[list[bytes]]:
        """Iterate over all members in pages."""
        return self._scan(b"SSCAN")


class Map(Handle):
    """Fields with a value each. The newest write of a field wins, and concurrent increments add up.

    ``async for`` scans the field names, and ``items`` scans names and values, both in pages. A field that
    exists throughout is returned at least once.
    """

    async def get(self, field: Key) -> bytes | None:
        return await self._find(bytes, b"HGET", *_names([field], "a field"))

    async def get_many(self, fields: Iterable[Key]) -> dict[Key, bytes | None]:
        asked = list(several(fields, "fields"))
        names = _names(asked, "a field")
        values = await self._read(list[bytes | None], b"HMGET", *names) if names else []
        return dict(zip(asked, values, strict=True))

    async def set(self, field: Key, value: Key) -> bool:
        """Set a field. Returns whether it is new."""
        return await self.set_many({field: value}) == 1

    async def set_many(self, values: Mapping[Key, Key]) -> int:
        """Set several fields, and return the number of new ones. Fields that are not named stay."""
        pairs = by_key(values, "values").items()
        words = [
            word
            for field, value in pairs
            for word in (*_names([field], "a field"), as_bytes(value, "a value"))
        ]
        return await self._write(int, b"HSET", *words) if words else 0

    async def set_new(self, field: Key, value: Key) -> bool:
        """Set a field only if it does not exist. Returns whether it was set."""
        return await self._write(bool, b"HSETNX", *_names([field], "a field"), as_bytes(value, "a value"))

    async def add(self, field: Key, amount: int = 1) -> int:
        """Add to the number in a field, and return the sum. A missing field counts as 0."""
        return await self._write(int, b"HINCRBY", *_names([field], "a field"), _whole(amount))

    async def add_float(self, field: Key, amount: float) -> float:
        """Add a float to the number in a field, and return the sum."""
        words = (*_names([field], "a field"), _number(amount))
        return float(await self._write(bytes, b"HINCRBYFLOAT", *words))

    async def remove(self, *fields: Key) -> int:
        """Remove fields, and return the number that existed."""
        return await self._write(int, b"HDEL", *_names(fields, "a field")) if fields else 0

    async def contains(self, field: Key) -> bool:
        return await self._read(bool, b"HEXISTS", *_names([field], "a field"))

    async def size(self) -> int:
        return await self._read(int, b"HLEN")

    async def value(self) -> dict[bytes, bytes]:
        """All fields at once."""
        return await self._read(dict[bytes, bytes], b"HGETALL")

    async def __aiter__(self) -> AsyncIterator[bytes]:
        async for field, _ in self.items():
            yield field

    async def items(self) -> AsyncIterator[tuple[bytes, bytes]]:
        async for page in self.pages():
            for item in page:
                yield item

    async def pages(self) -> AsyncIterator[list[tuple[bytes, bytes]]]:
        """Iterate over all fields with their values, in pages."""
        async for page in self._scan(b"HSCAN"):
            yield list(zip(page[::2], page[1::2], strict=True))


class SortedSet(Handle):
    """Members with a score each, sorted by score, and by their bytes if scores are equal.

    The newest write of a score wins, and concurrent increments add up. Scores are floats, and may be
    infinite.
    """

    async def add(
        self, scores: Mapping[Key, float], *, only: Literal["new", "known", "higher", "lower"] | None = None
    ) -> int:
        """Set the scores of members, and return the number of new members.

        Args:
            only: ``new`` only adds members, and ``known`` only updates them. ``higher`` and ``lower`` change
                an existing score only in that direction.
        """
        if only is not None and only not in CONDITIONS:
            raise InvalidRequest(f"only must be one of {', '.join(CONDITIONS)}, not {only!r}")
        pairs = by_key(scores, "scores").items()
        words = [word for member, score in pairs for word in (_number(score), *_names([member]))]
        condition = [] if only is None else [CONDITIONS[only]]
        return await self._write(int, b"ZADD", *condition, *words) if words else 0

    async def increment(self, member: Key, amount: float = 1) -> float:
        """Add to the score of a member, and return the sum. A missing member counts as 0."""
        return await self._write(float, b"ZINCRBY", _number(amount), *_names([member]))

    async def remove(self, *members: Key) -> int:
        """Remove members, and return the number that existed."""
        return await self._write(int, b"ZREM", *_names(members)) if members else 0

    async def score(self, member: Key) -> float | None:
        return await self._find(float, b"ZSCORE", *_names([member]))

    async def score_many(self, members: Iterable[Key]) -> dict[Key, float | None]:
        asked = list(several(members, "members"))
        scores = await self._read(list[float | None], b"ZMSCORE", *_names(asked)) if asked else []
        return dict(zip(asked, scores, strict=True))

    async def contains(self, member: Key) -> bool:
        return await self.score(member) is not None

    async def rank(self, member: Key, *, reverse: bool = False) -> int | None:
        """The rank of a member from 0, or None. ``reverse`` counts from the highest score."""
        return await self._find(int, b"ZREVRANK" if reverse else b"ZRANK", *_names([member]))

    async def size(self) -> int:
        return await self._read(int, b"ZCARD")

    async def count(self, low: float = -math.inf, high: float = math.inf) -> int:
        """The number of members whose score is from ``low`` to ``high``, both included."""
        return await self._read(int, b"ZCOUNT", _number(low), _number(high))

    async def value(self) -> dict[bytes, float]:
        """All members at once, in order."""
        return dict(await self.range())

    async def range(
        self, start: int = 0, stop: int | None = None, *, reverse: bool = False
    ) -> list[tuple[bytes, float]]:
        """Members by rank, as a slice of a list: ``range(0, 10, reverse=True)`` are the ten highest."""
        ranks = ranks_of(start, stop)
        return await self._pairs(b"ZRANGE", *ranks, *_REVERSE[reverse]) if ranks else []

    async def range_by_score(
        self,
        low: float = -math.inf,
        high: float = math.inf,
        *,
        offset: int = 0,
        count: int | None = None,
        reverse: bool = False,
    ) -> list[tuple[bytes, float]]:
        """The members whose score is from ``low`` to ``high``, both included.

        The result skips ``offset`` members, and has at most ``count``. Use ``math.nextafter`` to exclude an
        end.
        """
        ends = (_number(high), _number(low)) if reverse else (_number(low), _number(high))
        check_whole(offset, "offset", least=0)
        if count is not None:
            check_whole(count, "count")
        limit = (b"LIMIT", b"%d" % offset, b"%d" % (-1 if count is None else count))
        return await self._pairs(b"ZRANGE", *ends, b"BYSCORE", *_REVERSE[reverse], *limit)

    async def pop_lowest(self, count: int = 1) -> list[tuple[bytes, float]]:
        """Remove and return the members with the lowest scores.

        Both sides of a network partition may get the same member.
        """
        check_whole(count, "count")
        return await self._write(_PAIRS, b"ZPOPMIN", b"%d" % count)

    async def pop_highest(self, count: int = 1) -> list[tuple[bytes, float]]:
        check_whole(count, "count")
        return await self._write(_PAIRS, b"ZPOPMAX", b"%d" % count)

    async def remove_range(self, start: int, stop: int | None) -> int:
        """Remove the members of a slice of ranks, and return their number."""
        ranks = ranks_of(start, stop)
        return await self._write(int, b"ZREMRANGEBYRANK", *ranks) if ranks else 0

    async def remove_by_score(self, low: float, high: float) -> int:
        """Remove the members with scores from ``low`` to ``high``, both included. Returns their number."""
        return await self._write(int, b"ZREMRANGEBYSCORE", _number(low), _number(high))

    async def _pairs(self, name: bytes, *arguments: bytes) -> list[tuple[bytes, float]]:
        return await self._read(_PAIRS, name, *arguments, b"WITHSCORES")


_PAIRS: Final = list[tuple[bytes, float]]
_REVERSE: Final = {False: (), True: (b"REV",)}


def _converted[Answer](reply: object, kind: type[Answer]) -> Answer:
    """Convert a reply to the type that its command returns.

    Raises:
        ProtocolError: The reply has another type.
    """
    try:
        return msgspec.convert(reply, kind, strict=False, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise ProtocolError(f"the node sent an invalid reply to the command: {error}") from None


def _names(given: Iterable[Key], what: str = "a member") -> list[bytes]:
    return [as_bytes(name, what) for name in given]


def check_whole(number: int, what: str, least: int = 1) -> None:
    if type(number) is not int or number < least:
        raise InvalidRequest(f"{what} must be a whole number of at least {least}, not {number!r}")


def _whole(number: int) -> bytes:
    if type(number) is not int:
        raise InvalidRequest(f"expected an integer, got {number!r}")
    return b"%d" % number


def _number(number: float) -> bytes:
    if not isinstance(number, int | float) or isinstance(number, bool) or math.isnan(number):
        raise InvalidRequest(f"expected a number, got {number!r}")
    # Subclasses of float may have another repr.
    return repr(float(number)).encode()


def ranks_of(start: int, stop: int | None) -> tuple[bytes, bytes] | None:
    """The ends of a Python slice as Redis' inclusive ranks; None if ``stop`` is 0."""
    for end in (start, 0 if stop is None else stop):
        _whole(end)
    if stop == 0:
        return None
    return b"%d" % start, b"%d" % (-1 if stop is None else stop - 1)
