"""MULTI, EXEC and DISCARD.

MULTI queues commands in the session. At EXEC, ``Executor`` calls ``prepare``, which picks one of two modes.

**Atomic** (``run_as_one_step``), if all written keys have the same coordinator. In a strongly consistent
bucket, all keys must be in one partition. The client's node forwards the commands and the marks of the
watched keys to the coordinator as SADIK.EXEC. There they run as one *step*: one job in one commit, so no
update interleaves and no reader sees half of them. The coordinator publishes the transaction's messages after
the commit (``commit_order.py``). Other keyless commands, such as PING, run afterwards on the client's node.

**Sequential** (``run_in_order``), in all other cases. The commands run one after the other, and other clients
may interleave. An EXEC in an eventually consistent bucket also falls back to this mode if it reads and writes
too many bytes for one commit, or contains a command with its own quorums or timeout.

A failing command does not stop the commands after it. An error while queueing, such as an unknown command,
makes EXEC reject all commands, as in Redis. Only WATCH makes EXEC return null (``watching.py``).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Final

from sadik.commands.core.call import Call, run_command
from sadik.commands.core.command import PUBLISHES, Command, NeedsTask
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.footprint import check_footprint
from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.reply_limit import output_limit
from sadik.commands.core.services import Services
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import NO_ARRAY, NOT_RUN, OK, Failure, Reply, size_of
from sadik.commands.execution.commit_order import check_message
from sadik.commands.handlers import watching
from sadik.commands.handlers.cross_partition import CROSS_SLOT, cross_slot_error
from sadik.commands.handlers.lua.script_run import CommitScope
from sadik.comms.messages import Packed, decoded, encode
from sadik.errors import LimitReached, SadikError
from sadik.features.access.permissions import Permission
from sadik.features.transactions.interface import COORDINATOR, LIST_READER
from sadik.node.quorums.options import DEFAULT

_DEFERRED_COMMANDS: Final = frozenset({"echo", "ping", "time", "unwatch", *PUBLISHES})
"""Commands without keys that may run after the other commands of their transaction."""
_ALIVE_EVERY: Final = 1024

_WATCHED: Final = "the watched keys and the transaction's keys"


class ForwardedExec(Packed, array_like=True, frozen=True):
    """The argument of SADIK.EXEC: each watched key with its mark, and the commands."""

    states: list[tuple[bytes, str]]
    commands: list[list[bytes]]


def multi(call: Call) -> Reply:
    """MULTI."""
    if call.session.queue is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    call.session.queue = []
    call.session.queue_bytes = 0
    return OK


def discard(call: Call) -> Reply:
    """DISCARD."""
    if call.session.queue is None:
        raise CommandError("ERR DISCARD without MULTI")
    leave(call.session)
    return OK


def leave(session: Session) -> None:
    """End MULTI, and drop the queue and the watched keys."""
    session.watched = {}
    session.queue = None
    session.queue_bytes = 0
    session.queue_failed = False


def _keeping_alive[Item](server: Services, commands: list[Item]) -> Iterator[Item]:
    """Yield the commands of a transaction, and send keep-alives so that no peer suspects this node."""
    for first in range(0, len(commands), _ALIVE_EVERY):
        if first:
            server.node.peers.keep_alive()
        yield from commands[first : first + _ALIVE_EVERY]


def prepare(server: Services, pipeline: Pipeline, job: Job) -> None:
    """Fill in the commands, keys and execution mode of an EXEC or SADIK.EXEC job, or its error."""
    session = pipeline.session
    try:
        if job.keys:
            atomic = decoded(job.arguments[2], ForwardedExec)
            commands, watched = atomic.commands, {(session.bucket, key): mark for key, mark in atomic.states}
        else:
            commands, watched = _take_queue(server, session)
            job.then = partial(_with_other_replies, server, session)
    except SadikError as failure:
        job.reply = refusal(failure)
        return
    job.watched = watched
    job.inner = [server.executor.admit(session, words) for words in _keeping_alive(server, commands)]
    session.last_command = job.command.word
    keys = {key: None for _, key in watched}
    written, is_blind = dict(keys), not keys
    for queued in _keeping_alive(server, data_commands(job)):
        keys.update(dict.fromkeys(queued.keys))
        is_blind &= queued.is_blind
        if queued.options is not DEFAULT and replace(queued.options, ttl_ms=None) != job.options:
            # An atomic EXEC has one set of quorums. A strongly consistent bucket uses a majority anyway.
            job.is_awaited = not server.node.replication_of(session.bucket).is_linearizable
        if queued.writes:
            written.update(dict.fromkeys(queued.written))
    job.keys = list(keys | written)
    job.writes, job.is_blind = any(queued.writes for queued in job.inner), is_blind
    job.written, job.need = list(written) or job.keys[:1], COORDINATOR if written else LIST_READER
    if (
        not job.keys
        or _non_atomic_command(job) is not None
        or any(bucket != session.bucket for bucket, _ in watched)
    ):
        # The commands may change the session, so no later command is admitted before they have run.
        job.is_awaited = pipeline.is_closed = True


def _take_queue(
    server: Services, session: Session
) -> tuple[list[list[bytes]], dict[tuple[bytes, bytes], str]]:
    commands, failed, watched = session.queue, session.queue_failed, session.watched
    if commands is None:
        raise CommandError("ERR EXEC without MULTI")
    leave(session)
    if failed:
        raise CommandError("EXECABORT Transaction discarded because of previous errors.")
    server.charge_transaction(session, commands)
    return commands, watched


def data_commands(job: Job) -> list[Job]:
    """The queued commands of an EXEC that access data."""
    return [queued for queued in job.inner or () if queued.command is not None and queued.command.uses_data]


def step_commands(job: Job) -> list[Job]:
    """The queued commands that run on the coordinator: data commands, PUBLISH and SPUBLISH."""
    inner = [queued for queued in job.inner or () if queued.command is not None]
    return [queued for queued in inner if queued.command.uses_data or queued.command.name in PUBLISHES]


def _non_atomic_command(job: Job) -> Command | None:
    """The first queued command that prevents atomic execution, or None."""
    for queued in job.inner or ():
        command = queued.command
        if command is None or command.name in _DEFERRED_COMMANDS:
            continue
        if (
            not command.uses_data
            or queued.is_awaited
            or command.handler is run_as_one_step
            or (command.is_script and not queued.keys)
        ):
            return command
    return None


def words_of(job: Job, commands: list[list[bytes]]) -> list[bytes]:
    """Build the SADIK.EXEC command that forwards an EXEC to the coordinator of its keys."""
    marks = [(key, mark) for (_, key), mark in (job.watched or {}).items()]
    return [b"SADIK.EXEC", job.written[0], encode(ForwardedExec(marks, commands))]


def run_as_one_step(call: Call) -> Reply:
    """EXEC and SADIK.EXEC key transaction: runs the ``step_commands`` atomically, and returns replies."""
    job, transaction, server = call.job, call.transaction, call.server
    if job.watched and not watching.are_unchanged(call, job.watched):
        return NO_ARRAY
    transaction.is_dependent = bool(job.watched)
    replies: list[Reply] = []
    bytes_left = server.limits.output_bytes_max
    used_first, log_first = len(transaction.used), len(transaction.log)
    size_max = transaction.size + 2 * transaction.read_bytes_max

    def check_size() -> None:
        """Limit the transaction's size. It is all in memory, and must fit into a replica's send queue."""
        nonlocal size_max
        if transaction.size <= size_max:
            return
        if not call.replication.is_linearizable:
            raise NeedsTask
        server.node.peers.keep_alive()
        size_max = check_footprint(transaction, used_first, log_first, 4 * transaction.read_bytes_max, True)

    confinement = CommitScope(call, job.written[0])
    confinement.begin()
    try:
        for queued in _keeping_alive(server, step_commands(job)):
            if not queued.command.uses_data:
                replies.append(_publish_later(call, queued))
                continue
            check_size()
            transaction.on_progress = check_size
            reply = run_command(server, call.pipeline, call.session, transaction, job, queued)
            if isinstance(reply, Failure) and reply.code == CROSS_SLOT and call.replication.is_linearizable:
                raise CommandError(reply.value)
            if (bytes_left := bytes_left - size_of(reply)) < 0:
                limit = output_limit(server.limits.output_bytes_max)
                raise LimitReached(f"the replies of this transaction exceed {limit}; nothing was done")
            replies.append(reply)
    except SadikError:
        job.later = None
        raise
    finally:
        transaction.on_progress = None
        confinement.end()
    return replies


def _publish_later(call: Call, publish: Job) -> Reply:
    """Defer a PUBLISH until after the commit. The client's node fills in the number of subscribers."""
    try:
        check_message(call.server, publish.arguments)
    except SadikError as failure:
        return refusal(failure)
    call.job.later = call.job.later or []
    call.job.later.append(publish.arguments)
    return 0


