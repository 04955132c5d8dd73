"""``Job``, one command from its admission to its reply, and ``Pipeline``, the jobs of one client.

These two classes hold the state that the executor, the router, forwarding and the transaction loop share.

This module is compiled (``job.pxd``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final

from sadik.commands.core.command import Command, Handler, Partial
from sadik.commands.core.error_replies import UNKNOWN, outcome_unknown
from sadik.commands.core.session import Session
from sadik.commands.core.values import NOT_RUN, Failure, Reply
from sadik.features.collections.remote_copies import SentFingerprints
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.node.quorums.options import DEFAULT

JOBS_MAX: Final = 512
"""The maximum number of one client's commands in flight."""
REPLIES_BYTES: Final = 1 << 20
"""A pipeline pauses after this many bytes of replies, until the client has read them."""

Operation = tuple[int, bytes, Callable[[bytes], Reply]]
"""A fast-path operation: its kind, its payload, and a function from its result to a reply or ``NOT_RUN``."""


class Job:
    """The state of one command, from its admission to its reply.

    Attributes:
        command: None for a command that was rejected, or queued by MULTI. Such a job already has its reply.
        keys: The keys in the order of their positions, including duplicates.
        written: The keys by which the command is routed: those that it writes, or the first key of a read.
        need: The routing requirement (``Command.need``) for these arguments.
        operation: A get or put that has yet to be tried in a fast-path batch (``context_batches.py``).
        reply: ``NOT_RUN`` until the command has finished.
        node: The node that the router has chosen; None for this node.
        is_awaited: The command runs in a task (``Command.awaited``).
        has_tried: The non-blocking handler of a blocking command has run, and found no element.
        undelivered_reply: The reply of a pop whose client has disconnected. The task pushes the elements
            back.
        wait: A coroutine function that the executor awaits before it routes the command again.
        handler: The handler of the next part of a long command.
        earlier, done: The replies of the completed parts, and a description of their writes for errors.
        first_arguments: The client's original arguments, because later parts may replace ``arguments``.
        calls: The commands that its scripts have called, recorded only for MONITOR (``monitor_text.py``).
        inner, watched: For EXEC, the queued commands and the marks of the watched keys (``watching.py``).
        then: Post-processes the final reply. It returns ``NOT_RUN`` if a task must run the command instead.
        answers: The cached results of ``Call.fetched``.
        loaded: The collections that were loaded for the command, by key digest.
        begun_ms, seed: The time and the random seed that a script sees. They stay the same across reruns, so
            that each run reads the same data.
        result, log_first, log_stop, used_first, used_stop: The outcome of the latest run, and its index
            ranges in the transaction's ``log`` (writes) and ``used`` (accessed keys).
        disk_waits: How often the command has waited for records that were not in the page cache.
        took_ns: The duration of its longest run on this node.
        is_interrupted: ``result`` is the exception that aborted the run, and not a reply.
        later: Commands to run after the commit: PUBLISH, and deletes of keys outside the commit.
        events: Its ``JobEvents``; None while keyspace notifications are off.
    """

    def __init__(self, command: Command | None, arguments: list[bytes], keys: list[bytes]) -> None:
        self.command: Command = command  # type: ignore[assignment]
        self.arguments = arguments
        self.keys = self.written = keys
        self.options = DEFAULT
        self.need = 0
        self.operation: Operation | None = None
        self.writes = self.is_blind = self.is_awaited = self.is_interrupted = self.has_tried = False
        self.reply: Reply = NOT_RUN
        self.node: NodeId | None = None
        self.wait: Callable[[], Awaitable[None]] | None = None
        self.handler: Handler | None = None
        self.earlier: list[Reply] | None = None
        self.done = ""
        self.first_arguments: list[bytes] | None = None
        self.calls: bytearray | None = None
        self.inner: list[Job] | None = None
        self.watched: dict[tuple[bytes, bytes], str] | None = None
        self.then: Callable[[Job, Reply], Reply] | None = None
        self.answers: dict[Hashable, Any] | None = None
        self.loaded: dict[bytes, kernel.CollectionIndex] | None = None
        self.begun_ms = self.seed = self.took_ns = self.disk_waits = 0
        self.result: Any = None
        self.log_first = self.log_stop = self.used_first = self.used_stop = 0
        self.later: list[list[bytes]] | None = None
        self.events: Any = None
        self.undelivered_reply: Any = None

    def advance_to_rest(self, part: Partial, has_written: bool) -> None:
        """Record the reply of a part, and turn this job into the rest of the command."""
        if self.earlier is None:
            self.earlier, self.first_arguments = [], self.arguments
        self.earlier.append(part.value)
        if has_written:
            self.done = part.done or "part of the command was applied"
        if isinstance(part.rest, list):
            self.arguments, self.handler = part.rest, None
        else:
            self.handler = part.rest
        self.loaded = None

    def finish(self, reply: Reply) -> None:
        """Finish the command with the reply of its last part, merged with those of earlier parts."""
        if self.earlier is not None:
            assert self.command.combine is not None, (
                f"{self.command.name} ran in parts, but cannot combine their replies"
            )
            reply = self.command.combine([*self.earlier, reply])
            if isinstance(reply, Failure) and self.done:
                text = outcome_unknown(reply).value.removesuffix(f"; it {UNKNOWN}")
                reply = outcome_unknown(Failure(f"{text}; {self.done} before the error"))
        if self.then is not None:
            then, self.then = self.then, None
            reply = then(self, reply)
            self.is_awaited, self.earlier = reply is NOT_RUN, None
        self.reply = reply
        self.handler = self.loaded = self.result = None


