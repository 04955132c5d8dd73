"""Checks before a command runs: name, arity, password, readiness, rights, and lengths of keys.

A command that is refused, or queued by MULTI, is answered here and never reaches a handler.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from sadik.api.resp.commands import table, transactions
from sadik.api.resp.commands.arguments import wrong_arity_error
from sadik.api.resp.commands.call import DEFAULT, Command, CommandError, Session
from sadik.api.resp.commands.containers import find
from sadik.api.resp.commands.unsupported import CLUSTER_COMMANDS, NO_CLUSTER, unknown_command_error
from sadik.api.resp.error_replies import refusal
from sadik.api.resp.values import Failure, Status
from sadik.errors import LimitReached, SadikError
from sadik.node.options import Options
from sadik.node.vnode import Address

KEY_BYTES_MAX = 65535
QUEUE_BYTES_MAX = 64 << 20
LOADING = "LOADING the node cannot serve data yet"
"""Error until default quorums can be met for the first time; clients of Redis know the word and try again."""

_FOR_LISTENERS = frozenset(
    {"psubscribe", "punsubscribe", "subscribe", "unsubscribe", "ping", "quit", "reset"}
)
_BARRIERS = frozenset({"publish", "reset", "sadik.quorum", "sadik.use", "select"})
"""They change the bucket, or tell others of what was stored before."""


Answered = Failure | Status
"""The reply of a command that is refused, or queued."""


class Oversized(list[bytes]):
    """Stands for a command that exceeds a limit of the parser, and has no arguments here."""

    def __init__(self, reason: str) -> None:
        super().__init__()
        self.reason = reason


class Admitted(NamedTuple):
    """A command that may run.

    Attributes:
        keys: The keys in the order of their positions, repetitions included.
        elements: Kind and name of each element of them, likewise.
        options: Quorums, timeout and time to live from its arguments.
        blind: It writes without looking at the old value.
        writes: It changes its keys.
        is_barrier: It never runs in a group: earlier commands of its connection are stored before it, records
            for later ones are read after it.
    """

    command: Command
    arguments: list[bytes]
    keys: list[bytes]
    elements: list[bytes]
    options: Options
    blind: bool
    writes: bool
    is_barrier: bool

    @property
    def written(self) -> list[bytes]:
        """The keys whose coordinators run it, if it writes."""
        target = self.command.target
        return self.keys if target is None else [self.keys[target]]

    def addresses(self, bucket: bytes) -> list[Address]:
        """Addresses that it reads: its keys, then their elements."""
        if not self.elements:
            return [(bucket, key) for key in self.keys]
        elements = [(bucket, key, element) for key in self.keys for element in self.elements]
        return [*((bucket, key) for key in self.keys), *elements]

    def with_elements(self, numbers: range) -> Admitted:
        """The command with some of its elements only, and the values that belong to them."""
        assert self.command.elements is not None
        places = self.command.elements(self.arguments)
        # Of the arguments that belong to an element, a score stands before it, and a field's value behind.
        before = places.step - (len(self.arguments) - places[-1])
        arguments = list(self.arguments[: places.start - before])
        for at in places[numbers.start : numbers.stop]:
            arguments += self.arguments[at - before : at - before + places.step]
        return self._replace(arguments=arguments, elements=self.elements[numbers.start : numbers.stop])

    def arguments_for(self, numbers: Sequence[int]) -> list[bytes]:
        """The arguments with some of the keys only, and the values that belong to them (MSET)."""
        command = self.command
        found = list(self.arguments[: command.first_key])
        for number in numbers:
            at = command.first_key + number * command.step
            found += self.arguments[at : at + command.step]
        return found

    def with_keys(self, numbers: Sequence[int]) -> Admitted:
        """The command with some of its keys only."""
        keys = [self.keys[number] for number in numbers]
        return self._replace(arguments=self.arguments_for(numbers), keys=keys)


def kinds_of(commands: Iterable[tuple[bytes, Admitted]]) -> dict[Address, int]:
    """The kind of collection that all commands on a key are for, 0 where they differ; with their buckets."""
    found: dict[Address, int] = {}
    for bucket, item in commands:
        kind = item.command.kind
        for key in item.keys:
            found[bucket, key] = kind if found.get((bucket, key), kind) == kind else 0
    return found


def admit(
    session: Session,
    arguments: list[bytes],
    queue_bytes_max: int = QUEUE_BYTES_MAX,
    *,
    loading: bool = False,
    is_new: bool = False,
) -> Admitted | Answered:
    """The command to run, or its reply where it is queued or refused.

    Args:
        queue_bytes_max: Memory that commands queued by MULTI may take.
        loading: The node cannot serve data yet: commands that need it are refused.
        is_new: It has just come from its client, and counts against the limits that there are.
    """
    try:
        return _admit(session, arguments, queue_bytes_max, loading, is_new)
    except SadikError as failure:
        if session.queue is not None:
            session.queue_failed = True
        return refusal(failure)


def _admit(
    session: Session, arguments: list[bytes], queue_bytes_max: int, loading: bool, is_new: bool
) -> Admitted | Answered:
    if isinstance(arguments, Oversized):
        session.last_command = b""
        raise LimitReached(f"{arguments.reason}; nothing was done")
    command = find(table.COMMANDS, arguments)
    if command is None or (command.group == "cluster" and session.cluster is None):
        session.last_command = b""
        if session.cluster is None and arguments[0].lower() in CLUSTER_COMMANDS:
            raise CommandError(NO_CLUSTER)
        raise unknown_command_error(table.COMMANDS, arguments)
    session.last_command = command.name.encode()
    if not command.arity_fits(len(arguments)):
        raise wrong_arity_error(command.name)
    if not session.authenticated and "no_auth" not in command.flags:
        raise CommandError("NOAUTH Authentication required.")
    if session.only_listens and command.name not in _FOR_LISTENERS:
        raise CommandError(
            f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / "
            "RESET are allowed in this context"
        )
    if loading and "loading" not in command.flags:
        raise CommandError(LOADING)
    if session.cluster is not None and is_new:
        for at in command.key_positions(arguments)[:1]:
            session.cluster.redirect(arguments[at] if at < len(arguments) else b"")
    queued = transactions.queue(session, command, arguments, queue_bytes_max)
    if queued is not None:
        return queued
    if not session.user.may(command.right, session.bucket):
        raise CommandError(f"NOPERM {session.user.refusal(command.right, session.bucket)}")
    if is_new and session.allowance is not None and command.right.level:
        session.allowance.take(command.requests(arguments), grows=command.grows)
    places = command.key_positions(arguments)
    keys = arguments[places.start : places.stop : places.step]
    # There may be a million, in one step.
    if max(map(len, keys), default=0) > KEY_BYTES_MAX:
        raise CommandError(f"ERR key must be at most {KEY_BYTES_MAX} bytes")
    options = DEFAULT if command.options is None else command.options(arguments)
    if session.quorums is not None and keys:
        options = options.over(session.quorums)
    elements: list[bytes] = []
    if command.elements is not None:
        mark = bytes((command.kind,))
        elements = [mark + arguments[at] for at in command.elements(arguments)]
        if max(map(len, elements), default=0) > KEY_BYTES_MAX + 1:
            raise CommandError(f"ERR an element must be at most {KEY_BYTES_MAX} bytes")
    return Admitted(
        command,
        arguments,
        keys,
        elements,
        options,
        blind=command.blind is not None and command.blind(arguments),
        writes="write" in command.flags,
        is_barrier=options is not DEFAULT or command.awaited is not None or command.name in _BARRIERS,
    )
