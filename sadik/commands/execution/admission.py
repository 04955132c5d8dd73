"""Checks before a command runs: name, arity, authentication, readiness, permissions, quotas, key lengths.

``Executor`` and Lua scripts pass every command through ``Admission``, which turns it into a ``Job``. A
command that is rejected, or queued by MULTI, gets its reply here and never reaches a handler. Admission
control under overload is a separate step (``admission_control.py``).

A pipelining client sends further commands before it sees that WATCH or SADIK.USE has failed. These commands
would run without the watch or in the wrong bucket, so the session remembers the failure (``note_outcome``).

This module is compiled (``admission.pxd``).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from sadik.commands.core.arguments import wrong_arity_error
from sadik.commands.core.command import Command
from sadik.commands.core.containers import find
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.job import Job
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import Failure, Reply, Status
from sadik.commands.handlers.unsupported import CLUSTER_COMMANDS, NO_CLUSTER, unknown_command_error
from sadik.errors import LimitReached, SadikError
from sadik.features.access.permissions import OPERATOR
from sadik.features.transactions.interface import REPLICA
from sadik.node.quorums.options import DEFAULT

KEY_BYTES_MAX: Final = 65535
LOADING: Final = "LOADING the node cannot serve data yet"
"""The error until the default quorums can first be met. Redis clients recognize it, and retry."""
QUEUED: Final = Status("QUEUED")

_SUBSCRIBER_COMMANDS: Final = frozenset({"ping", "quit", "reset"})
# The connection setting that each command changes. If such a command fails, commands that use data are
# rejected until it succeeds.
_SETTINGS: Final = {
    "select": "bucket",
    "sadik.use": "bucket",
    "sadik.quorum": "quorums",
    "client|tracking": "tracking",
}
_REDIS_ERRORS: Final = ("ERR", "NOAUTH", "NOPERM")
"""Redis keeps the previous setting after these errors of its own commands, and clients rely on that."""
_KEY_BYTES_MAX: Final = KEY_BYTES_MAX
_WORD_BYTES_MAX: Final = 64
"""The longest command name. The limit keeps a huge first word out of ``Admission``'s cache."""
_ARGUMENT_BYTES: Final = 64
"""The approximate memory overhead of one queued argument."""


class Oversized(list[bytes]):
    """A placeholder for a command that exceeds a limit of the parser. It has no arguments."""

    def __init__(self, reason: str) -> None:
        super().__init__()
        self.reason = reason


