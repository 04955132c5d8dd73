"""Learns the clocks of a key's replicas before the delete of a collection that is too large to compare.

A delete ends the elements below its stamp. A fast clock may have stamped an element that this node lacks. But
one of R replicas has stored it, and the hybrid clock of a replica is above all that it has stored.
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

_STAMP_BYTES: Final = 8


class ReplicaClocks:
    """Asks other replicas for their latest stamp, and answers that question."""

    def __init__(self, hybrid: HybridClock, peers: Peers) -> None:
        self._hybrid, self._peers = hybrid, peers
        peers.serve(Kind.CLOCK, lambda node, payload: hybrid.last.to_bytes(_STAMP_BYTES, "little"))

    def learn(self, replicas: Replicas, timeout_ms: int, done: Callable[[], None]) -> None:
        """Advance this node's clock to those of some replicas.

        Args:
            done: Called once enough have answered, or all have failed. The write then misses its quorum, too.
        """
        need, others = replicas
        left = len(others)
        if need <= 0 or not left:
            done()
            return

        def on_answer(outcome: bytes | Exception) -> None:
            nonlocal need, left
            if need <= 0:
                return
            if isinstance(outcome, bytes):
                with suppress(ClockError):
                    self._hybrid.observe(int.from_bytes(outcome[:_STAMP_BYTES], "little"))
            need, left = need - isinstance(outcome, bytes), left - 1
            if need <= 0 or not left:
                done()

        for node in others:
            self._ask(node, timeout_ms, on_answer)

    def _ask(self, node: NodeId, timeout_ms: int, on_answer: Callable[[bytes | Exception], None]) -> None:
        try:
            self._peers.ask(node, Kind.CLOCK, b"", timeout_ms, on_answer)
        except SadikError as error:
            on_answer(error)
