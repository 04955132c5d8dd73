"""MULTI, EXEC and DISCARD.

The queued commands are one step of a transaction if the keys that they write have one coordinator. Then no
update comes between them, and nobody sees half of them. In an exact bucket all keys must be in one partition.
That node publishes the messages of the transaction after its commit (``publishing.py``). Other commands
without keys, such as PING, run after the step, at the client's node.

Any other EXEC runs its commands one after the other, and other clients may come between them. So does an EXEC
in a plain bucket that reads and writes too many bytes for one commit, or has a command with quorums or a time
limit of its own.

An error of one command does not stop the commands after it. An error while queueing, such as an unknown
command, makes EXEC refuse all commands, as in Redis. Only WATCH makes EXEC answer null (``watching.py``).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Final, TypeVar

from sadik.commands import watching
from sadik.commands.call import Call, run_command
from sadik.commands.command import PUBLISHES, Command, NeedsTask
from sadik.commands.cross_partition import CROSS_SLOT, cross_slot_error
from sadik.commands.error_replies import refusal
from sadik.commands.footprint import check_footprint
from sadik.commands.job import Job, Pipeline
from sadik.commands.lua.script_run import Confinement
from sadik.commands.publishing import check_message
from sadik.commands.reply_room import output_limit
from sadik.commands.services import Services
from sadik.commands.session import CommandError, Session
from sadik.commands.values import NO_ARRAY, NOT_RUN, OK, Failure, Reply, size_of
from sadik.comms.messages import Packed, decoded, encode
from sadik.errors import LimitReached, SadikError
from sadik.features.access.rights import Right
from sadik.features.transactions.interface import COORDINATOR, LIST_READER
from sadik.node.quorums.options import DEFAULT

_DEFERRED_COMMANDS: Final = frozenset({"echo", "ping", "time", "unwatch", *PUBLISHES})
"""Commands without keys that may run after the other commands of their transaction."""
_ALIVE_EVERY: Final = 1024

_Item = TypeVar("_Item")
_WATCHED: Final = "the watched keys and those of the transaction"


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


def _keeping_alive(server: Services, commands: list[_Item]) -> Iterator[_Item]:
    """Yield the commands of a transaction. Signs of life leave meanwhile, so nobody suspects this node."""
    for first in range(0, len(commands), _ALIVE_EVERY):
        if first:
            server.node.peers.keep_alive()
        yield from commands[first : first + _ALIVE_EVERY]


def prepare(server: Services, pipeline: Pipeline, job: Job) -> None:
    """Give an EXEC or a SADIK.EXEC its commands and its keys, or its error."""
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
    for one in _keeping_alive(server, data_commands(job)):
        keys.update(dict.fromkeys(one.keys))
        is_blind &= one.is_blind
        if one.options is not DEFAULT and replace(one.options, ttl_ms=None) != job.options:
            # One step has one set of quorums. An exact bucket has its majority in any case.
            job.is_awaited = not server.node.replication_of(session.bucket).is_linearizable
        if one.writes:
            written.update(dict.fromkeys(one.written))
    job.keys = list(keys | written)
    job.writes, job.is_blind = any(one.writes for one in job.inner), is_blind
    job.written, job.need = list(written) or job.keys[:1], COORDINATOR if written else LIST_READER
    if not job.keys or _obstacle(job) is not None or any(bucket != session.bucket for bucket, _ in watched):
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
    server.take_together(session, commands)
    return commands, watched


def data_commands(job: Job) -> list[Job]:
    """The commands of an EXEC that run on its transaction."""
    return [one for one in job.inner or () if one.command is not None and one.command.uses_data]


def step_commands(job: Job) -> list[Job]:
    """The commands of an EXEC that the coordinator of its keys runs: those on keys, and its messages."""
    inner = [one for one in job.inner or () if one.command is not None]
    return [one for one in inner if one.command.uses_data or one.command.name in PUBLISHES]


def _obstacle(job: Job) -> Command | None:
    """The first command that cannot be a part of one step."""
    for one in job.inner or ():
        command = one.command
        if command is None or command.name in _DEFERRED_COMMANDS:
            continue
        if (
            not command.uses_data
            or one.is_awaited
            or command.handler is run_as_one_step
            or (command.is_script and not one.keys)
        ):
            return command
    return None


def words_of(job: Job, commands: list[list[bytes]]) -> list[bytes]:
    """The words of SADIK.EXEC, which carries an EXEC to the coordinator of its keys."""
    marks = [(key, mark) for (_, key), mark in (job.watched or {}).items()]
    return [b"SADIK.EXEC", job.written[0], encode(ForwardedExec(marks, commands))]


def run_as_one_step(call: Call) -> Reply:
    """EXEC and SADIK.EXEC key transaction: the replies of the ``step_commands``."""
    job, transaction, server = call.job, call.transaction, call.server
    if job.watched and not watching.are_unchanged(call, job.watched):
        return NO_ARRAY
    transaction.is_dependent = bool(job.watched)
    replies: list[Reply] = []
    left = server.limits.output_bytes_max
    used_first, log_first = len(transaction.used), len(transaction.log)
    size_max = transaction.size + 2 * transaction.read_bytes_max

    def check_size() -> None:
        """Check the step's size. It is all in memory at once, and must fit into the queue to a replica."""
        nonlocal size_max
        if transaction.size <= size_max:
            return
        if not call.replication.is_linearizable:
            raise NeedsTask
        server.node.peers.keep_alive()
        size_max = check_footprint(transaction, used_first, log_first, 4 * transaction.read_bytes_max, True)

    confinement = Confinement(call, job.written[0])
    confinement.begin()
    try:
        for one in _keeping_alive(server, step_commands(job)):
            if not one.command.uses_data:
                replies.append(_publish_later(call, one))
                continue
            check_size()
            transaction.on_progress = check_size
            reply = run_command(server, call.pipeline, call.session, transaction, job, one)
            if isinstance(reply, Failure) and reply.code == CROSS_SLOT and call.replication.is_linearizable:
                raise CommandError(reply.value)
            if (left := left - size_of(reply)) < 0:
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
    """Have a message published after the commit. The client's node counts the subscribers."""
    try:
        check_message(call.server, publish.arguments)
    except SadikError as failure:
        return refusal(failure)
    call.job.later = call.job.later or []
    call.job.later.append(publish.arguments)
    return 0


