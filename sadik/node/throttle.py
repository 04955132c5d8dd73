"""Throttles background work in favour of client requests. Dynamo 6.5 calls this admission control.

Each step of background work is followed by a sleep, called a *rest*. The event loop's lag at the end of a
rest equals the delay that a request arriving then would see. The greater the lag, the longer the rests. Lag
without any request does not count, so an idle node gives nearly all of its time to background work.

A node has one ``ThrottleController``, which turns the lag into a *share* of the time. Each kind of
background work has a ``Throttle``, which applies that share within its own bounds.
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
"""The cap on one sample of lag. With it, a stall fades quickly, and the share is at least a fortieth."""
_RATE_NS: Final = 250_000_000
"""The interval over which requests are counted."""
_REQUEST_NS: Final = 5_000_000
"""The time that is left free for each request, so that few of them wait for a step."""
_SAMPLE_WEIGHT: Final = 1 / 16
"""The weight of the newest sample in the moving average of the lag."""
_CREDIT_NS: Final = 100_000_000
"""Time spent waiting for a disk or another node counts as a rest, up to this length."""
_TIMER_NS: Final = 1_000_000
"""The resolution of the event loop's timers. Shorter rests accumulate until they reach it."""
_POLL_NS: Final = 1_000_000_000
"""The interval at which a long rest checks whether the rate limit has changed."""


class ThrottleController:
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
        # The request count at the end of the last rest.
        self._requests_at_rest = 0.0
        self._lag_ns = 0.0
        # The request count and the time at which ``idle_share`` last computed its estimate.
        self._counted = self._idle_share = 0.0
        self._counted_ns = 0

    def idle_share(self) -> float:
        """Estimate the share of time that requests leave free: 0 after a start, and below 0 under load."""
        now_ns = self.clock.monotonic_ns()
        self._counted_ns = self._counted_ns or now_ns
        if (elapsed_ns := now_ns - self._counted_ns) >= _RATE_NS:
            requests = self._requests()
            self._idle_share = 1 - (requests - self._counted) * _REQUEST_NS / elapsed_ns
            self._counted, self._counted_ns = requests, now_ns
        return self._idle_share

    async def sleep(self, for_ns: int) -> None:
        """Sleep, let the event loop do all ready work, and update the share from the lag."""
        due_ns = self.clock.monotonic_ns() + for_ns
        await asyncio.sleep(for_ns / 1e9)
        worked_ns = self.worked_ns
        # The loop reads its input in one turn, and handles it in the next.
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        requests = self._requests()
        has_served_requests = requests != self._requests_at_rest
        self._requests_at_rest = requests
        # The time that other background tasks took meanwhile is not client load, so it is subtracted.
        lag_ns = self.clock.monotonic_ns() - due_ns - (self.worked_ns - worked_ns)
        lag_ns = min(max(lag_ns, 0), _LAG_MAX_NS) if has_served_requests else 0
        self._lag_ns += (lag_ns - self._lag_ns) * _SAMPLE_WEIGHT
        self.share = _HALF_SHARE_LAG_NS / (_HALF_SHARE_LAG_NS + self._lag_ns)


class Throttle:
    """Throttles one or several background tasks, by making them sleep between their steps.

    Args:
        share_min: The lower bound of the share, for work that must keep up with clients.
        share_max: The upper bound of the share, for work that nothing waits for.
        busy_share_max: The upper bound under many requests. The lag alone does not show other processes that
            are waiting for the same core.
        bytes_per_second_max: The initial rate limit (``limit``).
    Attributes:
        bytes_per_second_max: The current rate limit; 0 for none.
    """

    def __init__(
        self,
        controller: ThrottleController,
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
        # The monotonic time at which the next step may begin.
        self._due_ns = 0

    def limit(self, bytes_per_second_max: int) -> None:
        """Set the rate limit (0 for none), and cancel any ``pause``. A new value soon ends a running rest."""
        self.bytes_per_second_max = bytes_per_second_max
        self._due_ns = 0

    def pause(self, for_ns: int) -> None:
        """Make the next rest last at least this long."""
        self._due_ns = max(self._due_ns, self._controller.clock.monotonic_ns() + for_ns)

    def count(self, worked_ns: int, bytes_moved: int = 0, *, share_min: float = 0.0) -> None:
        """Record some work and the bytes that it has moved. Both lengthen the next rest."""
        self._controller.worked_ns += worked_ns
        share_max = min(self._share_max, max(self._busy_share_max, self._controller.idle_share()))
        # The work and its rest together must last this long, for the work to stay within its share.
        period_ns = worked_ns / min(share_max, max(share_min, self.share_min, self._controller.share))
        if self.bytes_per_second_max:
            period_ns = max(period_ns, bytes_moved * 1e9 / self.bytes_per_second_max)
        # Without this bound, a task that was idle for long could then run as long without any rest.
        earliest_start_ns = self._controller.clock.monotonic_ns() - worked_ns - _CREDIT_NS
        self._due_ns = max(self._due_ns, earliest_start_ns) + int(period_ns)

    async def rest_before_reply(self, timeout_ms: int = 60_000) -> None:
        """Rest for the work so far, but for at most half the caller's timeout. The remainder is deferred."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 2000):
                await self.rest()

    async def rest(self, worked_ns: int = 0, bytes_moved: int = 0) -> None:
        """Record some work, and sleep until the next step may begin."""
        self.count(worked_ns, bytes_moved)
        remaining_ns = max(0, self._due_ns - self._controller.clock.monotonic_ns())
        limit = self.bytes_per_second_max
        while remaining_ns > _POLL_NS and limit == self.bytes_per_second_max:
            await asyncio.sleep(_POLL_NS / 1e9)
            remaining_ns -= _POLL_NS
        # A remainder below the timers' resolution is carried over to the next rest.
        await self._controller.sleep(min(remaining_ns, _POLL_NS) // _TIMER_NS * _TIMER_NS)


class WorkTimer:
    """Measures a task's work since its last wait, for which a throttle then makes it rest."""

    def __init__(self, clock: Clock, throttle: Throttle) -> None:
        self._clock, self._throttle = clock, throttle
        self._began_ns = clock.monotonic_ns()

    @property
    def worked_ns(self) -> int:
        return self._clock.monotonic_ns() - self._began_ns

    def restart(self) -> None:
        """Call this after each wait, so that the wait does not count as work."""
        self._began_ns = self._clock.monotonic_ns()

    def count_at_most(self, worked_ns: int) -> None:
        """Cap the work so far at ``worked_ns``, after a wait of unknown length."""
        self._began_ns = max(self._began_ns, self._clock.monotonic_ns() - worked_ns)

    async def rest(self, bytes_moved: int = 0) -> None:
        await self._throttle.rest(self.worked_ns, bytes_moved)
        self.restart()
