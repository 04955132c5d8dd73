"""Admission control: the share of a node's time that background work gets (Dynamo 6.5).

Each step of background work is followed by a rest. The event loop's lag at the end of the rest equals the
wait of a request that arrives then. The greater the lag, the longer the rests. Lag without any request does
not count, so an idle node gives nearly all of its time to background work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sadik.env.clock import Clock

_HALF_SHARE_LAG_NS: Final = 200_000
"""The mean lag of the event loop at which background work gets half of the time."""
_LAG_MAX_NS: Final = 39 * _HALF_SHARE_LAG_NS
"""The cap on one sample of lag. So a stall is soon forgotten, and the share is a fortieth at least."""
_RATE_NS: Final = 250_000_000
"""The interval over which requests are counted."""
_REQUEST_NS: Final = 5_000_000
"""The time that is left free for each request, so that few of them wait for a step."""
_SAMPLE_WEIGHT: Final = 1 / 16
"""The weight of the newest sample in the moving average of the lag."""
_CREDIT_NS: Final = 100_000_000
"""A wait for a disk or another node counts as a rest, up to this length."""
_TIMER_NS: Final = 1_000_000
"""Resolution of the event loop's timers; shorter rests add up to one of this length."""
_REPLY_S_MAX: Final = 30.0
_POLL_NS: Final = 1_000_000_000
"""The interval at which a long rest checks whether the rate limit has changed."""


class AdmissionController:
    """Measures the lag of the event loop, and sets the share of time for background work from it.

    Args:
        requests: Gives the number of client operations that this node has served.
    Attributes:
        share: The fraction of the time that a background task gets now.
        worked_ns: The working time of all background tasks together.
    """

    def __init__(self, clock: Clock, requests: Callable[[], float]) -> None:
        self.clock = clock
        self.share = 1.0
        self.worked_ns = 0
        self._requests = requests
        self._seen = 0.0
        self._lag_ns = 0.0
        self._counted = self._idle_share = 0.0
        self._counted_ns = 0

    def idle_share(self) -> float:
        """Estimate the share of time that requests leave. A node that has just started counts as busy."""
        now_ns = self.clock.monotonic_ns()
        self._counted_ns = self._counted_ns or now_ns
        if (elapsed_ns := now_ns - self._counted_ns) >= _RATE_NS:
            before, self._counted, self._counted_ns = self._counted, self._requests(), now_ns
            self._idle_share = 1 - (self._counted - before) * _REQUEST_NS / elapsed_ns
        return self._idle_share

    async def sleep(self, for_ns: int) -> None:
        """Sleep, let the event loop do all ready work, and update the share from the lag."""
        due_ns = self.clock.monotonic_ns() + for_ns
        await asyncio.sleep(for_ns / 1e9)
        worked_ns = self.worked_ns
        # The loop reads its input in one turn, and handles it in the next.
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        before, self._seen = self._seen, self._requests()
        lag_ns = self.clock.monotonic_ns() - due_ns - (self.worked_ns - worked_ns)
        lag_ns = min(max(lag_ns, 0), _LAG_MAX_NS) if self._seen != before else 0
        self._lag_ns += (lag_ns - self._lag_ns) * _SAMPLE_WEIGHT
        self.share = _HALF_SHARE_LAG_NS / (_HALF_SHARE_LAG_NS + self._lag_ns)


class Pace:
    """Throttles one or several background tasks, by rests between their steps.

    Args:
        share_min, share_max: Bounds of the share, for work that must keep up with clients, and for work that
            nobody waits for.
        busy_share_max: The bound under many requests. The lag misses other processes that wait for the core.
        bytes_per_second_max: As ``limit`` takes it.
    Attributes:
        bytes_per_second_max: The limit in force; 0: none.
    """

    def __init__(
        self,
        controller: AdmissionController,
        *,
        share_min: float = 0.0,
        share_max: float = 1.0,
        busy_share_max: float = 1.0,
        bytes_per_second_max: int = 0,
    ) -> None:
        self._controller = controller
        self.share_min = share_min
        self._share_max = share_max
        self._busy_share_max = min(share_max, busy_share_max)
        self.bytes_per_second_max = bytes_per_second_max
        self._due_ns = 0

    def limit(self, bytes_per_second_max: int) -> None:
        """Set the rate limit; 0 means none. A rest for the old limit ends within a second."""
        self.bytes_per_second_max = bytes_per_second_max
        self._due_ns = 0

    def pause(self, for_ns: int) -> None:
        """Make the next rest last at least this long."""
        self._due_ns = max(self._due_ns, self._controller.clock.monotonic_ns() + for_ns)

    def count(self, worked_ns: int, bytes_moved: int = 0, *, share_min: float = 0.0) -> None:
        """Record some work and the bytes that it has moved. Both lengthen the next rest."""
        self._controller.worked_ns += worked_ns
        share_max = min(self._share_max, max(self._busy_share_max, self._controller.idle_share()))
        took_ns = worked_ns / min(share_max, max(share_min, self.share_min, self._controller.share))
        if self.bytes_per_second_max:
            took_ns = max(took_ns, bytes_moved * 1e9 / self.bytes_per_second_max)
        rested_ns = self._controller.clock.monotonic_ns() - worked_ns - _CREDIT_NS
        self._due_ns = max(self._due_ns, rested_ns) + int(took_ns)

    async def rest_before_reply(self) -> None:
        """Rest for the work so far. A long rest goes on after the next step, so that no caller times out."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_REPLY_S_MAX):
                await self.rest()

    async def rest(self, worked_ns: int = 0, bytes_moved: int = 0) -> None:
        """Record some work, and sleep until the next step may begin."""
        self.count(worked_ns, bytes_moved)
        left_ns = max(0, self._due_ns - self._controller.clock.monotonic_ns())
        limit = self.bytes_per_second_max
        while left_ns > _POLL_NS and limit == self.bytes_per_second_max:
            await asyncio.sleep(_POLL_NS / 1e9)
            left_ns -= _POLL_NS
        # A remainder below the timers' resolution is carried over to the next rest.
        await self._controller.sleep(min(left_ns, _POLL_NS) // _TIMER_NS * _TIMER_NS)
