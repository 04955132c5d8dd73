"""Requests of batches that get no answer: they cannot be sent, their link breaks, or their time is up.

A replica that is given up counts against the quorum, and gets hints for its writes. Forwarded reads are done
from here. Forwarded writes fail, and their outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import takewhile
from typing import TYPE_CHECKING

import numpy as np
import numpy.typing as npt

from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.errors import Overloaded, Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator import refusals
from sadik.node.coordinator.fallback import MissedWrites
from sadik.node.coordinator.flight import Flight, ReplicaRequest

if TYPE_CHECKING:
    from sadik.node.coordinator.quorum_tracker import QuorumTracker, Replies


class UnansweredRequests:
    """Gives up the requests that get no answer. ``hedged`` counts the hedged reads."""

    def __init__(
        self,
        quorums: QuorumTracker,
        peers: Peers,
        missed: MissedWrites,
        hedged: CounterChild,
    ) -> None:
        self._quorums = quorums
        self._asked = quorums.asked
        self._missed = missed
        self._hedged = hedged
        peers.on_batch(Kind.SPREAD | REPLY, self._on_unpassed)

    def on_link_down(self, node: NodeId, reason: str) -> None:
        """Give up the requests to a node. They may have arrived."""
        for number, request in list(self._asked.items()):
            if node in (request.node, request.relay) and request.what != quorum.DISK:
                if request.what == quorum.FORWARD:
                    self.read_here(request)
                self._lose(number, f"its link broke: {reason}")

    def _on_unpassed(self, replies: Replies) -> None:
        """Give up the requests that a node could not pass on."""
        for node, frame in replies:
            if frame.request in self._asked and self._asked[frame.request].relay == node:
                self._lose(frame.request, f"node {node} does not reach it")

    def lose_unsent(self, numbers: list[int]) -> None:
        """Give up requests that a link did not take."""
        for number in numbers:
            self._lose(number, "its queue is full, or its link is down", sent=False)

    def lose_overdue(self, now_ns: int) -> None:
        """Give up the requests of batches that have reached their deadline."""
        for number, request in list(self._asked.items()):
            if request.flight.deadline_ns <= now_ns and number in self._asked:
                self._lose(number, "it did not answer in time")

    def lose_needless(self, nodes: Collection[NodeId], before_ns: int) -> None:
        """Give up the old requests to some silent replicas, if their batches have their quorums.

        Otherwise they would pile up until the link closes, and all become hints in one turn.
        """
        old = takewhile(lambda pair: pair[1].sent_ns < before_ns, self._asked.items())
        for number, request in list(old):
            is_needless = request.what != quorum.FORWARD and not request.flight.tally.waiting
            if is_needless and request.node in nodes and number in self._asked:
                self._lose(number, "it did not answer in time")

    def _lose(self, number: int, reason: str, *, sent: bool = True) -> None:
        request = self._asked.pop(number)
        if request.what == quorum.FORWARD:
            self.give_up(request, reason, sent=sent)
            return
        request.flight.reasons.append(("this node" if request.what == quorum.DISK else request.node, reason))
        if request.what in (quorum.WRITE, quorum.HINT):
            self._missed.keep(request.flight, request.owner or request.node, request.index)
        self._quorums.settle(request, bytes(len(request.index) // 4))

    # Operations that another node coordinates.

    def hold_back(self, flight: Flight, index: bytes) -> None:
        """Leave the operations for a silent coordinator to the handlers, which can wait for a takeover."""
        for i in memoryview(index).cast("i"):
            flight.batch.status[i] = columns.AGAIN
        # The other shares of the batch are not sent yet, so it must not end.
        flight.open += 1
        self._quorums.decide(flight, flight.tally.finish(index))
        flight.open -= 1

    def hedge_slow_reads(self, now_ns: int, scheduled: Collection[int]) -> None:
        """Hedge the forwarded reads that take longer than usual, except those that a policy has scheduled."""
        patience_ns = self._quorums.hedge.patience_ns
        for number, request in [pair for pair in self._asked.items() if pair[1].what == quorum.FORWARD]:
            if number not in scheduled and now_ns - request.sent_ns > patience_ns(request.node):
                self.read_here(request)

    def read_here(self, request: ReplicaRequest) -> None:
        """Repeat forwarded reads from this node, and ignore a later answer of their coordinator."""
        flight, index = request.flight, request.index
        if all(flight.batch.kinds[i] & columns.WRITES for i in memoryview(index).cast("i")):
            return
        chosen = np.frombuffer(index, np.int32)
        chosen = _without_writes(flight, chosen[np.frombuffer(flight.tally.undecided(index), np.bool_)])
        if len(chosen):
            self._hedged.value += len(chosen)
            for i in chosen.tolist():
                flight.batch.status[i] = columns.AGAIN
            self._quorums.decide(flight, flight.tally.finish(chosen.tobytes()))

    def give_up(self, request: ReplicaRequest, reason: str, *, sent: bool = True) -> None:
        """Fail forwarded operations that get no answer."""
        flight, node, index = request.flight, request.node, request.index
        flight.open -= 1
        text = f"node {node}: {reason}"
        # A second coordinator might do a write twice, so its outcome stays unknown.
        unknown = Unavailable(f"{text}; may have been applied", maybe_applied=True)
        unread = Unavailable(f"{text}; nothing was read")
        if not sent:
            unknown = unread = Overloaded(f"{text}; nothing was done")
        undecided = np.frombuffer(flight.tally.undecided(index), np.bool_)
        for i in np.frombuffer(index, np.int32)[undecided].tolist():
            flight.batch.status[i] = columns.FAILED
            flight.batch.errors[i] = unknown if flight.batch.kinds[i] & columns.WRITES else unread
        refusals.leave_to_others(flight.batch, index, self._quorums.routes, node)
        self._quorums.decide(flight, flight.tally.finish(index))


def _without_writes(flight: Flight, index: npt.NDArray[np.int32]) -> npt.NDArray[np.int32]:
    """Filter the operations ``index`` for those in runs without a write.

    In other runs a second read would see the writes that follow the first read.
    """
    batch = flight.batch
    kinds = np.frombuffer(batch.kinds, np.uint8, batch.count)
    writes = np.concatenate(([0], np.cumsum(kinds & columns.WRITES > 0)))
    stops = np.asarray(flight.stops)
    written = writes[stops] > writes[np.concatenate(([0], stops[:-1]))]
    chosen: npt.NDArray[np.int32] = index[~written[np.searchsorted(stops, index, side="right")]]
    return chosen