def _with_other_replies(server: Services, session: Session, job: Job, reply: Reply) -> Reply:
    """On the client's node, run the keyless commands and merge their replies into the coordinator's.

    After CROSSSLOT it returns ``NOT_RUN``, so that the EXEC falls back to ``run_in_order``.
    """
    if isinstance(reply, Failure) and reply.code == CROSS_SLOT:
        return NOT_RUN
    if not isinstance(reply, list) or job.inner is None:
        return reply
    step_replies = iter(reply)
    for queued in job.inner:
        if queued.command is None:
            assert isinstance(queued.reply, Failure), "commands are never queued during EXEC"
            server.instruments.error(queued.reply)
        elif queued.command.uses_data:
            queued.reply = next(step_replies)
        elif queued.command.name in PUBLISHES:
            queued.reply = next(step_replies)
            if not isinstance(queued.reply, Failure):
                channel, is_sharded = queued.arguments[1], queued.command.name == "spublish"
                queued.reply = server.pubsub.count_receivers(channel, session.bucket, is_sharded=is_sharded)
        else:
            queued.reply = server.executor.run_keyless(session.for_parts(session.protocol), queued)
    return [queued.reply for queued in job.inner]


async def run_in_order(call: Call) -> Reply:
    """Run the commands of an EXEC one after the other, because they cannot run atomically."""
    job, session = call.job, call.session
    commands, watched = [queued.arguments for queued in job.inner or ()], job.watched
    obstacle = _non_atomic_command(job)
    if job.command.first_key and call.replication.is_linearizable:
        raise cross_slot_error(call, _WATCHED, "; nothing was done")
    if obstacle is None:
        session = session.for_parts(session.protocol)
    if not watched:
        return await call.server.executor.execute(session, commands)
    if call.replication.is_linearizable:
        if obstacle is not None:
            raise CommandError(
                f"EXECABORT {obstacle.name} is not allowed in a transaction with WATCH in a strongly "
                "consistent bucket"
            )
        raise cross_slot_error(call, _WATCHED, "; nothing was done")
    async with watching.unchanged(call, watched) as may_run:
        return await call.server.executor.execute(session, commands) if may_run else NO_ARRAY


_FLAGS: Final = ("noscript", "loading", "stale", "fast")
_GROUP: Final = "transactions"

ROWS: Final = (
    Command(
        "multi",
        1,
        _FLAGS,
        0,
        0,
        0,
        _GROUP,
        "1.2.0",
        "Begins a transaction.",
        multi,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("exec", 1, ("noscript", "loading", "stale"), 0, 0, 0, _GROUP, "1.2.0", "Runs a transaction."),
        run_as_one_step,
        awaited=run_in_order,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("discard", 1, _FLAGS, 0, 0, 0, _GROUP, "2.0.0", "Discards a transaction.", discard),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("sadik.exec", 3, ("write", "noscript"), 1, 1, 1, "sadik", "0.3.0"),
        "Runs a transaction at the coordinator of its keys.",
        run_as_one_step,
        awaited=run_in_order,
        right=Permission.OPERATE,
    ),
)
