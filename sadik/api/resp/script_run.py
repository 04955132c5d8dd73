"""One run of a script: the commands that it calls, on the data of ``script_data.py``.

A run is synchronous and commits nothing. ``scripts.py`` reads the data before a run, and commits after it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, Final, Protocol, TypeVar, cast

from sadik.api.lua.interpreter import Interpreter
from sadik.api.resp import admission
from sadik.api.resp.admission import Admitted
from sadik.api.resp.commands import table
from sadik.api.resp.commands.call import Call, CommandError, NeedsMore, Partial, Session
from sadik.api.resp.commands.containers import find
from sadik.api.resp.commands.members import PART_ELEMENTS
from sadik.api.resp.commands.services import Atomic, Request, Services
from sadik.api.resp.commands.sorted_set_ranges import REMOVALS, removal_size
from sadik.api.resp.error_replies import refusal
from sadik.api.resp.job import joined
from sadik.api.resp.replies import encode, from_resp
from sadik.api.resp.script_data import ScriptData, Whole
from sadik.api.resp.script_ranges import is_repeatable, removed_max
from sadik.api.resp.values import NO_ARRAY, OK, Failure, Reply, plain, size_of
from sadik.errors import LimitReached, SadikError
from sadik.ids import NodeId
from sadik.kernels import members as kernel
from sadik.kernels import typed
from sadik.node.exact.records import mark_of
from sadik.node.options import Options
from sadik.node.records import Record
from sadik.node.vnode import Address

T = TypeVar("T")

RunHandler = Callable[[Session, Admitted, list[Record], int, ScriptData], Reply]
"""``Execution.run_for_script``."""

SCATTERED: Final = (
    "CROSSSLOT the keys of a script must be in one partition, as not every node holds all keys: "
    "give them the same {tag}, in a bucket with the property tags or slots"
)
_NOT_ALLOWED: Final = "ERR This Redis command is not allowed from script"
_REFUSALS: Final = {
    "ERR unknown ": Failure("ERR Unknown Redis command called from script"),
    "ERR wrong number of arg": Failure("ERR Wrong number of args calling Redis command from script"),
}
"""Redis words some errors differently for scripts. The keys are the beginnings of the errors for clients."""
_LISTS: Final = frozenset({"dbsize", "keys", "randomkey", "scan"})
"""Commands that ask all nodes. A run ends at such a command, and the next run gets the reply."""
_RENAMES: Final = frozenset({"rename", "renamenx"})
_DELETES: Final = frozenset({"del", "unlink"})
"""Commands that may change keys of any partition, because scripts clear namespaces with them."""

_OVERTIME: Final = 10
"""A command that has begun is stopped when its script has used this multiple of the time limit."""
_PLAIN_RUNS: Final = 2
"""Runs of a script before its rehearsals begin to make up replies (``Run._guess``)."""


@dataclass(slots=True)
class Script:
    """One call of a script, with the state that all of its runs share.

    Attributes:
        now_ms, seed: The time and the seed of random numbers. They are the same in each run, so that each run
            asks for the same data.
        begun_ns: The monotonic time before the first run.
        runs: The number of runs that have begun.
        answers: The replies of commands that ask all nodes, by their words.
        listed: The keys that these replies name. They exist, so a delete need not read them.
        atomic: A transaction, which runs in the place of a Lua script.
        removed: By key, the number of members that were removed before the script (``script_ranges.py``).
    """

    request: Request
    now_ms: int
    seed: int
    begun_ns: int = 0
    runs: int = 0
    answers: dict[tuple[bytes, ...], Reply] = field(default_factory=dict)
    listed: set[bytes] = field(default_factory=set)
    atomic: Atomic | None = None
    removed: dict[bytes, int] = field(default_factory=dict)


class Timekeeper(Protocol):
    """The members of ``Interpreter`` that the commands of a run use."""

    ran_too_long: bool
    is_muted: bool

    def used_share(self) -> float: ...

    def untimed(self, work: Callable[[], None]) -> None: ...


class Untimed:
    """The ``Timekeeper`` of a transaction, which has no time limit."""

    ran_too_long = is_muted = False

    def used_share(self) -> float:
        return 0.0

    def untimed(self, work: Callable[[], None]) -> None:
        work()


class Run:
    """One run of a script.

    Attributes:
        session: The session of the script's commands.
        reply, failed: The script's reply, and whether the script has ended with an error.
        question: A command that asks all nodes. The next run needs its reply.
        removal: A command that removes a large range. It must run before the next run.
        elsewhere: The node that must run the script, because it coordinates the keys that the script changes.
        published: The script's PUBLISH commands, which run after the commit.
    """

    def __init__(
        self, server: Services, run_handler: RunHandler, lua: Timekeeper, script: Script, data: ScriptData
    ) -> None:
        request, coordinator = script.request, server.coordinator
        self._server = server
        self._run_handler = run_handler
        self._lua = lua
        self._script = script
        self.data = data
        self.session = _session_of(request.session)
        self.reply: Reply = None
        self.failed = False
        self.question: list[bytes] | None = None
        self.removal: list[bytes] | None = None
        self.elsewhere: NodeId | None = None
        self.published: list[list[bytes]] = []
        # A node runs a script that it was sent, even if the two nodes disagree about who is up.
        self._route = coordinator.holder if request.session.from_node else coordinator.route
        self._groups: dict[bytes, int] = {}
        # The commit group of the keys that the script may change. Without KEYS, the first write sets it.
        self._home = self._group(request.keys[0]) if request.keys else None
        self._is_exact = coordinator.is_exact(request.session.bucket)
        if self._is_exact:
            # Only the records of one partition are sure to stay as the script has seen them.
            data.check_key = self.claim
        self._services: Services | None = None
        self._costly_removal: list[bytes] | None = None
        self._last_replies: dict[tuple[str, int], Reply] = {}

    @property
    def is_final(self) -> bool:
        """Whether the reply of this run is the script's answer."""
        return not (self.data.is_rehearsal or self.question or self.removal or self.elsewhere)

    def evaluate(self) -> None:
        """Run the script. Raises ``LimitReached`` if a run that is no rehearsal takes too much memory."""
        instruments = self._server.instruments
        counted = instruments.hits.value, instruments.misses.value
        self._script.runs += 1
        try:
            self.reply, self.failed = (
                self._run_lua() if self._script.atomic is None else self._run_atomic(self._script.atomic)
            )
        except SadikError:
            if self.is_final:
                raise
        finally:
            self.data.end()
            self._services = None
        if self.is_final and self._lua.ran_too_long:
            self.removal = self._costly_removal
        if not self.is_final:
            instruments.hits.value, instruments.misses.value = counted

    def _run_lua(self) -> tuple[Reply, bool]:
        request = self._script.request
        assert isinstance(self._lua, Interpreter)
        reply, failed = self._lua.run(
            request.name,
            request.keys,
            request.arguments,
            self._call,
            self._may,
            protocol=request.session.protocol,
            seed=self._script.seed,
        )
        return from_resp(reply or b""), failed

    def _run_atomic(self, atomic: Atomic) -> tuple[Reply, bool]:
        """The reply of EXEC, and whether nothing is to be committed. A command that fails stops no other."""
        protocol, size = self._script.request.session.protocol, 0
        replies: list[Reply] = []
        try:
            for key, state in atomic.states:
                if repr(mark_of(*self.data.read([(self.session.bucket, key)]))) != state:
                    return NO_ARRAY, True
            for words in atomic.commands:
                reply = self._run_command(protocol, words)
                if isinstance(reply, Failure) and reply.code == "CROSSSLOT":
                    return reply, True
                if (size := size + size_of(reply)) > self._server.limits.output_bytes_max // 2:
                    raise LimitReached(
                        "the replies of this transaction exceed the output limit; nothing was done"
                    )
                replies.append(reply)
        except NeedsMore:
            return None, True
        return replies, False

    def writes(self) -> tuple[list[Record], list[list[bytes]]]:
        """The records to commit, and the commands to run after the commit."""
        records: list[Record] = []
        deleted = dict(self.data.deleted)
        for record in self.data.records.values():
            if record.changed and self._group(record.key) == self._home:
                records.append(record)
            elif record.changed:
                deleted[record.key] = None
        return records, [[b"DEL", *deleted], *self.published] if deleted else self.published

    # For Lua.

    def _call(self, protocol: int, *words: bytes) -> bytes | None:
        """The encoded reply of one command. None ends the run."""
        try:
            return encode(self._run_command(protocol, words), protocol)
        except NeedsMore:
            return None

    def _run_command(self, protocol: int, words: Sequence[bytes]) -> Reply:
        """The reply of one command. Raises ``NeedsMore`` if the run must end."""
        self.session.protocol = protocol
        item = admission.admit(self.session, list(words))
        if not isinstance(item, Admitted):
            return next((other for start, other in _REFUSALS.items() if item.value.startswith(start)), item)
        blanks = self.data.blanks
        try:
            if item.writes and self._script.request.read_only:
                raise CommandError("ERR Write commands are not allowed from read-only scripts.")
            reply = self._reply(item)
        except SadikError as failure:
            reply = refusal(failure)
        self._lua.is_muted = self.data.is_rehearsal
        if self._script.runs > _PLAIN_RUNS and not item.writes:
            return self._guess(item, reply, is_blank=self.data.blanks > blanks)
        return reply

    def _guess(self, item: Admitted, reply: Reply, *, is_blank: bool) -> Reply:
        """Replace the reply of a read that has found nothing on this node by the last reply of its command.

        Many scripts fail on a missing value, and each rehearsal would find only one more key. The next value
        of a loop tends to look like the last one, so the loop goes on.
        """
        command = item.command.name, self.session.protocol
        if is_blank:
            return self._last_replies.get(command, reply)
        self._last_replies[command] = reply
        return reply

    def _may(self, words: Sequence[bytes]) -> bool | None:
        """Whether the user may run a command. None if there is no such command."""
        command = find(table.COMMANDS, words)
        return None if command is None else self.session.user.may(command.right, self.session.bucket)

    # Commands.

    def _reply(self, item: Admitted) -> Reply:
        name, words = item.command.name, item.arguments
        if name in _LISTS:
            if tuple(words) not in self._script.answers:
                self.question = words
                raise NeedsMore
            return self._script.answers[tuple(words)]
        if name in _RENAMES:
            return self._rename(words)
        if name in REMOVALS:
            return self._remove_range(item)
        if name == "publish":
            self.published.append(words)
            return 0
        if "noscript" in item.command.flags or (not item.keys and item.is_barrier):
            raise CommandError(_NOT_ALLOWED)
        if name in _DELETES and self._are_only_listed(item.keys):
            deleted = self.data.deleted
            before = len(deleted)
            deleted.update(dict.fromkeys(item.keys))
            return len(deleted) - before
        if item.command.handler is None:
            return self._run_awaited(item)
        if item.writes and name not in _DELETES:
            for key in item.keys if item.command.changes_lists else item.written:
                self.claim(key)
        records = self.data.read(item.addresses(self.session.bucket))
        if item.command.changes_lists:
            return self._change_lists(item, records)
        try:
            reply = self._run_handler(self.session, item, records, self._script.now_ms, self.data)
        except NeedsMore:
            return self._run_awaited(item)
        if isinstance(reply, Failure):
            self.data.note_restored(records)
        return reply

    def _change_lists(self, item: Admitted, records: list[Record]) -> Reply:
        """The reply of a command that changes lists, with all of its parts."""
        replies: list[Reply] = []
        while self._lua.used_share() <= _OVERTIME:
            reply = self._run_handler(self.session, item, records, self._script.now_ms, self.data)
            if not isinstance(reply, Partial):
                return joined(item.command, replies, reply)
            replies.append(reply.value)
            item = item._replace(arguments=reply.rest)
        raise NeedsMore

    def _are_only_listed(self, keys: Sequence[bytes]) -> bool:
        """Whether KEYS or SCAN has named all of these keys, and the run has read none of them."""
        listed, records, bucket = self._script.listed, self.data.records, self.session.bucket
        return all(key in listed and (bucket, key) not in records for key in keys)

    def _run_awaited(self, item: Admitted) -> Reply:
        """The reply of a command whose handler is a coroutine, such as a command on a whole collection."""
        assert item.command.awaited is not None
        with self.data.all_or_nothing():
            return self._result(item.command.awaited(self._call_of(item)))

    def _call_of(self, item: Admitted) -> Call:
        return Call(
            item.arguments, self.session, self._own_services(), self._script.now_ms, options=item.options
        )

    def _own_services(self) -> Services:
        if self._services is None:
            self._services = cast("Services", _Server(self._server, self, self._script.seed))
        return self._services

    def _result(self, handler: Awaitable[T]) -> T:
        """Run a handler to its end. It may offer others a turn, but must not wait for anything."""
        steps = handler.__await__()
        try:
            while next(steps) is None:
                if self._lua.used_share() > _OVERTIME:
                    raise NeedsMore
        except StopIteration as end:
            reply: T = end.value
            return reply
        finally:
            steps.close()
        raise CommandError(_NOT_ALLOWED)

    def run_part(self, session: Session, words: list[bytes]) -> Reply:
        """The reply of a command that is a part of another command."""
        item = admission.admit(session, words)
        if not isinstance(item, Admitted):
            return item
        outer, self.session = self.session, session
        try:
            return self._reply(item)
        finally:
            self.session = outer

    def _rename(self, words: list[bytes]) -> Reply:
        """RENAME and RENAMENX, as a copy and a delete."""

        def run(*words: bytes) -> Reply:
            return self.run_part(self.session, list(words))

        command, old, new = words
        always = command.lower() == b"rename"
        if run(b"EXISTS", old) == 0:
            raise CommandError("ERR no such key")
        copied = 0 if old == new else run(b"COPY", old, new, *([b"REPLACE"] if always else []))
        if copied == 1:
            copied = run(b"DEL", old)
        return OK if always and copied in (0, 1) else copied

    def _remove_range(self, item: Admitted) -> Reply:
        """ZREMRANGEBYSCORE and its like. The run ends if the range must be removed before the script."""
        name, words, (key,) = item.command.name, item.arguments, item.keys
        span, bucket = REMOVALS[name](*words[2:]), self.session.bucket
        # An earlier command on the key would see something else in the next run.
        is_first = (bucket, key) not in self.data.used
        may_go_before = is_first and is_repeatable(name, words) and not self._is_exact
        members = self.data.whole(Whole(bucket, key, typed.SORTED))
        count, singly = (0, 0) if members is None else removal_size(self._call_of(item), members, span)
        most = removed_max(self._server.limits.script_max_ms)
        if may_go_before and singly > most:
            self.claim(key)
            self.removal = None if self.data.is_rehearsal else words
            raise NeedsMore
        if singly > most * _OVERTIME and self._script.atomic is None:
            raise CommandError(
                "ERR the range has too many members for the time of a script; nothing was removed"
            )
        share = self._lua.used_share()
        try:
            reply = self._run_awaited(item)
        finally:
            if may_go_before and count > PART_ELEMENTS and self._lua.used_share() - share > 0.5:
                # If the script now runs too long, this range is the reason.
                self._costly_removal = words
        return int(plain(reply)) + self._script.removed.get(key, 0) if is_first else reply

    # Where the script runs.

    def claim(self, key: bytes) -> None:
        """Check that the script may change a key. Without KEYS, the first such key decides where it runs.

        Raises:
            CommandError: The key cannot change in one commit with the script's other keys.
            NeedsMore: Another node coordinates the key.
        """
        group = self._group(key)
        if self._home is None:
            self._home = group
            node = self._route(self.session.bucket, key)
            if node is not None:
                # A rehearsal may have taken the key's name from stale data.
                self.elsewhere = None if self.data.is_rehearsal else node
                raise NeedsMore
        if group != self._home:
            raise CommandError(SCATTERED)

    def _group(self, key: bytes) -> int:
        if key not in self._groups:
            self._groups[key] = self._server.coordinator.commit_group(self.session.bucket, key)
        return self._groups[key]


