"""WATCH: optimistic locking, where EXEC runs only if the watched keys are unchanged.

WATCH fetches a *mark* of each key from the key's coordinator (SADIK.MARK). A mark is a version number that
lasts until the key changes (``features/collections/watch_marks.py``). An atomic EXEC compares the marks in
the same transaction as its commands.

The client must not read an older state than the marked one, or EXEC would overwrite a write that it has not
seen. Its connection therefore reads watched keys on their coordinator. For reads on other connections, WATCH
replicates the key's record if read quorums may miss it (``features/transactions/write_back.py``).

A non-atomic EXEC takes a *guard*, an advisory lock, on each watched key at the key's coordinator
(SADIK.GUARD). It then compares the marks, runs its commands, and releases the guards. A transaction that
finds a guard taken fails. So of two transactions that have watched the same state of a key, only one changes
it. A write without WATCH takes no guard, and may land between the comparison and the commands.

This module is compiled (``watching.pxd``).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Interruption
from sadik.commands.core.error_replies import raise_if_error
from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.services import Services
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import OK, Failure, Reply, unwrapped
from sadik.commands.execution.admission import job_of, note_outcome
from sadik.errors import LimitReached, SadikError
from sadik.features.access.permissions import Permission
from sadik.features.collections.watch_guards import ANY_GUARD, NO_GUARD
from sadik.features.transactions.interface import COORDINATOR, ONE_NODE
from sadik.kernels import typed
from sadik.node.data.records import Record

Address = tuple[bytes, bytes]
"""The address of a key: its bucket and its name."""

KEYS_MAX: Final = 1024
"""Keys that one connection may watch."""
_ASK_MS: Final = 1000


def _mark_of(call: Call, record: Record) -> str:
    transaction = call.transaction
    if record in transaction.keys_written(0, len(transaction.log)):
        # An earlier command in this run has written the key. The mark changes only at its commit, so rerun
        # then.
        raise Interruption
    transaction.is_fragile = True
    if record.kind and (transaction.needs_quorum or record.kind in (typed.SET, typed.SORTED)):
        # Loading the collection fetches the elements that other nodes have written. Also, only a cached
        # collection can show that a write has left a member unchanged.
        with suppress(LimitReached):
            transaction.whole_collection(record, record.kind)
    return call.replication.watch_mark(record)


def mark(call: Call) -> Reply:
    """SADIK.MARK key, which only nodes send."""
    return _mark_of(call, call.record)


async def _fetch_mark(call: Call, address: Address) -> str:
    """The mark of a key at its coordinator."""
    services, session = call.server.node, _session_for(call, address)
    bucket = services.buckets.get(address[0])
    remote_mark = await services.replication_of(address[0]).remote_watch_mark(
        bucket, address[1], call.options
    )
    if remote_mark is not None:
        return remote_mark
    job = job_of(session, MARK, [b"SADIK.MARK", address[1]])
    return str(raise_if_error((await call.server.executor.run_jobs(session, [job]))[0]))


def _session_for(call: Call, address: Address) -> Session:
    session = call.session.for_parts()
    session.bucket = address[0]
    return session


def are_unchanged(call: Call, watched: Mapping[Address, str]) -> bool:
    """Whether watched keys are as they were, and no other transaction holds one of their guards."""
    records = [(call.transaction.key(key), known) for (_, key), known in watched.items()]
    # Check every key without short-circuiting, so that one round trip to the replicas validates all.
    are_same = [
        _has_mark(call, record, known) and not call.transaction.is_guarded(record)
        for record, known in records
    ]
    return all(are_same)


def _has_mark(call: Call, record: Record, known: str) -> bool:
    """Whether a key still has the mark ``known``.

    The bucket may have switched to a single coordinator since WATCH. The key's previous coordinator then
    still has the mark, and is asked for it. It reads from R replicas, so it sees all changes up to this
    node's own mark.
    """
    current, services = _mark_of(call, record), call.server.node
    if current == known or services.collections.marks.is_own(known):
        return current == known
    if (earlier := services.routing.earlier_coordinator(record.bucket, record.key)) is None:
        return False

    async def marks() -> tuple[str, Reply]:
        with suppress(SadikError):
            words = [b"SADIK.MARK", record.key]
            return current, await call.server.executor.forwarding.ask(earlier, words, _ASK_MS, record.bucket)
        return current, None

    return call.fetched((record.digest, known), marks) == (current, known)


def prepare(server: Services, pipeline: Pipeline, job: Job) -> None:
    """Prepare a WATCH job. With one key it usually runs like SADIK.MARK; otherwise it needs a task."""
    session, services = pipeline.session, server.node
    pipeline.has_watches = True
    if (
        len(job.keys) > 1
        or session.queue is not None
        or len(session.watched) + len(pipeline.jobs) > KEYS_MAX
        or services.buckets.is_strong(session.bucket)
    ):
        job.is_awaited = pipeline.is_closed = True
    else:
        # A later UNWATCH replaces ``session.watched``, so this mark then goes into a discarded dict.
        job.then = partial(_keep_mark, session.watched, session.bucket)


def read_at_coordinator(server: Services, session: Session, job: Job) -> None:
    """Route a read to the coordinator of its first watched key. Other replicas may lack the marked state."""
    watched = [key for key in job.keys if (session.bucket, key) in session.watched]
    if watched and not server.node.buckets.is_strong(session.bucket):
        job.written, job.need = watched[:1], COORDINATOR


def _keep_mark(watched: dict[Address, str], bucket: bytes, job: Job, reply: Reply) -> Reply:
    if isinstance(reply, Failure):
        return reply
    watched.setdefault((bucket, job.keys[0]), str(reply))
    return OK


async def watch(call: Call) -> Reply:
    """WATCH key [key ...]."""
    session = call.session
    if session.queue is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    new = [
        address
        for key in set(call.arguments[1:])
        if (address := (session.bucket, key)) not in session.watched
    ]
    if len(session.watched) + len(new) > KEYS_MAX:
        raise LimitReached(f"a connection can watch at most {KEYS_MAX} keys")
    marks = [_fetch_mark(call, address) for address in sorted(new)]
    # ``gather`` makes a task of each, which costs more than the mark of one key.
    states = [await marks[0]] if len(marks) == 1 else await asyncio.gather(*marks)
    session.watched |= zip(sorted(new), states, strict=True)
    return OK


def unwatch(call: Call) -> Reply:
    """UNWATCH."""
    call.session.watched, call.session.queue_failed = {}, False
    return OK


def note_failures(pipeline: Pipeline) -> None:
    """Make the next EXEC abort if a WATCH has failed since the pipeline's last UNWATCH."""
    for job in reversed(pipeline.jobs):
        if job.command is WATCH:
            note_outcome(pipeline.session, WATCH, job.reply)
        elif job.command is not None and job.command.is_watch_command:
            return


