"""Estimates the clock skew between nodes, from the wall clock times in gossip replies.

Each node detects by itself that its clock is off. The cluster's time is the lower median of all clocks. So of
two nodes the slower clock counts as right: the node that is ahead accepts the other's writes, but not the
other way round.

A peer reads its clock between a request and the reply, so its offset is known as an interval. The smallest
possible offset counts, so neither a slow network nor a pause makes a clock look wrong. Offsets are stored
relative to this node's monotonic clock, so a jump of its own wall clock shows at once.

Source: Marzullo, Owicki, "Maintaining the Time in a Distributed System" (1983), reads clocks by intervals.
"""

from __future__ import annotations

from sadik.env.clock import Clock
from sadik.ids import NodeId, node_of

_MS = 1_000_000


class MemberHealth:
    """The clock offsets of linked nodes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # The lower and upper bound of each peer's wall clock minus this node's monotonic clock, in ms.
        self._clocks: dict[NodeId, tuple[int, int]] = {}
        # A lower bound of each former peer's wall clock at the time when its link closed.
        self._final_ms: dict[NodeId, int] = {}

    def note(self, node: NodeId, wall_ms: int, asked_ns: int | None = None) -> None:
        """Record the clock that a node has sent.

        Args:
            wall_ms: 0 if the node does not report its clock.
            asked_ns: When the request was sent that the message answers. None for a message that is no reply,
                and whose age is therefore unknown.
        """
        if wall_ms and asked_ns is not None:
            self._clocks[node] = wall_ms - self._clock.monotonic_ns() // _MS, wall_ms - asked_ns // _MS

    def forget(self, node: NodeId) -> None:
        """Drop the offset of a disconnected node, because a monotonic clock may stop during a suspend."""
        if node in self._clocks:
            self._final_ms[node] = self._clocks.pop(node)[0] + self._clock.monotonic_ns() // _MS

    def clocks_ms(self) -> list[int]:
        """The times that the wall clocks of other nodes have certainly reached."""
        now_ms = self._clock.monotonic_ns() // _MS
        return [*self._final_ms.values(), *(least + now_ms for least, _ in self._clocks.values())]

    def ahead_ms(self, me: str = "") -> int:
        """The least offset of this node's clock from the cluster's time; negative if it is behind."""
        own = self._clock.wall_ms() - self._clock.monotonic_ns() // _MS
        # The processes of a node share its clock, which counts once.
        offsets = {
            node_of(process): max(least - own, 0) + min(most - own, 0)
            for process, (least, most) in self._clocks.items()
        }
        offsets[node_of(me)] = 0
        return -sorted(offsets.values())[(len(offsets) - 1) // 2]
