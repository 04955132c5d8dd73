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

import asyncio
import inspect
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Literal, TypeAlias, TypeVar, get_args

from sadik.arguments import as_bytes, by_key, several
from sadik.causality.context import decode_hint
from sadik.client.answers import MAYBE_APPLIED, Key, ManyFailed, Reply, StaleRead, read_reply, write_reply
from sadik.client.cluster import Cluster, Operation
from sadik.client.contexts import Contexts, Seen, seen_after, seen_in, stale_until_ms
from sadik.client.lists import List, Queue
from sadik.client.replies import encode
from sadik.client.types import Counter, Map, Set, SortedSet
from sadik.client.updates import Only, Update
from sadik.env.backoff import Backoff
from sadik.env.tracebacks import copy_error
from sadik.errors import InvalidRequest, LimitReached, ProtocolError, SadikError, Unavailable
from sadik.kernels import digest

_Answer = TypeVar("_Answer")

_PAUSES: Final = Backoff(20, 500)
_STALE_READS_MAX: Final = 2
"""After this many stale reads the layout is refreshed: the bucket may now be strongly consistent."""
_STALE: Final = (
    "stale read: the cluster returned an older version of this key than this session has already seen"
)
_OPTION_MAX: Final = 1 << 48

Quorum: TypeAlias = int | Literal["local", "each"]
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

    # Reads.

    async def get(
        self, key: Key, *, r: Quorum | None = None, pr: int | None = None, timeout_ms: int | None = None
    ) -> Reply:
        """All values of a key and their context.

        Raises:
            StaleRead: The cluster shows less than this session has seen.
        """
        return _single_result(await self._read([key], {"R": r, "PR": pr}, self._cluster.deadline(timeout_ms)))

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
        return _all_results(await self._read(names, {"R": r, "PR": pr}, self._cluster.deadline(timeout_ms)))

    async def _read(
        self, keys: Sequence[Key], options: Mapping[str, Quorum | None], until: float
    ) -> dict[Key, Reply | SadikError]:
        names = [as_bytes(key, "a key") for key in keys]
        extra, may_be_stale = _options(options), options.get("R") == 1
        operations = [self._read_operation(name, extra, may_be_stale=may_be_stale) for name in names]
        # A read need not show writes that the session sees only after the read has begun.
        seen_by_key = [self._contexts.seen(name) for name in names]
        results: list[Reply | SadikError] = [_NOT_RUN] * len(names)
        left = list(range(len(names)))
        reads = 0
        while True:
            await self._cluster.run([operations[number] for number in left], until)
            now_ms = None
            for number in left:
                outcome, stale_before_ms = self._read_result(operations[number], seen_by_key[number])
                if now_ms is None and 0 < stale_before_ms < math.inf:
                    now_ms = await self._cluster_time_ms(operations[number], until)
                if isinstance(outcome, Reply) and stale_before_ms > (now_ms or 0):
                    self._cluster.stale += 1
                    operations[number].was_stale = True
                    outcome = StaleRead(_STALE, outcome)
                # A stale answer is more useful than the failure of the next node.
                if isinstance(outcome, (Reply, StaleRead)) or not isinstance(results[number], StaleRead):
                    results[number] = outcome
            left = [number for number in left if isinstance(results[number], StaleRead)]
            if not left:
                break
            loop = asyncio.get_running_loop()
            if self._cluster.is_strong and (
                weak_reads := [position for position in left if operations[position].may_be_stale]
            ):
                for number in weak_reads:
                    operations[number] = self._read_operation(names[number], (), may_be_stale=False)
                if loop.time() < until and self._cluster.is_open:
                    continue
            reads += 1
            if reads == _STALE_READS_MAX:
                self._cluster.refresh_soon()
            pause_s = _PAUSES.after(reads) / 1000
            if loop.time() + pause_s >= until or not self._cluster.is_open:
                break
            await asyncio.sleep(pause_s)
        for name, result, operation, seen in zip(names, results, operations, seen_by_key, strict=True):
            if isinstance(result, Reply) and self._checks_staleness(operation):
                self._contexts.on_read(name, result, seen)
            elif isinstance(result, Reply):
                self._contexts.replace(name, seen_in(result), result.context)
        return dict(zip(keys, results, strict=True))

    async def _cluster_time_ms(self, read: Operation, until: float) -> int:
        """Ask a replica of a key for its time, because the client's clock may be wrong. 0 if that fails."""
        operation = Operation(read.digest, encode([b"TIME"]), writes=False, key=read.key)
        if self._cluster.is_open:
            await self._cluster.run([operation], until)
        match operation.reply:
            case [bytes(seconds), bytes(microseconds)] if (seconds + microseconds).isdigit():
                return int(seconds or 0) * 1000 + int(microseconds or 0) // 1000
        return 0

    def _read_operation(self, name: bytes, extra: Sequence[bytes], *, may_be_stale: bool) -> Operation:
        # Nodes of earlier versions refuse RESOLVE, and no bucket of theirs has a resolver.
        request = encode([b"SADIK.GET", name, *extra, *[b"RESOLVE"] * self._cluster.has_resolver])
        return Operation(
            self._digest(name), request, writes=False, key=name, may_be_stale=may_be_stale, options=extra
        )

    def _checks_staleness(self, operation: Operation) -> bool:
        """Whether the reply to an operation must be checked for monotonicity."""
        is_strong = self._cluster.is_strong and not operation.may_be_stale
        return self._monotonic and not self._cluster.alone and not is_strong

    def _read_result(self, operation: Operation, seen: Seen) -> tuple[Reply | SadikError, float]:
        """Return the reply or the error of a read, and the nodes' time until which the reply is stale."""
        if operation.failure is not None:
            return operation.failure, 0
        try:
            reply = read_reply(operation.reply)
        except ProtocolError as error:
            return error, 0
        if not self._checks_staleness(operation):
            return reply, 0
        return reply, stale_until_ms(reply, seen, self._cluster.ttl_ms_min)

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
        return await self._write_one(key, _payload(value), context, only, options, until)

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
        payloads = {key: _payload(value) for key, value in by_key(values, "values").items()}
        return _all_results(
            await self._write(payloads, contexts, options, self._cluster.deadline(timeout_ms))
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
        return await self._write_one(key, None, context, only, {"W": w, "PW": pw}, until)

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
        gone = dict.fromkeys(several(keys, "keys"))
        return _all_results(
            await self._write(gone, contexts, {"W": w, "PW": pw}, self._cluster.deadline(timeout_ms))
        )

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
        async def read(until: float) -> Reply:
            return _single_result(await self._read([key], {}, until))

        async def write(value: bytes | None, context: bytes, only: Only, until: float) -> None:
            await self._write_one(
                key, value, context, only, {} if value is None else {"TTL_MS": ttl_ms}, until
            )

        return Update(self._cluster, read, write, timeout_ms)

    async def _write_one(
        self,
        key: Key,
        payload: bytes | None,
        context: bytes | None,
        only: Only | None,
        options: Mapping[str, Quorum | None],
        until: float,
    ) -> bytes | None:
        if only is not None and only not in get_args(Only):
            raise InvalidRequest(f"only must be 'new', 'known' or 'unchanged', not {only!r}")
        if only in ("new", "known"):
            # With an old context a delete would spare the value for which the condition holds.
            context = b""
        contexts = {} if context is None else {key: context}
        return _single_result(await self._write({key: payload}, contexts, options, until, only))

    async def _write(
        self,
        payloads: Mapping[Key, bytes | None],
        contexts: Mapping[Key, bytes] | None,
        options: Mapping[str, Quorum | None],
        until: float,
        only: Only | None = None,
    ) -> dict[Key, bytes | SadikError | None]:
        """Write each payload. None deletes its key, so public methods must refuse None as a value."""
        given = {} if contexts is None else by_key(contexts, "contexts")
        names = [as_bytes(key, "a key") for key in payloads]
        if len(set(names)) < len(names):
            raise InvalidRequest("duplicate key: the same key is given as both text and bytes")
        if unknown := [key for key in given if key not in payloads]:
            raise InvalidRequest(
                f"a context is given for {unknown[0]!r}, which is not among the keys to write"
            )
        extra = _options(options) + ([] if only is None else [b"ONLY", only.upper().encode()])
        operations = [
            self._write_operation(name, payload, given.get(key), extra)
            for name, (key, payload) in zip(names, payloads.items(), strict=True)
        ]
        try:
            await self._cluster.run(operations, until)
        except asyncio.CancelledError as cancelled:
            cancelled.add_note(
                f"the write {MAYBE_APPLIED}; use timeout_ms instead of cancelling, to get an error that "
                "reports the outcome"
            )
            raise
        results: dict[Key, bytes | SadikError | None] = {}
        for key, operation in zip(payloads, operations, strict=True):
            results[key] = self._write_result(operation, payloads[key] is None, options.get("TTL_MS"))
        return results

    def _write_operation(
        self, name: bytes, payload: bytes | None, context: bytes | None, extra: Sequence[bytes]
    ) -> Operation:
        """The operation for a write: SADIK.PUT, or SADIK.DEL if ``payload`` is None."""
        address = self._digest(name)
        covered = self._contexts.context(name) if context is None else as_bytes(context, "a context")
        if payload is None:
            arguments = [b"SADIK.DEL", name, covered]
        else:
            if len(payload) > self._cluster.limits.value_bytes_max:
                raise LimitReached(
                    f"value is too large: {len(payload)} bytes (limit {self._cluster.limits.value_bytes_max})"
                )
            arguments = [b"SADIK.PUT", name, covered, payload]
        hint = decode_hint(covered) if covered else None
        return Operation(
            address, encode([*arguments, *extra]), writes=True, hint=hint, key=name, options=extra
        )

    def _write_result(self, operation: Operation, is_delete: bool, ttl_ms: Any) -> bytes | SadikError | None:
        if operation.failure is not None:
            return operation.failure
        try:
            context = write_reply(operation.reply)
        except ProtocolError as error:
            return error
        if context is not None:
            keep = self._contexts.on_write if self._checks_staleness(operation) else self._contexts.replace
            keep(operation.key, seen_after(context, is_delete=is_delete, ttl_ms=ttl_ms), context)
        return context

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

    def _digest(self, name: bytes) -> bytes:
        return digest.address_digest(self._bucket, name)


_NOT_RUN: Final = Unavailable("not run")


def _payload(value: bytes | str) -> bytes:
    if value is None:
        raise InvalidRequest("a value must be bytes or text, not None; use `delete` to delete a key")
    return as_bytes(value, "a value")


def new_value(result: Any) -> bytes | None:
    """The result of the function of an update as a value; None deletes the key."""
    return None if result is None else as_bytes(result, "the result of an update's function")


def _options(options: Mapping[str, Quorum | None]) -> list[bytes]:
    """Check the options of a call, and encode them as pairs of command arguments."""
    arguments: list[bytes] = []
    for name, number in options.items():
        if number is None:
            continue
        by_site = " or 'local' or 'each'" if name in ("R", "W") else ""
        if not (by_site and number in ("local", "each")) and (
            type(number) is not int or not 1 <= number <= _OPTION_MAX
        ):
            raise InvalidRequest(f"{name.lower()} must be a positive whole number{by_site}, not {number!r}")
        arguments += (name.encode(), str(number).encode())
    return arguments


def _single_result(results: Mapping[Key, _Answer | SadikError]) -> _Answer:
    (answer,) = results.values()
    if isinstance(answer, SadikError):
        raise copy_error(answer)
    return answer


def _all_results(results: Mapping[Key, _Answer | SadikError]) -> dict[Key, _Answer]:
    done: dict[Key, _Answer] = {}
    failed: dict[Key, SadikError] = {}
    for key, answer in results.items():
        if isinstance(answer, SadikError):
            failed[key] = answer
        else:
            done[key] = answer
    if failed:
        raise ManyFailed(failed, done)
    return done
