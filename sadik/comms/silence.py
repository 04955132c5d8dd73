"""The fast failure detector: notices within milliseconds that a node does not answer a request.

Each ``Link`` has a ``Silence``, which ``failure_detection.py`` polls. The *timeout* here is the setting
``takeover_ms``. A node's *usual* response time is its smoothed round trip plus four deviations, like TCP's
retransmission timeout (RFC 6298).

1. A request is sent, and the node owes a reply. Any input from the node resets this state.
2. The node is *silent* once the wait exceeds its usual time plus a fifth of the timeout. It is then probed
   with a PING, the only request that needs no work to answer.
3. The node is *overdue* once the PING has been unanswered for the usual time plus the rest of the timeout.

Round trips vary widely if a node is waiting for a CPU core. Such a node is healthy, but its rare long turns
take many times as long as usual. So its probe gets up to four extra timeouts. A takeover would leave the
updates in flight with an unknown outcome, and would add work to a cluster that is already overloaded.

This module is compiled (``silence.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.kernels import frames

_COUNTED_NS: Final = 50_000_000
"""The most time that counts between two checks. A longer gap may be a pause of this process."""
_BUSY_DEVIATIONS: Final = 64
"""A probe gets this many deviations instead of the timeout, if that is longer."""
_BUSY_TIMEOUTS_MAX: Final = 5


class Silence:
    """Tracks how long the node at the other end of one link has left a request unanswered.

    Args:
        traffic: Counts the link's input.
    """

    def __init__(self, traffic: frames.Traffic, timeout_ns: int) -> None:
        # The bytes received when the oldest unanswered request was sent. Any further input ends the wait.
        self._bytes_at_request = -1
        self._traffic = traffic
        self._timeout_ns = timeout_ns
        self._round_trip_ns = self._deviation_ns = 0
        self._requested_ns = self._checked_ns = self._waited_ns = 0
        self._was_late = False

    @property
    def usual_ns(self) -> int:
        """The time within which the node answers nearly all PINGs."""
        return self._round_trip_ns + 4 * self._deviation_ns

    @property
    def is_probed(self) -> bool:
        return self._checked_ns > 0

    @property
    def spent(self) -> float:
        """The fraction of the probe's timeout that has elapsed. From 1 on, the node is overdue."""
        timeout_ns = self._timeout_ns
        busy_ns = min(_BUSY_DEVIATIONS * self._deviation_ns, _BUSY_TIMEOUTS_MAX * timeout_ns)
        return self._waited_ns / (max(timeout_ns, busy_ns) - timeout_ns // 5 + self.usual_ns)

    def observe(self, sample_ns: int) -> None:
        """Add a measured round trip. A single outlier is ignored, or one pause would mask the next."""
        is_late = sample_ns > self._timeout_ns + self.usual_ns
        if not self._round_trip_ns:
            self._round_trip_ns, is_late = sample_ns, False
        elif self._was_late or not is_late:
            error_ns = sample_ns - self._round_trip_ns
            self._round_trip_ns += error_ns // 8
            self._deviation_ns += (abs(error_ns) - self._deviation_ns) // 4
        self._was_late = is_late

    def expect(self, now_ns: int) -> None:
        """Note a request that the node will answer. If it already owes a reply, the older time stays."""
        if self._bytes_at_request != self._traffic.bytes_in:
            self._bytes_at_request, self._requested_ns = self._traffic.bytes_in, now_ns
            self._checked_ns = self._waited_ns = 0

    def is_silent(self, now_ns: int) -> bool:
        if self._bytes_at_request != self._traffic.bytes_in:
            return False
        return now_ns - self._requested_ns > self._timeout_ns // 5 + self.usual_ns

    def count(self, now_ns: int) -> float:
        """Advance the timer of a silent node's probe, which starts at the first call. Returns ``spent``."""
        if self._checked_ns:
            self._waited_ns += min(now_ns - self._checked_ns, _COUNTED_NS)
        self._checked_ns = max(now_ns, 1)
        return self.spent