class _Chance:
    """Random bytes that are the same in each run of a script."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._drawn = 0

    def random_bytes(self, count: int) -> bytes:
        self._drawn += 1
        return blake2b(b"%d %d" % (self._seed, self._drawn), digest_size=count).digest()


class _Coordinator:
    """The coordinator for the handlers of a script's commands. It answers at once from the run's data."""

    def __init__(self, server: Services, run: Run, seed: int) -> None:
        self._coordinator = server.coordinator
        self._run = run
        self.entropy = _Chance(seed)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coordinator, name)

    async def members(self, bucket: bytes, key: bytes, kind: int, options: Options) -> kernel.Members | None:
        return self._run.data.whole(Whole(bucket, key, kind))

    async def change(
        self,
        addresses: Sequence[Address],
        options: Options,
        apply: Callable[[dict[Address, Record]], T],
        *,
        quorum: bool = True,
    ) -> T:
        for key in dict.fromkeys(address[1] for address in addresses):
            self._run.claim(key)
        return apply(dict(zip(addresses, self._run.data.read(addresses), strict=True)))


class _Server:
    """The server for the handlers of a script's commands. It runs their parts within the script."""

    def __init__(self, server: Services, run: Run, seed: int) -> None:
        self._server = server
        self._run = run
        self.coordinator = _Coordinator(server, run, seed)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._server, name)

    async def execute(self, session: Session, commands: Sequence[list[bytes]]) -> list[Reply]:
        return [self._run.run_part(session, words) for words in commands]


def _session_of(client: Session) -> Session:
    """A session for the commands of a script, so that they change nothing in the client's session."""
    return Session(
        id=client.id,
        address=client.address,
        local_address=client.local_address,
        created_ms=client.created_ms,
        authenticated=True,
        user=client.user,
        protocol=client.protocol,
        bucket=client.bucket,
    )
