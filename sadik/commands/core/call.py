"""``Call``, the argument of every handler, and the code that runs a handler in a transaction.

A standalone command, a command in MULTI and a command of a script all run through ``run_command``. Two jobs
are involved: ``job`` is the command that the client sent, and ``subject`` is the command whose handler runs
now. They differ for a command nested in an EXEC or a script.

This module is compiled (``call.pxd``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from sadik.commands.core.command import NeedsAnswer, NeedsNode, Partial
from sadik.commands.core.error_replies import refusal
from sadik.commands.core.job import Job, Pipeline
from sadik.commands.core.lookups import COUNTED_KEYS
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import Reply
from sadik.errors import Misrouted, SadikError
from sadik.features.transactions.interface import ANY_NODE, LIST_READER, REPLICA
from sadik.features.transactions.transaction import Transaction
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.node.data.records import Record

if TYPE_CHECKING:
    from sadik.commands.core.services import Services
    from sadik.features.transactions.interface import Replication

ELEMENT_BYTES_MAX: Final = 65535
_SEED_MULTIPLIER: Final = 0x9E3779B97F4A7C15
"""A multiplier that turns nearly equal numbers into very different seeds."""
_UINT64_MAX: Final = (1 << 64) - 1

_NO_RECORDS: Final[list[Record]] = []
# The compiled module holds these copies in C variables, which need no lookup.
_ELEMENT_BYTES_MAX: Final = ELEMENT_BYTES_MAX
_ANY_NODE: Final = ANY_NODE

T = TypeVar("T")


class Call:
    """The argument of a handler: one command with its arguments, session, transaction and records.

    Args:
        transaction: None for a command without keys, and for a coroutine handler (``Command.awaited``).
        job: The client's command: the command itself, or the EXEC or script that contains it.

    Attributes:
        record: The record of the first key.
        others: The records of the remaining keys. Empty for a blind write, whose handler opens them itself.
        elements: The record of each element that the command names (``Command.elements``).
        is_nested: The command runs inside an EXEC or a script.
    """

    def __init__(
        self,
        server: Services,
        pipeline: Pipeline,
        session: Session,
        transaction: Transaction | None,
        job: Job,
        subject: Job,
    ) -> None:
        self.server = server
        self.pipeline = pipeline
        self.session = session
        self.transaction: Transaction = transaction  # type: ignore[assignment]
        self.job = job
        self._take(subject)
        self.record: Record = None  # type: ignore[assignment]
        self.others = self.elements = _NO_RECORDS

    def _take(self, subject: Job) -> None:
        self.arguments, self.options, self.is_nested = (
            subject.arguments,
            subject.options,
            subject is not self.job,
        )
        if self.transaction is None:
            self.now_ms: int = self.server.node.clock.wall_ms()
        else:
            self.now_ms = self.transaction.now_ms

    @property
    def records(self) -> list[Record]:
        """The record of each key, in the order of the keys."""
        return [] if self.record is None else [self.record, *self.others]

    @property
    def replication(self) -> Replication:
        return self.server.node.replication_of(self.session.bucket)

    def members(self, kind: int) -> kernel.CollectionIndex | None:
        """The collection under the first key, or None if it is missing (``Transaction.members``)."""
        return self.transaction.whole_collection(self.record, kind)

    def members_of(self, key: bytes, kind: int) -> kernel.CollectionIndex | None:
        """The collection under any key, or None if it is missing."""
        return self.transaction.whole_collection(self.transaction.key(key), kind)

    def is_one_commit(self) -> bool:
        """True if one commit can write all of the command's keys."""
        if self.transaction.is_one_commit_group:
            return True
        bucket, group = self.transaction.bucket, self.replication.commit_group
        return len({group(bucket, record.key) for record in self.records}) == 1

    def fetched(self, request_key: Hashable, fetch: Callable[[], Awaitable[T]]) -> T:
        """Return the result of asynchronous work to a synchronous handler.

        The first call raises ``NeedsAnswer``, which aborts the run. The transaction loop awaits ``fetch``,
        caches the result in the job under ``request_key``, and reruns the command. The call then returns that
        result.
        """
        answers = self.job.answers
        if answers is None or request_key not in answers:
            raise NeedsAnswer(request_key, fetch)
        result: T = answers[request_key]
        return result

    def let_waiters_go_first(self, key_record: Record) -> None:
        """Before a pop, let the clients that are blocked on the key take their elements first."""
        if self.is_nested or self.pipeline.is_part:
            return
        watches = self.server.node.watches
        if watches.is_awaited(key_record.digest):
            self.fetched(key_record.digest, partial(watches.until_served, key_record.digest))

    def note_progress(self) -> None:
        """Send keep-alives during a long command. Raises if its script or EXEC has reached a limit."""
        self.server.node.peers.keep_alive()
        if self.transaction.on_progress is not None:
            self.transaction.on_progress()

    def random(self) -> int:
        """The next 64-bit random number. Every rerun of a command gets the same sequence."""
        self.transaction.draws += 1
        if not self.job.seed:
            self.job.seed = self.server.executor.draw_seed()
        parts = len(self.job.earlier or ())
        return (self.job.seed + (parts << 32) + self.transaction.draws) * _SEED_MULTIPLIER & _UINT64_MAX