def _with_other_replies(server: Services, session: Session, job: Job, reply: Reply) -> Reply:
    """Add the replies of the commands without keys, which run now."""
    if isinstance(reply, Failure) and reply.code == CROSS_SLOT:
        return NOT_RUN
    if not isinstance(reply, list) or job.inner is None:
        return reply
    given = iter(reply)
    for one in job.inner:
        if one.command is None:
            assert isinstance(one.reply, Failure), "no command is queued inside of EXEC"
            server.instruments.error(one.reply)
        elif one.command.uses_data:
            one.reply = next(given)
        elif one.command.name in PUBLISHES:
            one.reply = next(given)
            if not isinstance(one.reply, Failure):
                channel, is_sharded = one.arguments[1], one.command.name == "spublish"
                one.reply = server.pubsub.count_receivers(channel, session.bucket, is_sharded=is_sharded)
        else:
            one.reply = server.executor.run_keyless(session.for_parts(session.protocol), one)
    return [one.reply for one in job.inner]


async def run_in_order(call: Call) -> Reply:
    """Run the commands of an EXEC one after the other, because they cannot be one step."""
    job, session = call.job, call.session
    commands, watched = [one.arguments for one in job.inner or ()], job.watched
    obstacle = _obstacle(job)
    if job.command.first_key and call.replication.is_linearizable:
        raise cross_slot_error(call, _WATCHED, "; nothing was done")
    if obstacle is None:
        session = session.for_parts(session.protocol)
    if not watched:
        return await call.server.executor.execute(session, commands)
    if call.replication.is_linearizable:
        if obstacle is not None:
            raise CommandError(
                f"EXECABORT in an exact bucket, {obstacle.name} cannot be in a transaction with WATCH"
            )
        raise cross_slot_error(call, _WATCHED, "; nothing was done")
    async with watching.unchanged(call, watched) as may_run:
        return await call.server.executor.execute(session, commands) if may_run else NO_ARRAY


_FLAGS: Final = ("noscript", "loading", "stale", "fast")
_GROUP: Final = "transactions"

ROWS: Final = (
    Command("multi", 1, _FLAGS, 0, 0, 0, _GROUP, "1.2.0", "Begins a transaction.", multi, right=Right.ANYONE),
    Command(
        *("exec", 1, ("noscript", "loading", "stale"), 0, 0, 0, _GROUP, "1.2.0", "Runs a transaction."),
        run_as_one_step,
        awaited=run_in_order,
        right=Right.ANYONE,
    ),
    Command(
        *("discard", 1, _FLAGS, 0, 0, 0, _GROUP, "2.0.0", "Forgets a transaction.", discard),
        right=Right.ANYONE,
    ),
    Command(
        *("sadik.exec", 3, ("write", "noscript"), 1, 1, 1, "sadik", "0.3.0"),
        "Runs a transaction at the coordinator of its keys.",
        run_as_one_step,
        awaited=run_in_order,
        right=Right.OPERATE,
    ),
)