class ReplyBudget:
    """The number of bytes left for a pipeline's replies. A short request may ask for a huge reply.

    Attributes:
        on_spent: Called if commands remain when the budget is spent. If it is None, these commands fail.
    """

    def __init__(self, left: int, on_spent: Callable[[Pipeline], None] | None) -> None:
        self.left = left
        self.on_spent = on_spent


class Pipeline:
    """Commands of one client in one bucket. Each command sees the earlier ones' changes to its keys.

    Attributes:
        owner: Any object that the creator of the pipeline wants to attach.
        sent: The fingerprints that the sender has piggybacked on forwarded commands.
        refusers: The nodes that have rejected writes for local reasons, such as a full disk.
        returns: How many times in a row the coordinator has returned the next command without running it.
        queue: The ``RequestQueue`` in whose window the pipeline is counted.
        is_admitted: The commands have passed admission control, or are subcommands of a request that has.
        has_queued: The commands had to wait in admission control.
        has_waited: The next command has waited for other commands, or for the disk.
        done: Called once all commands have their replies.
        begun_ns: Monotonic time at which the commands arrived.
        ended_ns: Monotonic time at which the last command of a client got its reply; 0 before that.
        deadline_ns: The deadline of the commands in flight; 0 if there are none.
        at: All jobs before this index have their replies.
        shown: All jobs before this index have been sent to monitors.
        open: The number of nodes that have not yet finished their share of the current stage.
        send: Sends a chunk of a long reply, and returns when the client has read it. None if replies do not
            go straight to the client.
        may_wait: Blocking commands may block.
        is_sent: Another node has forwarded the commands, so they run here whichever node coordinates their
            keys.
        is_part: The commands are subcommands. The metrics count only the command that issued them.
        is_ordered: Commands on different keys keep their order too, even on different nodes.
        is_held: The reply budget was spent once, so a stage now contains only adjacent commands.
        is_closed: No further command may be added.
        has_watches: The commands are WATCH and UNWATCH. Others must not run before the marks are known.
        is_pending: At least one command was not answered immediately when it was added.
    """

    def __init__(
        self, session: Session, budget: ReplyBudget, done: Callable[[Pipeline], None], begun_ns: int
    ) -> None:
        self.session = session
        self.bucket = self.session.bucket
        self.budget = budget
        self.done = done
        self.begun_ns = begun_ns
        self.jobs: list[Job] = []
        self.owner: Any = None
        self.sent: SentFingerprints | None = None
        self.refusers: tuple[NodeId, ...] = ()
        self.ended_ns = self.deadline_ns = self.at = self.shown = self.open = self.returns = 0
        self.queue: Any = None
        self.is_admitted = self.has_queued = self.has_waited = False
        self.send: Callable[[bytes], Awaitable[None]] | None = None
        self.may_wait = self.is_sent = self.is_part = self.is_ordered = False
        self.has_watches = self.is_held = self.is_closed = self.is_pending = False

    def next_job(self) -> Job | None:
        """The first command without a reply."""
        while self.at < len(self.jobs):
            job = self.jobs[self.at]
            if job.reply is NOT_RUN:
                return job
            self.at += 1
        return None

    def replies(self) -> list[Reply]:
        return [job.reply for job in self.jobs]


Run = tuple[Pipeline, list[Job]]
"""A pipeline, with those commands of its current stage that go to the same node."""
