"""MULTI, EXEC and DISCARD: commands that run in order, without isolation.

The queued commands run in order, and each write stands for itself. Other clients may see some of them before
the rest, and an error does not stop the commands after it. Only WATCH makes EXEC answer null
(``watching.py``). An error while queueing, such as an unknown command, makes EXEC refuse all commands, as in
Redis.

In an exact bucket, a transaction on keys of one partition is atomic and isolated (``../exact.py``).
"""

from __future__ import annotations

from typing import Final

from sadik.api.resp.commands.call import Call, Command, CommandError, Session
from sadik.api.resp.commands.watching import unchanged
from sadik.api.resp.values import NO_ARRAY, OK, Reply, Status
from sadik.node.rights import Right

_NOT_QUEUED: Final = frozenset({"multi", "exec", "discard", "quit", "reset", "watch"})

_ARGUMENT_BYTES: Final = 64
"""Memory that an argument takes beside its own bytes, about."""


def queue(session: Session, command: Command, arguments: list[bytes], bytes_max: int) -> Status | None:
    """Queue a command whose arity fits. Returns None if the command runs now, as EXEC itself does.

    Raises:
        CommandError: The command cannot be queued, or the queue would take more than ``bytes_max`` of
            memory; EXEC will refuse.
    """
    if session.queue is None or command.name in _NOT_QUEUED:
        return None
    if "no_multi" in command.flags:
        session.queue_failed = True
        raise CommandError("ERR Command not allowed inside a transaction")
    size = _ARGUMENT_BYTES * (len(arguments) + 1) + sum(map(len, arguments))
    if session.queue_bytes + size > bytes_max:
        raise CommandError(f"LIMIT the queued commands take more than {bytes_max} bytes")
    session.queue_bytes += size
    session.queue.append(arguments)
    return Status("QUEUED")


def multi(call: Call) -> Reply:
    """MULTI."""
    if call.session.queue is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    call.session.queue = []
    call.session.queue_bytes = 0
    call.session.queue_failed = False
    return OK


async def execute(call: Call) -> Reply:
    """EXEC."""
    commands, failed, watched = call.session.queue, call.session.queue_failed, call.session.watched
    if commands is None:
        raise CommandError("ERR EXEC without MULTI")
    leave(call.session)
    if failed:
        raise CommandError("EXECABORT Transaction discarded because of previous errors.")
    call.server.take_together(call.session, commands)
    if call.server.coordinator.is_exact(call.session.bucket):
        reply = await call.server.exact.run_transaction(call.session, commands, watched)
        if reply is not None:
            return reply
    if not watched:
        return await call.server.execute(call.session, commands)
    async with unchanged(call, watched) as may_run:
        if not may_run:
            return NO_ARRAY
        return await call.server.execute(call.session, commands)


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


_STEERING: Final = ("noscript", "loading", "stale", "fast")
_GROUP: Final = "transactions"

ROWS: Final = (
    Command(
        "multi", 1, _STEERING, 0, 0, 0, _GROUP, "1.2.0", "Starts to queue a batch.", multi, right=Right.ANYONE
    ),
    Command(
        *("exec", 1, ("noscript", "loading", "stale"), 0, 0, 0, _GROUP, "1.2.0", "Runs a batch."),
        awaited=execute,
        right=Right.ANYONE,
    ),
    Command(
        "discard", 1, _STEERING, 0, 0, 0, _GROUP, "2.0.0", "Forgets the batch.", discard, right=Right.ANYONE
    ),
)
