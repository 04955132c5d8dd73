"""Reads the replicas' hybrid clocks before the delete of a collection that is too large to compare.

A delete hides the elements below its timestamp. A node with a fast clock may have written an element that
this node lacks. But one of R replicas has stored that element, and a replica's hybrid clock is above
everything that it has stored, except for timestamps from a clock that is too far ahead. ``quorum_reads.py``
calls this module.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sadik.causality.clock import HybridClock
from sadik.comms.messages import Kind
from sadik.comms.peers import Peers
from sadik.errors import ClockError, SadikError
from sadik.features.collections.comparison import Replicas
from sadik.ids import NodeId

_TIMESTAMP_BYTES: Final = 8


class ReplicaClocks:
    """Requests the latest timestamp of other replicas (CLOCK), and serves such requests."""

    def __init__(self, hybrid: HybridClock, peers: Peers) -> None:
        self._hybrid, self._peers = hybrid, peers
        peers.serve(Kind.CLOCK, lambda node, payload: hybrid.last.to_bytes(_TIMESTAMP_BYTES, "little"))

    def learn(self, replicas: Replicas, timeout_ms: int, done: Callable[[], None]) -> None:
        """Advance this node's clock to those of some replicas.

        Args:
            done: Called once enough replicas have responded, or no response is outstanding. If too few
                responded, the write will miss its quorum too.
        """
        need, others = replicas
        outstanding = len(others)
        if need <= 0 or not outstanding:
            done()
            return

        def on_answer(outcome: bytes | Exception) -> None:
            nonlocal need, outstanding
            if need <= 0:
                return
            if isinstance(outcome, bytes):
                # A clock that is too far ahead is ignored, but its reply counts. The delete cannot be dated
                # above such a clock anyway, so waiting for other replies would not help against it.
                with suppress(ClockError):
                    self._hybrid.observe(int.from_bytes(outcome[:_TIMESTAMP_BYTES], "little"))
                need -= 1
            outstanding -= 1
            if need <= 0 or not outstanding:
                done()

        for node in others:
            self._ask(node, timeout_ms, on_answer)

    def _ask(self, node: NodeId, timeout_ms: int, on_answer: Callable[[bytes | Exception], None]) -> None:
        try:
            self._peers.ask(node, Kind.CLOCK, b"", timeout_ms, on_answer)
        except SadikError as error:
            on_answer(error)