@asynccontextmanager
async def unchanged(call: Call, watched: Mapping[Address, str]) -> AsyncIterator[bool]:
    """Hold the guards of the watched keys, and yield whether all keys are unchanged.

    Raises:
        SadikError: A key cannot be compared.
    """

    async def ask(address: Address, *arguments: bytes) -> Reply:
        words = [b"SADIK.GUARD", address[1], *arguments]
        return (await call.server.executor.execute(_session_for(call, address), [words], is_part=True))[0]

    async def release(address: Address, guard_id: int) -> None:
        # A coordinator of an older release has given no id, and would reject one.
        arguments = [] if guard_id == ANY_GUARD else [b"%d" % guard_id]
        await ask(address, b"RETURN", *arguments)

    # A user who may only read a key changes nothing there, and needs no guard.
    guarded = [address for address in watched if call.session.user.may(Permission.WRITE, address[0])]
    taken: dict[Address, int] = {}
    try:
        # All clients lock in the same order, so that one of two competing transactions gets all its guards.
        for address in sorted(guarded):
            if isinstance(reply := await ask(address, b"TAKE"), Failure):
                raise CommandError(
                    f"EXECABORT Transaction discarded: checking a watched key failed with {reply.code}"
                )
            if (guard_id := unwrapped(reply)) == NO_GUARD:
                break
            taken[address] = guard_id
        yield len(taken) == len(guarded) and list(watched.values()) == await asyncio.gather(
            *(_fetch_mark(call, address) for address in watched)
        )
    except asyncio.CancelledError:
        # The node is stopping, and the guards expire by themselves.
        taken.clear()
        raise
    finally:
        await asyncio.gather(*(release(address, guard_id) for address, guard_id in taken.items()))


def guard(call: Call) -> Reply:
    """SADIK.GUARD key {TAKE | RETURN [id]}. TAKE gives the guard's id, or 0 if another transaction has it."""
    transaction, record, word = call.transaction, call.record, option_word(call.arguments[2])
    rest = call.arguments[3:]
    if word == b"TAKE" and not rest:
        return NO_GUARD if transaction.is_guarded(record) else transaction.take_guard(record)
    if word != b"RETURN" or len(rest) > 1:
        raise CommandError(SYNTAX_ERROR)
    transaction.release_guard(record, parse_integer(rest[0]) if rest else ANY_GUARD)
    return 1


_FLAGS: Final = ("noscript", "loading", "stale", "fast")

WATCH: Final = Command(
    *("watch", -2, ("noscript", "stale", "fast"), 1, -1, 1, "transactions", "2.2.0"),
    "Makes EXEC fail if a key changes.",
    mark,
    awaited=watch,
    need=COORDINATOR,
    right=Permission.READ,
)
ROWS: Final = (
    WATCH,
    Command(
        *("unwatch", 1, _FLAGS, 0, 0, 0, "transactions", "2.2.0", "Stops watching all keys.", unwatch),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("sadik.guard", -3, ("write", "noscript"), 1, 1, 1, "sadik", "0.3.0"),
        "Locks a watched key against other transactions that watch it.",
        guard,
        need=ONE_NODE,
    ),
)
MARK: Final = Command(
    *("sadik.mark", 2, ("noscript",), 1, 1, 1, "sadik", "0.3.0", "Returns a key's WATCH marker.", mark),
    need=COORDINATOR,
    right=Permission.READ,
)
