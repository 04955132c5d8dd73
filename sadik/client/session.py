"""Sessions: sequences of reads and writes that remember the context of each key.

A write passes back the context of the last read of its key, so it replaces exactly what that read saw. A
value that another client wrote meanwhile stays as a sibling. Sessions guarantee monotonic reads
(``contexts.py``): a read that is older than what the session has seen is retried on other nodes, and raises
``StaleRead`` if that does not help in time.

Only one task should use a session at a time. Otherwise one task's write would send the context of another
task's read. Give each task its own session (``Client.session``), which costs nothing, or pass the context of
the task's own read explicitly.

A read of a strongly consistent bucket reflects all acknowledged writes, so the session does not check it.
Only a read with ``r=1`` may be stale there. The session then reads again without ``r``.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, TypeAlias

from sadik.arguments import as_bytes, by_key, several
from sadik.client.answers import Key, Reply
from sadik.client.cluster import Cluster
from sadik.client.contexts import Contexts
from sadik.client.key_requests import KeyRequests, Only, Quorum
from sadik.client.lists import List, Queue
from sadik.client.types import Counter, Map, Set, SortedSet
from sadik.client.updates import Update
from sadik.errors import InvalidRequest

Change: TypeAlias = Callable[[bytes | None], bytes | str | Awaitable[bytes | str | None] | None]
"""The function of an update. A synchronous client takes no awaitable result."""


class Session:
    """Reads and writes keys, and remembers their contexts. ``Client.session`` makes one.

    Keys and values are bytes, or text that is encoded in UTF-8. A key has at most 65535 bytes. The options
    ``r``, ``w``, ``pr`` and ``pw`` override the bucket's quorums. ``r`` and ``w`` may also be ``"local"`` or
    ``"each"``: a majority in the nearest site, or in every site. ``ttl_ms`` is the value's TTL.
    ``timeout_ms`` limits the call, over all its attempts. Prefer it to ``asyncio.timeout``: a cancelled write
    has an unknown outcome, and its caller gets no error that says so.

    Every call raises:
        InvalidRequest: The caller's fault (``InvalidContext``, ``LimitReached``); nothing was changed.
        Unavailable: The cluster cannot serve the call now. ``maybe_applied`` is False if a write certainly
            did not happen, and True if its outcome is unknown.
        SadikError: Anything else a node reports, as the class of its code.
    """

    def __init__(self, cluster: Cluster, bucket: bytes, *, monotonic: bool) -> None:
        """Make a session. With ``monotonic``, a read that is older than an earlier one is an error."""
        self._cluster = cluster
        self._bucket = bucket
        self._monotonic = monotonic
        self._contexts = Contexts(cluster.limits.session_keys_max)
        self._requests = KeyRequests(cluster, bucket, self._contexts, monotonic)

    # Reads.

    async def get(
        self, key: Key, *, r: Quorum | None = None, pr: int | None = None, timeout_ms: int | None = None
    ) -> Reply:
        """All values of a key and their context.

        Raises:
            StaleRead: The cluster shows less than this session has seen.
        """
        return await self._requests.read(key, {"R": r, "PR": pr}, self._cluster.deadline(timeout_ms))

    async def get_many(
        self,
        keys: Iterable[Key],
        *,
        r: Quorum | None = None,
        pr: int | None = None,
        timeout_ms: int | None = None,
    ) -> dict[Key, Reply]:
        """Read many keys at once, each from one of its own nodes. The result keeps their order.

        Raises:
            ManyFailed: Some keys failed; it holds the others' replies.
        """
        names = list(dict.fromkeys(several(keys, "keys")))
        return await self._requests.read_many(names, {"R": r, "PR": pr}, self._cluster.deadline(timeout_ms))

    # Writes.

    async def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        context: bytes | None = None,
        only: Only | None = None,
        ttl_ms: int | None = None,
        w: Quorum | None = None,
        pw: int | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """Replace the values that ``context`` has seen. Returns the new context, or None if siblings remain.

        Args:
            context: The context of a ``Reply`` or of an earlier write. The default is that of this session's
                last reply for the key. With ``b""``, or if the session has not seen the key, the write
                replaces nothing, and an existing value becomes a sibling. In a strongly consistent bucket a
                write always replaces the value.
            only: A condition, for strongly consistent buckets. The key must have no value (``"new"``), any
                value (``"known"``), or exactly the state that ``context`` has seen (``"unchanged"``).
        Raises:
            ConditionFailed: The condition does not hold.
        """
        options, until = {"W": w, "PW": pw, "TTL_MS": ttl_ms}, self._cluster.deadline(timeout_ms)
        return await self._requests.write(key, payload_of(value), context, only, options, until)

    async def put_many(
        self,
        values: Mapping[Key, bytes | str],
        *,
        contexts: Mapping[Key, bytes] | None = None,
        ttl_ms: int | None = None,
        w: Quorum | None = None,
        pw: int | None = None,
        timeout_ms: int | None = None,
    ) -> dict[Key, bytes | None]:
        """Write many keys at once. The writes are independent: they have no order, and are not atomic.

        Raises:
            ManyFailed: Some keys failed. It has their errors, and the results of the other keys.
        """
        options = {"W": w, "PW": pw, "TTL_MS": ttl_ms}
        payloads = {key: payload_of(value) for key, value in by_key(values, "values").items()}
        return await self._requests.write_many(
            payloads, contexts, options, self._cluster.deadline(timeout_ms)
        )

    async def delete(
        self,
        key: Key,
        *,
        context: bytes | None = None,
        only: Only | None = None,
        w: Quorum | None = None,
        pw: int | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """Delete the values that ``context`` has seen.

        Returns the new context, or None if siblings remain. ``context`` and ``only`` are those of ``put``.
        """
        until = self._cluster.deadline(timeout_ms)
        return await self._requests.write(key, None, context, only, {"W": w, "PW": pw}, until)

    async def delete_many(
        self,
        keys: Iterable[Key],
        *,
        contexts: Mapping[Key, bytes] | None = None,
        w: Quorum | None = None,
        pw: int | None = None,
        timeout_ms: int | None = None,
    ) -> dict[Key, bytes | None]:
        """Delete many keys at once. The deletes are independent, like the writes of ``put_many``.

        Raises:
            ManyFailed: Some keys failed. It has their errors, and the results of the other keys.
        """
        gone, until = dict.fromkeys(several(keys, "keys")), self._cluster.deadline(timeout_ms)
        return await self._requests.write_many(gone, contexts, {"W": w, "PW": pw}, until)

    async def update(
        self,
        key: Key,
        function: Change,
        *,
        ttl_ms: int | None = None,
        timeout_ms: int | None = None,
    ) -> bytes | None:
        """Replace the value of a key by ``function(value)`` with compare-and-set, and return the new value.

        The bucket must be strongly consistent. If another client changes the key in between, the call reads
        the key and runs ``function`` again.

        Args:
            function: Gets None for a key without a value, and returns None to delete the key. It may be
                asynchronous. If it raises an error, nothing is written.
        Raises:
            ConditionFailed: Other clients have changed the key in each round, until the time was over.
            Unavailable: With ``maybe_applied`` the last result of ``function`` may have been written.
        """
        update = self._update(key, ttl_ms, timeout_ms)
        while True:
            result = function(await update.read())
            value = new_value(await result if inspect.isawaitable(result) else result)
            if await update.write(value):
                return value

    def _update(self, key: Key, ttl_ms: int | None, timeout_ms: int | None) -> Update:
        return Update(self._cluster, self._requests, key, ttl_ms, timeout_ms)

    # Values with a type.

    def counter(self, key: Key, *, timeout_ms: int | None = None) -> Counter:
        """The counter at ``key``, which need not exist. Each of its calls takes ``timeout_ms`` at most."""
        return Counter(self._cluster, self._bucket, key, timeout_ms)

    def set(self, key: Key, *, timeout_ms: int | None = None) -> Set:
        """The set at ``key``, which need not exist."""
        return Set(self._cluster, self._bucket, key, timeout_ms)

    def map(self, key: Key, *, timeout_ms: int | None = None) -> Map:
        """The map at ``key``, which need not exist. Redis calls it a hash."""
        return Map(self._cluster, self._bucket, key, timeout_ms)

    def sorted_set(self, key: Key, *, timeout_ms: int | None = None) -> SortedSet:
        """The sorted set at ``key``, which need not exist."""
        return SortedSet(self._cluster, self._bucket, key, timeout_ms)

    def list(self, key: Key, *, timeout_ms: int | None = None) -> List:
        """The list at ``key``."""
        return List(self._cluster, self._bucket, key, timeout_ms)

    def queue(self, key: Key, *, timeout_ms: int | None = None) -> Queue:
        """The list at ``key``, as a queue of jobs."""
        return Queue(self._cluster, self._bucket, key, timeout_ms)

    # Contexts.

    def forget(self, key: Key | None = None) -> None:
        """Forget what this session has seen of ``key``, or of all keys."""
        self._contexts.forget(None if key is None else as_bytes(key, "a key"))


def payload_of(value: bytes | str) -> bytes:
    if value is None:
        raise InvalidRequest("a value must be bytes or text, not None; use `delete` to delete a key")
    return as_bytes(value, "a value")


def new_value(result: Any) -> bytes | None:
    """The result of the function of an update as a value; None deletes the key."""
    return None if result is None else as_bytes(result, "the result of an update's function")