def run_command(
    server: Services, pipeline: Pipeline, session: Session, transaction: Transaction, job: Job, subject: Job
) -> Reply:
    """Run the command ``subject``, which is ``job`` or is nested in it, and return its reply.

    A command that fails is rolled back, and its reply is the error.

    Raises:
        ColdRead, Interruption, Misrouted, Unloaded, Unread: ``job`` cannot continue, and the caller must roll
            it back.
    """
    savepoint, event_count = len(transaction.log), 0 if job.events is None else len(job.events.of_run)
    try:
        call = Call(server, pipeline, session, transaction, job, subject)
        effect = None if job.events is None else job.events.before(call, subject)
        reply = _run_part(call, subject)
        if subject is not job and type(reply) is Partial:
            reply = _run_rest(Call(server, pipeline, session, transaction, job, subject), subject, reply)
        transaction.check_changes(savepoint)
        if effect is not None:
            job.events.after(effect, reply)
    except Misrouted:
        raise
    except SadikError as failure:
        transaction.undo(savepoint)
        if job.events is not None:
            job.events.undo(event_count)
        return refusal(failure)
    return reply


def _run_part(call: Call, subject: Job) -> Reply:
    """Open the records that a command names, call its handler once, and count hits and misses."""
    command, transaction = subject.command, call.transaction
    # After a read in the same script or EXEC, even a SET is an update, and must validate the old value.
    transaction.has_read = transaction.is_dependent
    transaction.is_blind = subject.is_blind and not transaction.has_read
    transaction.is_dependent = not (transaction.is_blind or command.is_script or subject.inner is not None)
    if command.first_key and subject.inner is None:
        call.record = transaction.key(subject.keys[0])
        if len(subject.keys) > 1:
            if not subject.is_blind:
                _open_other_keys(call, subject)
        elif command.element_at:
            _open_elements(call, subject)
        elif subject.need == _ANY_NODE and not call.is_nested and transaction.needs_quorum:
            _check_node(call, call.record)
    if subject.handler is not None:
        return subject.handler(call)
    origin = call.pipeline.session.origin
    if not subject.is_blind and subject.earlier is None and (origin is None or origin.event != ""):
        choice = COUNTED_KEYS.get(command.name)
        if choice is None and command.reads and call.record is not None:
            try:
                return command.handler(call)  # type: ignore[misc]
            finally:
                # Only now is it known whether a collection has elements.
                _count_lookup(transaction, call.record)
                for record in call.others:
                    _count_lookup(transaction, record)
        if choice is not None or command.reads or command.name == "xreadgroup":
            for key in subject.keys if choice is None else choice(subject.arguments):
                _count_lookup(transaction, transaction.key(key))
    return command.handler(call)  # type: ignore[misc]


def _count_lookup(transaction: Transaction, record: Record) -> None:
    if transaction.is_found(record):
        transaction.hits += 1
    else:
        transaction.misses += 1


def _open_other_keys(call: Call, subject: Job) -> None:
    transaction, size = call.transaction, len(call.record.encoded)
    call.others = []
    for at in range(1, len(subject.keys)):
        record = transaction.key(subject.keys[at])
        call.others.append(record)
        size += len(record.encoded)
        # One MGET can name the same megabyte a thousand times.
        if size > transaction.read_bytes_max:
            raise transaction.store.read_limit_error()


def _open_elements(call: Call, subject: Job) -> None:
    key_record, kind, size = call.record, subject.command.kind, 0
    call.elements = []
    at = subject.command.first_element(call.arguments)
    while at < len(call.arguments):
        name, at = call.arguments[at], at + subject.command.element_step
        if len(name) > _ELEMENT_BYTES_MAX:
            raise long_element_error()
        record = call.transaction.element(key_record, kind, name)
        call.elements.append(record)
        size += len(record.encoded)
        if len(call.elements) > 1 and size > call.transaction.read_bytes_max:
            raise call.transaction.store.read_limit_error()


def long_element_error() -> CommandError:
    return CommandError(f"ERR an element must be at most {ELEMENT_BYTES_MAX} bytes")


def _check_node(call: Call, record: Record) -> None:
    """Raise ``NeedsNode`` unless this node may read the collection's elements."""
    kind = record.kind if record.readable else 0
    if kind and (kind == typed.LIST or record.is_foreign):
        need = LIST_READER if kind == typed.LIST else REPLICA
        if call.replication.route(
            call.transaction.bucket, record.key, need, call.options, call.pipeline.is_sent
        ):
            raise NeedsNode(record.key, need)


def _run_rest(call: Call, subject: Job, part: Partial) -> Reply:
    """Run the remaining parts of a long nested command at once, in the same transaction."""
    rest = Job(subject.command, subject.arguments, subject.keys)
    rest.is_blind = subject.is_blind
    reply: Reply = part
    while isinstance(reply, Partial):
        rest.advance_to_rest(reply, False)
        call.note_progress()
        reply = _run_part(
            Call(call.server, call.pipeline, call.session, call.transaction, call.job, rest), rest
        )
    rest.finish(reply)
    return rest.reply
