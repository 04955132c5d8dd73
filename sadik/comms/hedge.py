"""Hedged reads: the delay after which this node itself repeats a read that it has forwarded.

A coordinator asks all replicas at once, so a slow replica costs a read nothing. But a node that is not a
replica of the key forwards the read to a single coordinator, which may hang. So the read is *hedged*: it is
issued a second time once it has taken longer than nearly all reads do (Dean, Barroso: The Tail at Scale,
2013). Writes are never hedged, because they might be applied twice.

This module is compiled (``hedge.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.ids import NodeId

FIRST_NS: Final = 1_000_000_000
"""The time to wait for a node whose answers have not been measured yet."""
LEAST_NS: Final = 50_000_000
"""The shortest wait. If an answer is only a little late, a second read costs more than it saves."""


class HedgeDelays:
    """The hedging delay for each node.

    It is the node's smoothed response time plus four times the smoothed deviation, like TCP's retransmission
    timeout (RFC 6298). So a cluster that is slow everywhere waits longer for each node.
    """

    def __init__(self) -> None:
        self._times: dict[NodeId, tuple[int, int]] = {}

    def observe(self, node: NodeId, took_ns: int) -> None:
        """Record the time that a node took to answer a batch."""
        if node not in self._times:
            self._times[node] = took_ns, took_ns // 2
            return
        time_ns, deviation_ns = self._times[node]
        error_ns = took_ns - time_ns
        self._times[node] = time_ns + error_ns // 8, deviation_ns + (abs(error_ns) - deviation_ns) // 4

    def timeout_ns(self, node: NodeId) -> int:
        """Return the time after which reads that were forwarded to a node are hedged."""
        if node not in self._times:
            return FIRST_NS
        time_ns, deviation_ns = self._times[node]
        return max(LEAST_NS, time_ns + 4 * deviation_ns)
