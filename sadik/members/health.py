"""Clock offsets, as gossip reports them.

Each node detects by itself that its clock is off. The cluster's time is the lower median of all clocks. So of
two nodes the one behind counts as right: the other one accepts its writes, but not the other way round.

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
        # How far a clock is ahead of the monotonic one here, at least and at most.
        self._clocks: dict[NodeId, tuple[int, int]] = {}
        # The wall clock of each node when its link ended, at least.
        self._final_ms: dict[NodeId, int] = {}

    def note(self, node: NodeId, wall_ms: int, asked_ns: int | None = None) -> None:
        """Record the clock that a node has sent.

        Args:
            wall_ms: 0 from a node that does not say.
            asked_ns: When the request was sent that the message answers. None for a message that is no reply,
                and whose age is therefore unknown.
        """
        if wall_ms and asked_ns is not None:
            self._clocks[node] = wall_ms - self._clock.monotonic_ns() // _MS, wall_ms - asked_ns // _MS

    def forget(self, node: NodeId) -> None:
        """Forget a node whose link has ended. A monotonic clock may miss the time that a machine sleeps."""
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
