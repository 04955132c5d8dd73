"""``Job``, one command from its admission to its reply, and ``Pipeline``, the jobs of one client.

This module is compiled (``job.pxd``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final

from sadik.commands.command import Command, Handler, Partial
from sadik.commands.error_replies import UNKNOWN, doubted
from sadik.commands.session import Session
from sadik.commands.values import NOT_RUN, Failure, Reply
from sadik.features.collections.remote_copies import SentFingerprints
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.node.quorums.options import DEFAULT

JOBS_MAX: Final = 512
"""The most commands of one client that are under way together."""
REPLIES_BYTES: Final = 1 << 20
"""A pipeline pauses after this many bytes of replies, until the client has read them."""

Operation = tuple[int, bytes, Callable[[bytes], Reply]]
"""A kind and payload for a batch, and a function that turns the answer into a reply, or ``NOT_RUN``."""


class Job:
    """The state of one command, from its admission to its reply.

    Attributes:
        command: None for a command that is refused, or queued by MULTI. It has its reply already.
        keys: The keys in the order of their positions, repetitions included.
        written: The keys whose coordinators must run the command. For a read that is its first key.
        need: ``Command.need`` for these arguments.
        operation: A get or put that has not been in a batch yet (``context_batches.py``).
        reply: ``NOT_RUN`` until the command has ended.
        node: The node that the router has chosen; None for this node.
        is_awaited: The command runs in a task (``Command.awaited``).
        has_tried: The handler of a pop has found no element.
        unwanted: The reply of a pop whose client has gone. Its task puts the elements back.
        wait: Work that must end before the command runs again.
        handler: The handler of the next part of a long command.
        earlier, done: The replies of the parts that are done, and a text on their writes.
        first_arguments: The client's words, if a later part has other ``arguments``.
        calls: The commands that its scripts have called, if a monitor sees them (``monitor_text.py``).
        inner, watched: The commands of an EXEC, and the marks of its watched keys.
        then: Turns the reply into the client's reply. It gives ``NOT_RUN`` if a task must run the command.
        answers: The results of ``Call.fetched``.
        loaded: By digest, the collections that were loaded for the command.
        begun_ms, seed: The time and the random numbers that a script sees. They are the same in each run, so
            that each run asks for the same data.
        result, log_first, log_stop, used_first, used_stop: The outcome of the latest run, and its places in
            the transaction's ``log`` and ``used``.
        disk_waits: How often the command has waited for cold records.
        took_ns: The duration of its longest run on this node.
        is_interrupted: The result is an exception that has ended the run.
        later: Commands that follow the commit: messages, and deletes of keys that other nodes hold.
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
        self.unwanted: Any = None

    def go_on(self, part: Partial, has_written: bool) -> None:
        """Record the reply of a part, and turn this job into the rest of the command."""
        if self.earlier is None:
            self.earlier, self.first_arguments = [], self.arguments
        self.earlier.append(part.value)
        if has_written:
            self.done = part.done or "a part of it was done"
        if isinstance(part.rest, list):
            self.arguments, self.handler = part.rest, None
        else:
            self.handler = part.rest
        self.loaded = None

    def finish(self, reply: Reply) -> None:
        """End the command with the reply of its last part."""
        if self.earlier is not None:
            assert self.command.combine is not None, f"{self.command.name} has run in parts"
            reply = self.command.combine([*self.earlier, reply])
            if isinstance(reply, Failure) and self.done:
                text = doubted(reply).value.removesuffix(f"; it {UNKNOWN}")
                reply = doubted(Failure(f"{text}; {self.done} before"))
        if self.then is not None:
            then, self.then = self.then, None
            reply = then(self, reply)
            self.is_awaited, self.earlier = reply is NOT_RUN, None
        self.reply = reply
        self.handler = self.loaded = self.result = None


class ReplyBudget:
    """The bytes that are left for a pipeline's replies. A short request may ask for a huge reply.

    Attributes:
        on_spent: Called if commands are left when the bytes are spent. None refuses these commands.
    """

    def __init__(self, left: int, on_spent: Callable[[Pipeline], None] | None) -> None:
        self.left = left
        self.on_spent = on_spent


class Pipeline:
    """Commands of one client in one bucket. Each command sees the changes of the earlier ones on its keys.

    Attributes:
        owner: Any object that the maker of the pipeline wants to attach.
        sent: The fingerprints that have come with forwarded commands.
        refusers: The nodes that have refused writes for reasons of their own.
        returns: How often the coordinator has returned the next command without running it.
        queue: The ``RequestQueue`` whose window has the commands.
        is_admitted: The commands have passed admission control, or are parts of a request that has.
        has_queued: The commands had to wait for their admission.
        has_waited: The next command has waited for other commands, or for the disk.
        done: Called once all commands have their replies.
        begun_ns: Monotonic time at which the commands came.
        ended_ns: Monotonic time at which the last command of a client got its reply; 0 before that.
        deadline_ns: The end of the time for the commands under way; 0 if none is under way.
        at: All commands before this one have their replies.
        shown: Monitors have seen all commands before this one.
        open: The number of nodes that are running some of the commands.
        send: Sends a part of a long reply, and returns when the client has read the part. None if replies do
            not go straight to the client.
        may_wait: A command may wait for an element.
        is_sent: Another node has sent the commands, so they run here whichever node coordinates their keys.
        is_part: The commands are parts of other commands, which the metrics count as a whole.
        is_ordered: Commands on different keys keep their order, too, even on different nodes.
        is_held: The budget was spent once, so only neighbours run together.
        is_closed: No further command may be added.
        has_watches: The commands are WATCH and UNWATCH. Others must not run before the marks are known.
        is_pending: Some command has got no reply at its admission.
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
"""A pipeline, with those of its commands that one node runs together."""
