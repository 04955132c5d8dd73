"""A session's gets, puts and deletes: encodes them, checks their replies, and keeps their contexts.

``session.py`` has the public methods and their guarantees. A call on one key and a call on many keys share
each step here, and differ only in how they run their operations.

This module is compiled (``key_requests.pxd``).
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, TypeAlias, TypeVar, get_args

from sadik.arguments import as_bytes, by_key
from sadik.causality.context import decode_hint
from sadik.client.answers import MAYBE_APPLIED, Key, ManyFailed, Reply, Sibling, StaleRead
from sadik.client.cluster import Cluster, Operation
from sadik.client.contexts import Contexts, Seen, seen_after, seen_in, stale_until_ms
from sadik.client.replies import ErrorReply, encode
from sadik.env.backoff import Backoff
from sadik.env.tracebacks import copy_error
from sadik.errors import InvalidRequest, LimitReached, ProtocolError, SadikError, Unavailable
from sadik.kernels import digest

_Answer = TypeVar("_Answer")

Quorum: TypeAlias = int | Literal["local", "each"]
Only: TypeAlias = Literal["new", "known", "unchanged"]
"""The condition of a write in a strongly consistent bucket."""
Options: TypeAlias = Mapping[str, Quorum | None]
"""The options of a call, by their names in the command. None means that an option is not given."""

_PAUSES: Final = Backoff(20, 500)
_STALE_READS_MAX: Final = 2
"""After this many stale reads the layout is refreshed: the bucket may now be strongly consistent."""
_STALE: Final = (
    "stale read: the cluster returned an older version of this key than this session has already seen"
)
_CANCELLED: Final = (
    f"the write {MAYBE_APPLIED}; use timeout_ms instead of cancelling, to get an error that reports the "
    "outcome"
)
_OPTION_MAX: Final = 1 << 48
_address_digest: Final = digest.address_digest
_NOT_RUN: Final = Unavailable("not run")


class _Read(Operation):
    """A get, with the state of its staleness check.

    Attributes:
        seen: What the session had seen when the read began. The read need not show later writes.
        result: The best result so far. A stale reply is more useful than the failure of the next node.
        stale_until_ms: The nodes' time until which the latest reply is stale; 0 if it is not.
    """

    seen: Seen
    result: Reply | SadikError
    stale_until_ms: float


class KeyRequests:
    """Runs the gets, puts and deletes of one session. ``until`` is a deadline in loop time."""

    def __init__(self, cluster: Cluster, bucket: bytes, contexts: Contexts, monotonic: bool) -> None:
        self._cluster = cluster
        self._bucket = bucket
        self._contexts = contexts
        self._monotonic = monotonic

    def _checks_staleness(self, operation: Operation) -> bool:
        """Whether the reply to an operation must be checked for monotonicity."""
        is_strong = self._cluster.is_strong and not operation.may_be_stale
        return self._monotonic and not self._cluster.is_single_node and not is_strong

    # Reads.

    async def read(self, key: Key, options: Options, until: float) -> Reply:
        read = self._new_read(as_bytes(key, "a key"), _arguments(options), options.get("R") == 1)
        await self._cluster.run_one(read, until)
        if self._record_attempt(read):
            await self._retry_stale([read], until)
        return _unwrap(self._finish_read(read))

    async def read_many(self, keys: Sequence[Key], options: Options, until: float) -> dict[Key, Reply]:
        extra, may_be_stale = _arguments(options), options.get("R") == 1
        reads = [self._new_read(as_bytes(key, "a key"), extra, may_be_stale) for key in keys]
        await self._cluster.run(reads, until)
        await self._retry_stale([read for read in reads if self._record_attempt(read)], until)
        return _unwrap_all({key: self._finish_read(read) for key, read in zip(keys, reads, strict=True)})

    def _new_read(self, name: bytes, extra: Sequence[bytes], may_be_stale: bool) -> _Read:
        read = _Read(_address_digest(self._bucket, name), self._get_command(name, extra), False, name)
        read.options, read.may_be_stale = extra, may_be_stale
        read.seen, read.result, read.stale_until_ms = self._contexts.seen(name), _NOT_RUN, 0
        return read

    def _get_command(self, name: bytes, extra: Sequence[bytes]) -> bytes:
        words = [b"SADIK.GET", name, *extra]
        # Nodes of earlier versions refuse RESOLVE, and no bucket of theirs has a resolver.
        if self._cluster.has_resolver:
            words.append(b"RESOLVE")
        return encode(words)

    def _record_attempt(self, read: _Read) -> bool:
        """Take the result of a read's latest attempt. Returns whether the best result may be stale."""
        read.stale_until_ms, failure = 0, read.failure
        if failure is None:
            try:
                reply = read.result = read_reply(read.reply)
            except ProtocolError as error:
                failure = error
            else:
                if self._checks_staleness(read):
                    read.stale_until_ms = stale_until_ms(reply, read.seen, self._cluster.ttl_ms_min)
                return read.stale_until_ms > 0
        if not isinstance(read.result, StaleRead):
            read.result = failure
        return isinstance(read.result, StaleRead)

    async def _retry_stale(self, reads: list[_Read], until: float) -> None:
        """Repeat stale reads on other nodes, until they are fresh or the deadline comes."""
        cluster, pauses = self._cluster, 0
        while reads := await self._confirm_stale(reads, until):
            pause_s = 0.0
            if cluster.is_strong and (weak_reads := [read for read in reads if read.may_be_stale]):
                for read in weak_reads:
                    self._direct_to_leader(read)
            else:
                pauses += 1
                pause_s = _PAUSES.after(pauses) / 1000
                if pauses == _STALE_READS_MAX:
                    cluster.refresh_soon()
            if asyncio.get_running_loop().time() + pause_s >= until or not cluster.is_open:
                return
            await asyncio.sleep(pause_s)
            await cluster.run(reads, until)
            reads = [read for read in reads if self._record_attempt(read)]

    async def _confirm_stale(self, reads: list[_Read], until: float) -> list[_Read]:
        """Give ``StaleRead`` to the reads that lack unexpired values. Returns all reads with that result."""
        expiring = [read for read in reads if 0 < read.stale_until_ms < math.inf]
        now_ms = await self._cluster_time_ms(expiring[0], until) if expiring else 0
        for read in reads:
            if isinstance(read.result, Reply) and read.stale_until_ms > now_ms:
                self._cluster.stale += 1
                read.was_stale, read.result = True, StaleRead(_STALE, read.result)
        return [read for read in reads if isinstance(read.result, StaleRead)]

    async def _cluster_time_ms(self, read: _Read, until: float) -> int:
        """Ask a replica of a key for its time, because the client's clock may be wrong. 0 if that fails."""
        operation = Operation(read.digest, encode([b"TIME"]), writes=False, key=read.key)
        if self._cluster.is_open:
            await self._cluster.run_one(operation, until)
        match operation.reply:
            case [bytes(seconds), bytes(microseconds)] if (seconds + microseconds).isdigit():
                return int(seconds or 0) * 1000 + int(microseconds or 0) // 1000
        return 0

    def _direct_to_leader(self, read: _Read) -> None:
        """Turn a read with R=1 into a linearizable one."""
        read.request, read.options = self._get_command(read.key, ()), ()
        read.may_be_stale = read.was_stale = False
        read.tried.clear()

    def _finish_read(self, read: _Read) -> Reply | SadikError:
        """Keep the context of a read, and return its result."""
        result = read.result
        if isinstance(result, Reply):
            if self._checks_staleness(read):
                self._contexts.on_read(read.key, result, read.seen)
            else:
                self._contexts.replace(read.key, seen_in(result), result.context)
        return result

    # Writes. A payload of None deletes its key.

    async def write(
        self,
        key: Key,
        payload: bytes | None,
        context: bytes | None,
        only: Only | None,
        options: Options,
        until: float,
    ) -> bytes | None:
        extra = _arguments(options)
        if only is not None:
            if only not in get_args(Only):
                raise InvalidRequest(f"only must be 'new', 'known' or 'unchanged', not {only!r}")
            extra += (b"ONLY", only.upper().encode())
            if only != "unchanged":
                # With an old context a delete would spare the value for which the condition holds.
                context = b""
        write = self._new_write(as_bytes(key, "a key"), payload, context, extra)
        try:
            await self._cluster.run_one(write, until)
        except asyncio.CancelledError as cancelled:
            cancelled.add_note(_CANCELLED)
            raise
        return _unwrap(self._finish_write(write, payload is None, options.get("TTL_MS")))

    async def write_many(
        self,
        payloads: Mapping[Key, bytes | None],
        contexts: Mapping[Key, bytes] | None,
        options: Options,
        until: float,
    ) -> dict[Key, bytes | None]:
        given = {} if contexts is None else by_key(contexts, "contexts")
        names = {key: as_bytes(key, "a key") for key in payloads}
        if len(set(names.values())) < len(names):
            raise InvalidRequest("duplicate key: the same key is given as both text and bytes")
        if unknown := [key for key in given if key not in payloads]:
            raise InvalidRequest(
                f"a context is given for {unknown[0]!r}, which is not among the keys to write"
            )
        extra, ttl_ms = _arguments(options), options.get("TTL_MS")
        writes = {key: self._new_write(names[key], payloads[key], given.get(key), extra) for key in payloads}
        try:
            await self._cluster.run(list(writes.values()), until)
        except asyncio.CancelledError as cancelled:
            cancelled.add_note(_CANCELLED)
            raise
        return _unwrap_all(
            {key: self._finish_write(write, payloads[key] is None, ttl_ms) for key, write in writes.items()}
        )

    def _new_write(
        self, name: bytes, payload: bytes | None, context: bytes | None, extra: Sequence[bytes]
    ) -> Operation:
        address = _address_digest(self._bucket, name)
        covered = self._contexts.context(name) if context is None else as_bytes(context, "a context")
        if payload is None:
            words = [b"SADIK.DEL", name, covered, *extra]
        elif len(payload) > (longest := self._cluster.limits.value_bytes_max):
            raise LimitReached(f"value is too large: {len(payload)} bytes (limit {longest})")
        else:
            words = [b"SADIK.PUT", name, covered, payload, *extra]
        write = Operation(address, encode(words), True, name)
        write.options, write.hint = extra, decode_hint(covered)
        return write

    def _finish_write(self, write: Operation, is_delete: bool, ttl_ms: Any) -> bytes | SadikError | None:
        """Keep the context of a write, and return it, or the write's error."""
        if write.failure is not None:
            return write.failure
        try:
            context = write_reply(write.reply)
        except ProtocolError as error:
            return error
        if context is not None:
            written = seen_after(context, is_delete=is_delete, ttl_ms=ttl_ms)
            if self._checks_staleness(write):
                self._contexts.on_write(write.key, written, context)
            else:
                self._contexts.replace(write.key, written, context)
        return context


