"""Command handlers: the row that describes a command, and the call that its handler gets.

A handler is a plain function that takes a ``Call``, and returns its reply as a value (``../values.py``). It
reads and changes ``call.records``, and raises ``CommandError`` or a ``SadikError``. A handler that raises has
changed nothing, because the server drops the records of a failed command. A command that asks other nodes for
more than records has a coroutine function instead (``Command.awaited``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, cast

from sadik.api.resp.session import CommandError as CommandError
from sadik.api.resp.session import Session as Session
from sadik.api.resp.values import Reply, Special
from sadik.errors import SadikError
from sadik.kernels import typed
from sadik.node.options import Options
from sadik.node.records import Record
from sadik.node.rights import Right

if TYPE_CHECKING:
    from sadik.api.resp.commands.services import Lists, Services
    from sadik.kernels import members as kernel


class NeedsMore(Exception):
    """Raised by a handler whose command needs more than its records. ``Command.awaited`` then runs."""


class Partial(Special[Reply]):
    """The reply of a handler that has done the first part of its command.

    Attributes:
        rest: The command that does the rest. ``Command.combine`` joins the replies.
    """

    __slots__ = ("rest",)

    def __init__(self, reply: Reply, rest: list[bytes]) -> None:
        super().__init__(reply)
        self.rest = rest


DEFAULT: Final = Options()
"""Options of a command that gives none: its bucket's properties decide."""


@dataclass(slots=True)
class Look:
    """A collection as R replicas know it. Commands that arrive together share one look.

    Attributes:
        members: None if the key has no elements.
        failure: The error, if the collection could not be read.
    """

    members: kernel.Members | None = None
    failure: SadikError | None = None


@dataclass(slots=True)
class Call:
    """One command to run.

    Attributes:
        records: The record of each key, in the order of the keys.
        elements: The record of each element that the command names (``Command.elements``). The elements of
            the first key come before those of the second key.
        send: Sends a part of a long reply, and returns when the client has read the part. An awaited handler
            returns the last part itself. None if the reply does not go straight to the client, as in EXEC.
        look: The collection that the command reads (``Command.whole``), if it shares the look with others.
        data: The lists of a command that changes lists.
        may_wait: The command may wait for an element. A command in EXEC or in a script may not.
    """

    arguments: list[bytes]
    session: Session
    server: Services
    now_ms: int
    records: list[Record] = field(default_factory=list)
    elements: list[Record] = field(default_factory=list)
    options: Options = DEFAULT
    send: Callable[[bytes], Awaitable[None]] | None = None
    look: Look | None = None
    data: Lists | None = None
    may_wait: bool = False


Handler = Callable[[Call], Reply]
AwaitedHandler = Callable[[Call], Awaitable[Reply]]


_RIGHTS: Final = {"readonly": Right.READ, "write": Right.WRITE, "admin": Right.OPERATE}
BY_FLAGS: Final = cast("Right", None)
"""The default of ``Command.right``. The right then follows from the command's flags."""


