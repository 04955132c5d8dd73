"""Latency-aware timeouts: the time that slow links add to every wait for another node.

Each wait has a fixed timeout, which is enough on fast links, and a number of round trips that it needs. The
links measure their round trips. So a distant node gets more time, and a nearby one that hangs does not.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sadik.comms.link import Link
from sadik.ids import NodeId

FAST_MS: Final = 25
"""Every fixed timeout already allows for round trips of this length."""
MARGIN: Final = 2
"""Each round trip counts this many times, because the measured value is an average, and lags behind."""
REQUEST_ROUND_TRIPS: Final = 4
"""The round trips of a client's request: forward it, read the replicas, fetch elements, and replicate."""

_NS_PER_MS: Final = 1_000_000


def extra_ms_for(round_trip_ms: int, round_trips: int) -> int:
    """Return the time that some round trips of a given length add to a fixed timeout."""
    return round_trips * MARGIN * max(0, round_trip_ms - FAST_MS)


class TimeLimits:
    """Computes the time to add to a fixed timeout.

    Args:
        links: The data links that are up. ``Links`` keeps the table current.

    Attributes:
        request_extra_ms: The time to add to the timeout of a client's request.
    """

    def __init__(self, links: Mapping[NodeId, Link]) -> None:
        self.request_extra_ms = 0
        self._links = links
        self._slowest_ms = 0

    def refresh(self) -> None:
        """Find the slowest link. This runs once a tick, so that no request pays for it."""
        slowest_ns = max([link.counters.round_trip_ns for link in self._links.values()], default=0)
        self._slowest_ms = slowest_ns // _NS_PER_MS
        self.request_extra_ms = self.extra_ms(REQUEST_ROUND_TRIPS)

    def extra_ms(self, round_trips: int = 1) -> int:
        """The time to add for round trips to any nodes."""
        return extra_ms_for(self._slowest_ms, round_trips)

    def extra_ns(self, round_trips: int = 1) -> int:
        return self.extra_ms(round_trips) * _NS_PER_MS

    def extra_ms_to(self, node: NodeId, round_trips: int = 1) -> int:
        """The time to add for a call. Its first round trip goes to ``node``, which may then ask any nodes."""
        link = self._links.get(node)
        first_ms = 0 if link is None else extra_ms_for(link.counters.round_trip_ns // _NS_PER_MS, 1)
        return first_ms + self.extra_ms(round_trips - 1)
