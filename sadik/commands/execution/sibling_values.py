"""Values with their siblings, contexts and metadata, as HTTP reads and writes them.

Both are operations of a batch (``context_batches.py``). If they need a handler, a write is the command
SADIK.WRITE, and a read is a function that stays on this node, so it can return any object.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, cast

import msgspec

from sadik.client.answers import failure_of
from sadik.client.replies import ErrorReply
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.job import Job, Operation
from sadik.commands.core.services import Services
from sadik.commands.core.session import Session
from sadik.commands.core.values import NOT_RUN, Failure, Reply, Special
from sadik.commands.execution.admission import job_of
from sadik.commands.handlers import sadik_commands
from sadik.commands.handlers.keyspace.dumps import ADD, ENTRIES, FILL, Dump
from sadik.comms.messages import decoded, encode
from sadik.errors import SadikError
from sadik.features.transactions.calls import WriteReply, WriteRequest
from sadik.features.transactions.conditions import Condition, version_of
from sadik.features.transactions.interface import THIS_NODE
from sadik.kernels import batch as columns
from sadik.kernels import digest, versions
from sadik.node.coordinator.context_operations import decode_siblings
from sadik.node.coordinator.writes import check_payload, encode_put
from sadik.node.data.records import Record
from sadik.node.quorums.options import DEFAULT, RequestOptions


class ReadOutcome(msgspec.Struct, frozen=True):
    """Live siblings, newest first, and the context a following write hands back.

    ``context`` is text-safe bytes, and is ``b""`` only if nothing is known of the key. A deleted or flushed
    key has a context, but no siblings. Counters, and values in strongly consistent buckets, have a
    ``version``.
    """

    siblings: list[versions.Value]
    context: bytes
    version: bytes = b""


class Entries(NamedTuple):
    """About 2 MiB of a list or stream at most. ``words`` alternates positions and values."""

    is_last: bool
    words: list[bytes]


class _ReadResult(Special):
    """Carries any Python object from a read handler, in place of a reply."""

    __slots__ = ()


def _read_result(answer: bytes) -> Reply:
    siblings, context = decode_siblings(answer)
    # Only the handler computes the version of a counter.
    return NOT_RUN if siblings and siblings[0].kind else _ReadResult(ReadOutcome(siblings, context))


def _write_reply(context: bytes) -> bytes:
    return encode(WriteReply(context or None, b""))


_LOOK = Command(
    "sadik.look",
    -1,
    ("readonly",),
    1,
    -1,
    1,
    "sadik",
    "0.3.0",
    "Reads keys on behalf of this node.",
    lambda call: None,
)


class SiblingValues:
    """Reads and writes values. Errors are raised with all of their fields."""

    def __init__(self, server: Services) -> None:
        self._server = server

    async def entries_after(self, records: Sequence[Record], position: bytes) -> list[Entries]:
        """The next entries of some lists or streams of one bucket, read in one batch."""
        jobs = []
        for record in records:
            job = Job(ENTRIES, [b"SADIK.ENTRIES", record.key, b"%d" % record.kind, position], [record.key])
            job.written, job.need = job.keys, ENTRIES.need
            jobs.append(job)
        found = []
        for reply in await self._run(Session.of_http(records[0].bucket), jobs):
            if isinstance(reply, Failure):
                sadik_commands.write_reply_or_raise(reply)
            assert isinstance(reply, list)
            found.append(Entries(bool(reply[0]), reply[1:]))
        return found

    async def look[T](
        self,
        bucket: bytes,
        keys: Sequence[bytes],
        options: RequestOptions,
        handler: Callable[[Call], T],
        operation: Operation | None = None,
    ) -> T:
        """The result of a function that reads some keys. The function may run several times."""
        job = Job(_LOOK, [], list(keys))
        job.options, job.need, job.written = options, THIS_NODE, job.keys[:1]
        job.operation, job.first_arguments = operation, [b"SADIK.LOOK", *keys]
        job.handler = lambda call: _ReadResult(handler(call))
        [reply] = await self._run(Session.of_http(bucket), [job])
        if isinstance(reply, Failure):
            sadik_commands.write_reply_or_raise(reply)
        assert isinstance(reply, _ReadResult)
        found: T = reply.value
        return found

    async def read(self, bucket: bytes, key: bytes, options: RequestOptions) -> ReadOutcome:
        """Live siblings and context of a key.

        Raises:
            CorruptRecord: The key has a record, but no replica can read it.
            InvalidRequest: A bad address, or a quorum beyond the effective N.
            QuorumMissed: Fewer than R replicas answered.
        """

        def read(call: Call) -> ReadOutcome:
            record = call.record
            has_version = call.replication.is_linearizable or record.view.total is not None
            version = version_of(record) if has_version else b""
            return ReadOutcome(record.siblings(), call.server.node.contexts.encode(record), version)

        # This raises the error of a key that is too long.
        digest.address_name(bucket, key)
        return await self.look(bucket, [key], options, read, (columns.CONTEXT_GET, b"", _read_result))

    async def write(
        self,
        bucket: bytes,
        key: bytes,
        payload: bytes | None,
        *,
        context: bytes | None,
        metadata: bytes,
        options: RequestOptions,
        condition: Condition | None = None,
    ) -> WriteReply:
        """Store a value that replaces the siblings of ``context``, or is a new sibling without one.

        Raises:
            ConditionFailed: The condition does not hold. Only strongly consistent buckets accept one.
            InvalidContext, LimitReached, ClockError, StorageError: ``maybe_applied`` tells whether the write
                may have happened.
            Unavailable: Too few replicas have stored the write in time, as durably as their mode promises.
        """
        if options is not DEFAULT:
            self._server.node.routing.check_options(bucket, options)
        # This raises the error of a key that is too long.
        digest.address_name(bucket, key)
        check_payload(payload, self._server.value_bytes_max)
        quorums, times = (options.w, options.pw), (options.timeout_ms or 0, options.ttl_ms)
        request = WriteRequest(bucket, key, payload, context, metadata, *quorums, *times, 0, condition)
        session = Session.of_http(bucket)
        job = job_of(session, sadik_commands.WRITE, sadik_commands.words_of_write(request))
        if condition is None:
            job.operation = columns.CONTEXT_PUT, encode_put(context or b"", payload, metadata), _write_reply
        [reply] = await self._run(session, [job])
        return decoded(sadik_commands.write_reply_or_raise(reply), WriteReply)

    async def import_pages(
        self, bucket: bytes, pages: Sequence[tuple[bytes, Dump]]
    ) -> list[int | SadikError]:
        """Write one page of each of some keys. Returns each reply (``imports.store_page``) or error."""
        # The memory limit and admission control accept or refuse a key with its first page.
        is_admitted = not any(page.step is None or page.step.is_first for _, page in pages)
        session, command = Session.of_http(bucket), FILL if is_admitted else ADD
        jobs = [job_of(session, command, [command.word.upper(), key, encode(page)]) for key, page in pages]
        return [
            reply.cause or failure_of(ErrorReply(reply.value))
            if isinstance(reply, Failure)
            else cast("int", reply)
            for reply in await self._server.executor.run_jobs(session, jobs, is_admitted=is_admitted)
        ]

    async def import_page(self, bucket: bytes, key: bytes, page: Dump) -> int:
        """Write one page, like ``import_pages``. Raises its error."""
        results = await self.import_pages(bucket, [(key, page)])
        if isinstance(results[0], SadikError):
            raise cast("SadikError", results.pop())
        return results[0]

    async def delete(
        self,
        bucket: bytes,
        key: bytes,
        *,
        context: bytes | None,
        options: RequestOptions,
        condition: Condition | None = None,
    ) -> WriteReply:
        """Record a delete of what ``context`` has seen. Raises as ``write``."""
        return await self.write(
            bucket, key, None, context=context, metadata=b"", options=options, condition=condition
        )

    def _run(self, session: Session, jobs: list[Job]) -> Awaitable[list[Reply]]:
        return self._server.executor.run_jobs(session, jobs, is_admitted=False)