def _arguments(options: Options) -> list[bytes]:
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


def read_reply(reply: object) -> Reply:
    """Decode the reply to SADIK.GET.

    Raises:
        ProtocolError: The reply has another form.
    """
    if isinstance(reply, list) and 2 <= len(reply) <= 3:
        context, values, resolved = reply[0], reply[1], reply[2] if len(reply) == 3 else None
        is_valid = resolved is None or isinstance(resolved, (bytes, ErrorReply))
        if is_valid and isinstance(context, bytes) and isinstance(values, list):
            return Reply(tuple([_sibling(value) for value in values]), context, resolved)
    raise ProtocolError("the node sent an invalid reply to SADIK.GET")


def _sibling(value: object) -> Sibling:
    if isinstance(value, list) and len(value) == 3:
        payload, stamp_ms, expires_at_ms = value
        if isinstance(payload, bytes) and isinstance(stamp_ms, int) and isinstance(expires_at_ms, int):
            return Sibling(payload, stamp_ms, None if expires_at_ms < 0 else expires_at_ms)
    raise ProtocolError("the node sent an invalid reply to SADIK.GET")


def write_reply(reply: object) -> bytes | None:
    """The answer to SADIK.PUT and SADIK.DEL: the new context, or None where siblings remain.

    Raises:
        ProtocolError: The reply has another form.
    """
    if reply is None or isinstance(reply, bytes):
        return reply
    raise ProtocolError(f"the node sent an invalid reply to a write; it {MAYBE_APPLIED}")


def _unwrap(result: _Answer | SadikError) -> _Answer:
    if isinstance(result, SadikError):
        raise copy_error(result)
    return result


def _unwrap_all(results: Mapping[Key, _Answer | SadikError]) -> dict[Key, _Answer]:
    done = {key: result for key, result in results.items() if not isinstance(result, SadikError)}
    failed = {key: result for key, result in results.items() if isinstance(result, SadikError)}
    if failed:
        raise ManyFailed(failed, done)
    return done
