"""Counts how often clients have hit a node's resource limits, for a metric and ``sadik doctor``."""

from __future__ import annotations

from typing import Final, Literal, get_args

from sadik.env.clock import Clock

Limit = Literal["client_buffers", "connections", "script_memory", "script_time", "tracked_keys"]

_RECENT_NS: Final = 600_000_000_000


class LimitHits:
    """The number of hits of each limit since the node started, and the time of the latest."""

    def __init__(self, clock: Clock) -> None:
        self.counts: dict[str, int] = dict.fromkeys(get_args(Limit), 0)
        self._now_ns = clock.monotonic_ns
        self._last_ns: dict[str, int] = {}

    def note(self, limit: Limit) -> None:
        self.counts[limit] += 1
        self._last_ns[limit] = self._now_ns()

    def recent(self) -> list[str]:
        """The limits that were hit in the last ten minutes."""
        return [limit for limit, at_ns in self._last_ns.items() if self._now_ns() - at_ns < _RECENT_NS]
