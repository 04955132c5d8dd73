"""The latency and bandwidth of the network from one simulated host to another."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from math import log


@dataclass(slots=True)
class LinkConditions:
    """The conditions on a network path.

    Attributes:
        latency_s: The mean latency, which is distributed exponentially.
        slow: The share of packets that take a hundred times as long.
        bytes_per_s: The bandwidth.
        torn: The share of writes that arrive in two pieces.
    """

    latency_s: float = 0.0005
    slow: float = 0.0
    bytes_per_s: float = 1e8
    torn: float = 0.02


class NetworkPath:
    """One direction between two hosts. All connections between them share it.

    Args:
        random: Draws a uniform number in [0, 1).

    Attributes:
        conditions: The current latency, bandwidth and fault rates.
        closed: The number of faults that keep the path closed.
        clogged_until_s: Packets that are sent earlier leave only at this time.
        draw_s: Draws the latency of the next packet; with None it follows from the link conditions.
        sent_bytes: The bytes sent so far.
    """

    def __init__(self, conditions: LinkConditions, random: Callable[[], float]) -> None:
        self.conditions = conditions
        self.closed = 0
        self.clogged_until_s = 0.0
        self.draw_s: Callable[[], float] | None = None
        self.sent_bytes = 0
        self._busy_until_s = 0.0
        self._random = random

    def latency_s(self) -> float:
        """Draw the latency of one packet."""
        if self.draw_s is not None:
            return self.draw_s()
        mean_s = self.conditions.latency_s
        if self.conditions.slow and self._random() < self.conditions.slow:
            mean_s *= 100
        return -mean_s * log(1.0 - self._random())

    def arrival_s(self, now_s: float, length: int) -> float:
        """Queue ``length`` bytes behind the earlier ones, and return the time of their arrival."""
        sent_s = self._busy_until_s if self._busy_until_s > now_s else now_s
        self._busy_until_s = sent_s = sent_s + length / self.conditions.bytes_per_s
        self.sent_bytes += length
        if self.clogged_until_s > sent_s:
            sent_s = self.clogged_until_s
        return sent_s + self.latency_s()

    def set_bandwidth(self, now_s: float, bytes_per_s: float) -> Callable[[float], float]:
        """Change the bandwidth, and drain the queue faster if it has risen.

        Returns:
            A function that maps the arrival time of queued bytes to their new one.
        """
        saved = max(0.0, 1 - self.conditions.bytes_per_s / bytes_per_s)
        busy_until_s = self._busy_until_s

        def retime(time_s: float) -> float:
            return time_s - saved * max(0.0, min(time_s, busy_until_s) - now_s)

        self.conditions = replace(self.conditions, bytes_per_s=bytes_per_s)
        self._busy_until_s = retime(busy_until_s)
        return retime

    def tears_write(self) -> bool:
        """Draw whether the next write arrives in two pieces."""
        return self.conditions.torn > 0 and self._random() < self.conditions.torn
