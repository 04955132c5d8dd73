"""A row of the command table (``Command``), and the contract of its handler.

A handler is a synchronous function that takes a ``Call`` and returns its reply as a value (``values.py``). It
accesses data only through the call's transaction, and raises ``CommandError`` or another ``SadikError``. A
handler that raises is rolled back. It may be rerun several times for one command, so it must have no side
effects outside its transaction.

A *run* is one attempt to execute a handler. A *part* is the share of a long command that goes into one commit
(``Partial``).

This module is compiled (``command.pxd``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Any, Final, cast

from sadik.commands.core.values import Reply, Special
from sadik.features.access.permissions import Permission
from sadik.features.transactions.interface import ANY_NODE, COORDINATOR
from sadik.node.quorums.options import RequestOptions

if TYPE_CHECKING:
    from sadik.commands.core.call import Call
    from sadik.commands.core.session import Session

REDIS_VERSION: Final = "7.4.0"
"""The Redis version reported to clients. They check it before they use caching or field expiry."""

Handler = Callable[["Call"], Reply]
AwaitedHandler = Callable[["Call"], Awaitable[Reply]]


class Partial(Special):
    """The reply of a handler that has completed one part of a long command.

    The node commits the part and serves other clients before it continues. In MULTI and in a script, the
    parts run back to back in one commit. ``Command.combine`` merges their replies.

    Attributes:
        rest: The arguments of the command that does the remaining work, or a handler that does it.
        done: Describes what has been written so far, for the error message if a later part fails.
    """

    __slots__ = ("done", "rest")

    def __init__(self, reply: Reply, rest: list[bytes] | Handler, done: str = "") -> None:
        super().__init__(reply)
        self.rest = rest
        self.done = done


class Interruption(Exception):
    """Aborts a run without a reply. The command is rolled back, and reruns after the current commit."""


class NeedsAnswer(Interruption):
    """An interruption: the command needs the result of asynchronous work (``Call.fetched``).

    Attributes:
        request_key: The key under which the result is cached in ``Job.answers``.
        fetch: The coroutine function that produces the result.
    """

    def __init__(self, request_key: Hashable, fetch: Callable[[], Awaitable[Any]]) -> None:
        super().__init__(request_key)
        self.request_key = request_key
        self.fetch = fetch


class NeedsNode(Interruption):
    """An interruption: the command must be rerouted by ``key`` and ``need`` (``Command.need``)."""

    def __init__(self, key: bytes, need: int) -> None:
        super().__init__(key, need)
        self.key = key
        self.need = need


class NeedsTask(Interruption):
    """An interruption: the command must run as a series of other commands, in ``Command.awaited``."""


_PERMISSIONS: Final = {"readonly": Permission.READ, "write": Permission.WRITE, "admin": Permission.OPERATE}
BY_FLAGS: Final = cast("Permission", None)
"""The default of ``Command.right``: derive the required permission from the command's flags."""

PUBLISHES: Final = frozenset({"publish", "spublish"})
_STATELESS: Final = frozenset({"client|caching", "discard", "echo", "multi", "ping", "unwatch"})
_INDEPENDENT_KEYS: Final = frozenset({"del", "exists", "mget", "mset", "touch", "unlink"})
_MOVES: Final = frozenset({"blmove", "brpoplpush", "lmove", "msetnx", "rpoplpush", "smove"})
_NOT_QUEUED: Final = frozenset({"multi", "exec", "discard", "quit", "reset", "watch"})


