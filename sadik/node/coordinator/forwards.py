"""The receiving side of request forwarding: coordinates the operations that other nodes send here.

A node that is not the coordinator of some operations sends them in a FORWARD message, or in FORWARD_QUORUMS
if the request specifies its own quorums. The reply contains their results.

FORWARD messages are coalesced into one batch, in which each message is a *run*: a range of operations that is
answered together. While such a batch is unanswered, new messages queue up for the next one. Each of many
nodes sends only a few operations at a time, and a batch costs much more than an operation. Messages never
wait for a batch that needs another site.

Two kinds of messages are not executed. One whose sender has a newer layout fails as ``Misrouted``. One that
may predate a pause of this process is *stale*, and returns with the status AGAIN (``resume_guard.py``). In
both cases the sender retries. A *pause* here is a stall of the whole process, and not of a bucket. It is
possible only if the clock has passed ``awake_until_ns``, which each tick moves ahead.

This module is compiled (``forwards.pxd``).
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import Final

from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.env.clock import monotonic_ns
from sadik.env.tracebacks import drop_traceback
from sadik.errors import Misrouted, ProtocolError
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import packets, quorum
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.quorum_errors import encode_failures
from sadik.node.coordinator.refusals import leave_to_slow_path
from sadik.node.coordinator.resume_guard import ResumeGuard
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums.options import unpack_quorums

log = logging.getLogger("sadik.coordinator")

Messages = list[tuple[NodeId, Frame]]

_QUORUMS_BYTES: Final = 4
"""The length of the quorums that precede the operations in FORWARD_QUORUMS."""
_PEER: Final = quorum.PEER
_FORWARD_REPLY: Final = Kind.FORWARD | REPLY


class ForwardService:
    """Coordinates the operations that other nodes forward, and sends the results back."""

    def __init__(
        self,
        batches: BatchCoordinator,
        peers: Peers,
        resume_guard: ResumeGuard,
        instruments: CoordinatorInstruments,
    ) -> None:
        self._batches = batches
        self._peers, self._resume_guard = peers, resume_guard
        self._forwarded, self._clock = instruments.forwarded_in, batches.health.clock
        self._waiting: Messages = []
        # The batches that queued messages wait for, each with the number of its unanswered runs.
        self._awaited: dict[columns.Batch, int] = {}
        peers.on_batch(Kind.FORWARD, self._on_messages)
        peers.on_batch(Kind.FORWARD_QUORUMS, self._on_quorums)

    def _on_quorums(self, messages: Messages) -> None:
        """Run each FORWARD_QUORUMS message as its own batch, because a batch has one set of quorums."""
        for node, frame in messages:
            is_late = monotonic_ns(self._clock) > self._batches.awake_until_ns
            is_stale = is_late and self._resume_guard.is_stale(node)
            self._run([(node, frame)], is_stale, bytes(frame.payload[:_QUORUMS_BYTES]))

    def _on_messages(self, messages: Messages) -> None:
        self._waiting += messages
        self._run_waiting()

    def on_tick(self) -> None:
        """Stop waiting for slow batches, so that each delays the queued messages by at most one tick."""
        self._awaited.clear()
        self._run_waiting()

    def _run_waiting(self) -> None:
        if self._waiting and monotonic_ns(self._clock) > self._batches.awake_until_ns:
            self._return_stale()
        if self._waiting and not self._awaited:
            messages, self._waiting = self._waiting, []
            self._run(messages)

    def _return_stale(self) -> None:
        """Return unexecuted the messages that may predate a pause of this process. Their senders retry."""
        messages, self._waiting = self._waiting, []
        fresh = []
        for message in messages:
            if self._resume_guard.is_stale(message[0]):
                self._run([message], is_stale=True)
            else:
                fresh.append(message)
        self._waiting = fresh + self._waiting

    def _run(self, messages: Messages, is_stale: bool = False, quorums: bytes = b"") -> None:
        """Coordinate some messages as one batch.

        A batch that is decided at once calls ``_reply``, which may enter this again for the queued messages.

        Args:
            is_stale: Execute nothing, and reply with the status AGAIN (``resume_guard.py``).
            quorums: The four bytes that precede the operations in FORWARD_QUORUMS; empty for FORWARD.
        """
        batches, refusal = self._batches, None
        try:
            batch, stops, timeouts_ms, layouts = packets.decode_operations(
                [frame.payload[_QUORUMS_BYTES:] if quorums else frame.payload for _, frame in messages]
            )
        except ProtocolError as error:
            if len(messages) > 1:
                self._run_singly(messages)
            else:
                # A reply needs the number of operations, which is unknown. So the sender will time out.
                log.warning("node %s forwarded a malformed packet: %s", messages[0][0], error)
            return
        # A batch has one deadline. The longest is used, so that a message near its deadline does not fail the
        # others. Each sender still enforces its own.
        timeout_ms, is_same_layout = 0, True
        for number in range(len(messages)):
            timeout_ms = max(timeout_ms, timeouts_ms[number])
            is_same_layout &= layouts[number] == batches.layout_mark
        if not is_same_layout:
            if len(messages) > 1:
                self._run_singly(messages)
                return
            try:
                batches.check_layout(messages[0][0], layouts[0])
            except Misrouted as error:
                refusal = drop_traceback(error)
        self._forwarded.value += batch.count
        now_ns = monotonic_ns(self._clock)
        done = partial(self._reply, messages, stops)
        pending = PendingBatch(batch, stops, done, now_ns, now_ns + timeout_ms * 1_000_000)
        # Only FORWARD messages wait for each other. This must precede the run, which may reply at once.
        if quorums:
            pending.options = unpack_quorums(quorums)
        else:
            self._awaited[batch] = len(messages)
        if not is_stale and refusal is None:
            batches.run(pending, _PEER)
        else:
            self._return_unexecuted(pending, None if is_stale else refusal)
        if pending.is_cross_site:
            self._awaited.pop(batch, None)
            self._run_waiting()

    def _return_unexecuted(self, pending: PendingBatch, error: Misrouted | None) -> None:
        """Reply to all operations of a batch with an error, or else with the status AGAIN."""
        if error is None:
            leave_to_slow_path(pending.batch, first=0)
        else:
            self._batches.refuse(pending, error)
        # All operations have ended, so this only replies.
        self._batches.send(pending, ticket=0)

    def _run_singly(self, messages: Messages) -> None:
        """Run each message as its own batch, so that an error in one does not fail the others."""
        for message in messages:
            self._run([message])

    def _reply(self, messages: Messages, stops: list[int], batch: columns.Batch, runs: Sequence[int]) -> None:
        try:
            for run in runs:
                node, frame = messages[run]
                first, stop = stops[run - 1] if run else 0, stops[run]
                failures = encode_failures(batch.errors, first, stop) if batch.errors else b""
                payload = packets.encode_answers(batch, first, stop, failures)
                # The reply is lost if the link breaks. The sender then fails the request, at its deadline at
                # the latest.
                self._peers.send(node, _FORWARD_REPLY, frame.request, (payload,))
        finally:
            if (unanswered := self._awaited.pop(batch, 0) - len(runs)) > 0:
                self._awaited[batch] = unanswered
            self._run_waiting()