class Admission:
    """Checks commands against a command table, and turns them into jobs.

    Args:
        queue_bytes_max: Memory that commands queued by MULTI may take.
    """

    def __init__(self, commands: Mapping[bytes, Command], queue_bytes_max: int) -> None:
        self.commands = commands
        self._queue_bytes_max = queue_bytes_max
        simple = {name: command for name, command in commands.items() if not command.subcommands}
        self._by_word = simple | {name.upper(): command for name, command in simple.items()}
        # The cache of ``find``. Clients often repeat a command, and a comparison costs less than a lookup.
        self._last_word = b""
        self._last: Command | None = None

    def find(self, arguments: Sequence[bytes]) -> Command | None:
        """Look up the command table row for a request. Returns None for an unknown command."""
        if not arguments:
            return None
        word = arguments[0]
        if len(word) > _WORD_BYTES_MAX:
            return None
        if word != self._last_word:
            self._last_word, self._last = word, self._by_word.get(word)
        return find(self.commands, arguments) if self._last is None else self._last

    def admit(
        self, session: Session, command: Command | None, arguments: list[bytes], is_new: bool, loading: bool
    ) -> Job:
        """Check a command and create its job. A rejected or queued job already has its reply.

        Args:
            command: The result of ``find``.
            is_new: The command comes directly from a client, so it is subject to quotas and to Redis Cluster
                redirection.
            loading: The node cannot serve data yet, so commands that need data are rejected.
        """
        try:
            command = self._check(session, command, arguments, loading)
            if is_new and session.cluster is not None:
                session.cluster.redirect(arguments, command.key_positions(arguments))
            if session.queue is not None and command.is_queued:
                return answered(arguments, self._queue(session, command, arguments))
            permission = command.right
            if session.user is not OPERATOR and not session.user.may(permission, session.bucket):
                raise CommandError(f"NOPERM {session.user.refusal(permission, session.bucket)}")
            if is_new and session.allowance is not None and command.level:
                session.allowance.take(command.requests(arguments), grows=command.grows)
            return job_of(session, command, arguments)
        except SadikError as failure:
            reply = refusal(failure)
            if session.queue is not None:
                session.queue_failed = True
            elif is_new and command is not None and (len(arguments) > 1 or not command.is_watch_command):
                note_outcome(session, command, reply)
            return answered(arguments, reply)

    def _check(
        self, session: Session, command: Command | None, arguments: list[bytes], loading: bool
    ) -> Command:
        if command is None or (
            not command.uses_data and session.cluster is None and command.group == "cluster"
        ):
            session.last_command = b""
            if isinstance(arguments, Oversized):
                raise LimitReached(f"{arguments.reason}; nothing was done")
            if session.cluster is None and arguments[0].lower() in CLUSTER_COMMANDS:
                raise CommandError(NO_CLUSTER)
            raise unknown_command_error(self.commands, arguments)
        session.last_command = command.word
        arity = command.arity
        if len(arguments) != arity if arity >= 0 else len(arguments) < -arity:
            raise wrong_arity_error(command.name)
        if not session.authenticated and "no_auth" not in command.flags:
            raise CommandError("NOAUTH Authentication required.")
        if (
            (session.channels or session.patterns or session.shard_channels)
            and session.only_listens
            and not (command.changes_subscriptions or command.name in _SUBSCRIBER_COMMANDS)
        ):
            raise CommandError(
                f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / "
                "RESET are allowed in this context"
            )
        if session.is_monitor and (command.reads or command.writes):
            raise CommandError("ERR a connection in MONITOR mode cannot access keys; send RESET first")
        if loading and "loading" not in command.flags:
            raise CommandError(LOADING)
        if session.failed_settings and (command.level or command.reads or command.writes):
            name = next(iter(session.failed_settings.values()))
            raise CommandError(
                f"ERR an earlier {name} failed on this connection; retry it or send RESET first"
            )
        return command

    def _queue(self, session: Session, command: Command, arguments: list[bytes]) -> Reply:
        """Queue a command for EXEC. Raises ``CommandError`` if the command cannot be queued."""
        if "no_multi" in command.flags:
            raise CommandError("ERR Command not allowed inside a transaction")
        size = _ARGUMENT_BYTES * (len(arguments) + 1) + sum(map(len, arguments))
        if session.queue_bytes + size > self._queue_bytes_max:
            raise CommandError(f"LIMIT the queued commands use more than {self._queue_bytes_max} bytes")
        session.queue_bytes += size
        assert session.queue is not None
        session.queue.append(arguments)
        return QUEUED


def note_outcome(session: Session, command: Command, reply: Reply) -> None:
    """Record the reply of a command that may set connection state. Other commands are ignored."""
    setting = _SETTINGS.get(command.name, "")
    if not isinstance(reply, Failure):
        session.failed_settings.pop(setting, None)
    elif command.name == "watch":
        # Redis ignores a WATCH inside MULTI. A redirected client runs its transaction on another connection.
        session.queue_failed |= session.queue is None and reply.code != "MOVED"
    elif setting and (command.group == "sadik" or reply.code not in _REDIS_ERRORS):
        session.failed_settings[setting] = command.name.upper().replace("|", " ")


def answered(arguments: list[bytes], reply: Reply) -> Job:
    """Create the job for a command that does not run, with its reply already set."""
    job = Job(None, arguments, [])
    job.reply = reply
    return job


def job_of(session: Session, command: Command, arguments: list[bytes]) -> Job:
    """Create the job for an admitted command. Raises a ``SadikError`` for invalid keys or options."""
    if command.has_one_key:
        keys = [arguments[command.first_key]]
    elif command.first_key or command.uses_data:
        keys = command.keys_in(arguments)
    else:
        keys = []
    for key in keys:
        if len(key) > _KEY_BYTES_MAX:
            raise CommandError(f"ERR key must be at most {KEY_BYTES_MAX} bytes")
    job = Job(command, arguments, keys)
    job.need, job.writes = command.need, command.writes
    if command.options is not None:
        job.options = command.options(arguments)
    if session.quorums is not None and (keys or command.uses_data):
        job.options = session.quorums if job.options is DEFAULT else job.options.over(session.quorums)
    if command.blind is not None and command.blind(arguments):
        job.is_blind, job.need = True, REPLICA
    if command.destination is not None:
        destination = command.destination(arguments)
        job.written, job.writes = (keys, False) if destination is None else ([destination], True)
    elif len(keys) > 1 and (command.target is not None or not job.writes):
        job.written = [keys[command.target or 0]]
    if command.needs_task is not None:
        job.is_awaited = command.needs_task(session, arguments)
    return job
