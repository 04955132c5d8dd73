"""Runs the operations that other nodes forward to this coordinator.

All messages that wait become one batch, in which each is a run. Messages wait while such a batch has no
answer yet, because each of many nodes sends a little at a time, and a batch costs much more than an operation
does. No message waits for a batch that needs another site.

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
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.refusals import encode_failures, leave
from sadik.node.coordinator.waking import Waking
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums.options import unpack_quorums

log = logging.getLogger("sadik.coordinator")

Messages = list[tuple[NodeId, Frame]]

_PEER: Final = quorum.PEER
_FORWARD_REPLY: Final = Kind.FORWARD | REPLY


class ForwardService:
    """Runs the operations that other nodes forward, and sends them the answers."""

    def __init__(
        self, batches: Batches, peers: Peers, waking: Waking, instruments: CoordinatorInstruments
    ) -> None:
        self._batches = batches
        self._peers, self._waking = peers, waking
        self._forwarded, self._clock = instruments.forwarded_in, batches.health.clock
        self._waiting: Messages = []
        # The batches that messages wait for, each with the number of its runs that have no answer.
        self._awaited: dict[columns.Batch, int] = {}
        peers.on_batch(Kind.FORWARD, self._on_messages)
        peers.on_batch(Kind.FORWARD_QUORUMS, self._on_quorums)

    def _on_quorums(self, messages: Messages) -> None:
        """Run each message by itself, because all operations of a batch have the same quorums."""
        for node, frame in messages:
            is_late = monotonic_ns(self._clock) > self._batches.awake_until_ns
            self._run([(node, frame)], is_late and self._waking.is_stale(node), bytes(frame.payload[:4]))

    def _on_messages(self, messages: Messages) -> None:
        self._waiting += messages
        self._run_waiting()

    def on_tick(self) -> None:
        """Stop waiting for slow batches, so that each delays messages by one tick at most."""
        self._awaited.clear()
        self._run_waiting()

    def _run_waiting(self) -> None:
        if self._waiting and monotonic_ns(self._clock) > self._batches.awake_until_ns:
            self._return_stale()
        if self._waiting and not self._awaited:
            messages, self._waiting = self._waiting, []
            self._run(messages)

    def _return_stale(self) -> None:
        """Leave the operations that may have waited through a pause to their senders, which retry them."""
        messages, self._waiting, fresh = self._waiting, [], []
        for message in messages:
            if self._waking.is_stale(message[0]):
                self._run([message], True)
            else:
                fresh.append(message)
        self._waiting = fresh + self._waiting

    def _run(self, messages: Messages, is_stale: bool = False, quorums: bytes = b"") -> None:
        batches, refusal = self._batches, None
        try:
            batch, stops, timeouts_ms, layouts = packets.decode_operations(
                [frame.payload[4:] if quorums else frame.payload for _, frame in messages]
            )
        except ProtocolError as error:
            if len(messages) > 1:
                self._run_singly(messages)
            else:
                # No answer fits without the number of operations. The sender's deadline decides.
                log.warning("node %s forwarded a malformed packet: %s", messages[0][0], error)
            return
        timeout_ms, is_same_layout = 0, True
        for at in range(len(messages)):
            timeout_ms = max(timeout_ms, timeouts_ms[at])
            is_same_layout &= layouts[at] == batches.layout_mark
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
        flight = Flight(batch, stops, done, now_ns, now_ns + timeout_ms * 1_000_000)
        if quorums:
            flight.options = unpack_quorums(quorums)
        else:
            self._awaited[batch] = len(messages)
        if is_stale:
            leave(batch, 0)
            batches.ask(flight, 0)
        elif refusal is None:
            batches.run(flight, _PEER)
        else:
            batches.refuse(flight, refusal)
            batches.ask(flight, 0)
        if flight.is_far:
            self._awaited.pop(batch, None)
            self._run_waiting()

    def _run_singly(self, messages: Messages) -> None:
        """Run each message as a batch of its own, so that the fault of one does not fail the others."""
        for one in messages:
            self._run([one])

    def _reply(self, messages: Messages, stops: list[int], batch: columns.Batch, runs: Sequence[int]) -> None:
        try:
            for run in runs:
                node, frame = messages[run]
                first, stop = stops[run - 1] if run else 0, stops[run]
                failures = encode_failures(batch.errors, first, stop) if batch.errors else b""
                payload = packets.encode_answers(batch, first, stop, failures)
                # A reply may be lost with its link. The node that waits has a deadline.
                self._peers.send(node, _FORWARD_REPLY, frame.request, (payload,))
        finally:
            if (unanswered := self._awaited.pop(batch, 0) - len(runs)) > 0:
                self._awaited[batch] = unanswered
            self._run_waiting()