@dataclass(frozen=True, slots=True)
class Command:
    """One row of the command table. It has the facts that COMMAND tells clients, and the handlers.

    Attributes:
        arity: The number of arguments, with the command's name. A negative number means "at least".
        count_at: The position of the number of keys, if the keys follow that number (EVAL). Otherwise 0. A
            command may also have ``first_key`` for its destination (ZUNIONSTORE).
        first_key, last_key, step: The positions of keys in the arguments, or 0, 0, 0. A ``last_key`` of -1 is
            the last argument.
        flags: Redis' words: ``readonly``, ``write``, ``fast``, ``admin``, ``loading``, ``no_auth``, ...
        handler: None for a container of subcommands, and if ``awaited`` does everything.
        awaited: Runs if there is no handler, or if the handler raises ``NeedsMore``. It has a task of its
            own, and gets no records. If the command writes a single key, it runs at that key's coordinator
            (``Coordinator.change``).
        options: Reads quorums, timeout and time to live from the arguments. Raises InvalidRequest.
        blind: Tells from the arguments whether the command writes without looking at the old value. Such a
            command reads only the coordinator's own replica.
        combine: Joins the replies of the command's parts, each of which has some of the keys or
            elements. None for a command without parts.
        pairs: The arguments are keys and values in turn.
        target: The index of the only key that the command writes, or None if it writes all of its keys. Any
            node can read the other keys.
        kind: The kind of collection that the command is for (``typed.SET``, ...), or 0.
        elements: Gives the positions of the elements that the command names. None if it names no elements.
        whole: The kind of collection, if the command only reads one whole collection. Otherwise 0. Such
            commands run together (``whole_reads.py``).
        part_replies: For a pop. Several pops of one element run as one pop with a count (``pops.py``). This
            function splits the reply. It gets the reply, and the number of pops.
        right: The right that the user needs on the connection's bucket. By default it follows from the flag
            ``readonly``, ``write`` or ``admin``. A row must have a right or one of these flags.
    """

    name: str
    arity: int
    flags: tuple[str, ...]
    first_key: int
    last_key: int
    step: int
    group: str
    since: str
    summary: str
    handler: Handler | None = None
    subcommands: tuple[Command, ...] = ()
    awaited: AwaitedHandler | None = None
    options: Callable[[list[bytes]], Options] | None = None
    blind: Callable[[list[bytes]], bool] | None = None
    combine: Callable[[Sequence[Reply]], Reply] | None = None
    pairs: bool = False
    target: int | None = None
    count_at: int = 0
    kind: int = 0
    elements: Callable[[Sequence[bytes]], range] | None = None
    whole: int = 0
    part_replies: Callable[[Reply, int], Sequence[Reply]] | None = None
    right: Right = BY_FLAGS

    def __post_init__(self) -> None:
        if self.right is BY_FLAGS:
            right = next((_RIGHTS[flag] for flag in self.flags if flag in _RIGHTS), None)
            assert right is not None, f"{self.name} does not say who may run it"
            object.__setattr__(self, "right", right)

    @property
    def runs_with(self) -> str:
        """Commands of one connection may run together if this text is equal. ``""`` means "runs alone"."""
        if self.part_replies is not None:
            return self.name
        return "whole reads" if self.whole else "handlers" if self.handler is not None else ""

    @property
    def changes_lists(self) -> bool:
        """The handler needs the whole lists or streams of its keys (``Call.data``)."""
        return self.kind >= typed.LIST

    @property
    def confirms(self) -> bool:
        """The command begins or ends subscriptions, so its reply is a message to a subscriber."""
        return self.group == "pubsub" and "no_multi" in self.flags

    def arity_fits(self, count: int) -> bool:
        """Whether the command takes ``count`` arguments, including its name."""
        return count == self.arity if self.arity >= 0 else count >= -self.arity

    def key_positions(self, arguments: Sequence[bytes]) -> range:
        """The positions of the keys that admission checks. If a command has a destination and a number of
        sources, only the destination counts.
        """
        if not self.first_key:
            count = arguments[self.count_at] if self.count_at else b"0"
            return range(self.count_at + 1, self.count_at + 1 + int(count)) if count.isdigit() else range(0)
        stop = self.last_key + 1 if self.last_key >= 0 else len(arguments) + self.last_key + 1
        return range(self.first_key, min(stop, len(arguments)), self.step)

    def requests(self, arguments: Sequence[bytes]) -> int:
        """Number of requests that limits count for the command: one for each key or element that it names."""
        elements = 1 if self.elements is None else len(self.elements(arguments))
        return max(len(self.key_positions(arguments)), 1) * max(elements, 1)

    @property
    def grows(self) -> bool:
        """Whether the command may add to what is stored. A script that may write counts as one that adds."""
        return "denyoom" in self.flags or (self.group == "scripting" and "write" in self.flags)