class Command:
    """One row of the command table: the metadata that COMMAND reports to clients, and the handlers.

    Attributes:
        arity: The number of arguments, including the command's name. A negative number means "at least".
        flags: Redis' command flags: ``readonly``, ``write``, ``fast``, ``admin``, ``loading``, ``no_auth``,
            ...
        first_key, last_key, step: The positions of keys in the arguments, or 0, 0, 0. A ``last_key`` of -1 is
            the last argument. The handler gets the records of these keys.
        handler: None for a container of subcommands, and if ``awaited`` does all the work.
        awaited: A coroutine handler for a command that blocks, or whose keys have several coordinators. It
            has no transaction, and works by issuing other commands.
        needs_task: A predicate on the session and the arguments: ``awaited`` must run, on the client's node.
        waits: A predicate on the arguments of a ``blocking`` command: this call may block. None means always.
        tries_first: A blocking command runs ``handler`` first, and starts ``awaited`` after a null reply.
        is_lengthy: All parts of the command may take minutes, so forwarding uses a long timeout.
        options: Parses quorums, timeout and TTL from the arguments. Raises ``InvalidRequest``.
        blind: A predicate on the arguments: the command is a blind write, which ignores the old value. It
            therefore reads from no other replica before it commits.
        combine: Merges the replies of the command's parts. None for a command that never runs in parts.
        pairs: The arguments are alternating keys and values.
        target: The index of the key whose coordinator runs the command. None if the command needs the
            coordinators of all of its keys.
        destination: Extracts the key that the command writes, if an option such as STORE names that key.
        count_at: The position of ``numkeys``, if the keys follow it (EVAL). Otherwise 0. A command may also
            have ``first_key`` for its destination (ZUNIONSTORE).
        positions: Computes the positions of the keys, if the fields above cannot express them.
        kind: The collection type that the command operates on (``typed.SET``, ...), or 0.
        elements: The position of the first element that the command names, and the step to the next one. The
            handler gets their records. With position 0 the handler opens them itself, and the step serves
            only to count them for quotas.
        skipped: Computes the number of option arguments that precede the elements.
        need: The routing requirement, such as ``REPLICA`` or ``COORDINATOR``
            (``features/transactions/interface.py``). By default a write runs on its key's coordinator, and a
            read on any node.
        right: The permission that the user needs on the connection's bucket. By default it follows from the
            flag ``readonly``, ``write`` or ``admin``. A row must have a permission or one of these flags.
        word: The name as bytes.
        by_word: The subcommands, by the second word of their names.
        uses_data: The handler runs in a transaction.
        runs_alone: The command blocks, or may change the session, so it gets a pipeline of its own.
        is_stateless: The reply depends on no earlier command, so the handler may run before earlier ones.
        is_watch_command: The command is WATCH, UNWATCH or SADIK.MARK.
    """

    def __init__(
        self,
        name: str,
        arity: int,
        flags: tuple[str, ...],
        first_key: int,
        last_key: int,
        step: int,
        group: str,
        since: str,
        summary: str,
        handler: Handler | None = None,
        subcommands: tuple[Command, ...] = (),
        *,
        awaited: AwaitedHandler | None = None,
        needs_task: Callable[[Session, list[bytes]], bool] | None = None,
        waits: Callable[[Sequence[bytes]], bool] | None = None,
        tries_first: bool = False,
        is_lengthy: bool = False,
        options: Callable[[list[bytes]], RequestOptions] | None = None,
        blind: Callable[[list[bytes]], bool] | None = None,
        combine: Callable[[Sequence[Reply]], Reply] | None = None,
        pairs: bool = False,
        target: int | None = None,
        destination: Callable[[Sequence[bytes]], bytes | None] | None = None,
        count_at: int = 0,
        positions: Callable[[Sequence[bytes]], range] | None = None,
        kind: int = 0,
        elements: tuple[int, int] = (0, 0),
        skipped: Callable[[list[bytes]], int] | None = None,
        need: int = -1,
        right: Permission = BY_FLAGS,
    ) -> None:
        self.name, self.word, self.arity, self.flags = name, name.encode(), arity, flags
        self.first_key, self.last_key, self.step, self.count_at = first_key, last_key, step, count_at
        self.group, self.since, self.summary, self.subcommands = group, since, summary, subcommands
        self.handler, self.awaited, self.waits, self.combine = handler, awaited, waits, combine
        self.options, self.blind, self.pairs, self.target = options, blind, pairs, target
        self.destination, self.positions, self.kind, self.skipped = destination, positions, kind, skipped
        self.element_at, self.element_step = elements
        self.tries_first, self.needs_task, self.is_lengthy = tries_first, needs_task, is_lengthy
        by_flags = [_PERMISSIONS[flag] for flag in flags if flag in _PERMISSIONS]
        assert right or by_flags, f"command {name} declares no required permission"
        self.right = right or by_flags[0]
        self.level = self.right.level
        self.writes, self.reads, self.blocks = "write" in flags, "readonly" in flags, "blocking" in flags
        self.need = need if need >= 0 else COORDINATOR if self.writes else ANY_NODE
        self.is_script, self.is_for_scripts = group == "scripting" and count_at > 0, "noscript" not in flags
        self.is_queued, self.is_stateless = name not in _NOT_QUEUED, name in _STATELESS
        self.is_watch_command = name in ("watch", "unwatch", "sadik.mark")
        self.by_word: dict[bytes, Command] = {
            subcommand.word.partition(b"|")[2]: subcommand for subcommand in subcommands
        }
        self.has_one_key = 0 < first_key == last_key
        self.uses_data = handler is not None and bool(first_key or count_at or positions or name == "exec")
        may_join = self.uses_data or self.is_stateless or name in PUBLISHES
        self.runs_alone = (self.blocks and waits is None) or not may_join

    @property
    def has_independent_keys(self) -> bool:
        """Whether the command treats each key independently, so that it may be split by key."""
        return self.name in _INDEPENDENT_KEYS

    @property
    def moves(self) -> bool:
        """Whether the command writes all of its keys, although it is routed by only one of them."""
        return self.name in _MOVES

    @property
    def changes_subscriptions(self) -> bool:
        """Whether the command subscribes or unsubscribes. Its reply is then a pub/sub message."""
        return self.group == "pubsub" and "no_multi" in self.flags

    def arity_fits(self, count: int) -> bool:
        """Whether the command takes ``count`` arguments, including its name."""
        return count == self.arity if self.arity >= 0 else count >= -self.arity

    def key_positions(self, arguments: Sequence[bytes]) -> range:
        """The positions of the keys that admission checks.

        If a command has a destination and a number of sources, only the destination counts.
        """
        if self.positions is not None:
            return self.positions(arguments)
        return range(self._first_key_at(), self._keys_stop(arguments), self.step or 1)

    def keys_in(self, arguments: list[bytes]) -> list[bytes]:
        """The keys at ``key_positions``."""
        if self.positions is None and self.step <= 1:
            return arguments[self._first_key_at() : self._keys_stop(arguments)]
        positions = self.key_positions(arguments)
        return arguments[positions.start : positions.stop : positions.step]

    def _first_key_at(self) -> int:
        return self.first_key or self.count_at + 1

    def _keys_stop(self, arguments: Sequence[bytes]) -> int:
        if self.first_key:
            return min(self.last_key + 1 + (len(arguments) if self.last_key < 0 else 0), len(arguments))
        count = number_of(arguments[self.count_at]) if self.count_at else 0
        return min(self.count_at + 1 + max(count, 0), len(arguments))

    def first_element(self, arguments: list[bytes]) -> int:
        """The position of the first element that the command names."""
        return self.element_at if self.skipped is None else self.element_at + self.skipped(arguments)

    def element_positions(self, arguments: list[bytes]) -> range:
        return range(self.first_element(arguments), len(arguments), self.element_step)

    def requests(self, arguments: list[bytes]) -> int:
        """The number of requests that quotas charge for the command: one per key or element named."""
        elements = len(self.element_positions(arguments)) if self.element_step else 1
        return max(len(self.key_positions(arguments)), 1) * max(elements, 1)

    @property
    def grows(self) -> bool:
        """Whether the command may increase the stored data. Any script that may write counts."""
        return "denyoom" in self.flags or (self.is_script and self.writes)


def number_of(text: bytes) -> int:
    """The value of up to 18 decimal digits; -1 for any other text."""
    if not 0 < len(text) <= 18:
        return -1
    number = 0
    for digit in text:
        if not 48 <= digit <= 57:
            return -1
        number = 10 * number + digit - 48
    return number
