"""Quick suspicion: notices within milliseconds that a node owes an answer and sends nothing.

A node is *silent* once its debt is older than a fifth of the patience, beyond its usual answer time. It is
then probed by a PING, because only that request needs no work. It is *overdue* once the PING has had the rest
of the patience. Any input ends the debt.

The usual time is the smoothed round trip plus four deviations, like the time-out of TCP (RFC 6298).

Round trips vary much if a node waits for a core. Such a node is well, but its rare long turns take many times
as long as usual. So its probe gets up to four further patiences. A takeover would give the updates under way
an unknown outcome, and would add work to a cluster that has too much.

This module is compiled (``silence.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.kernels import frames

_COUNTED_NS: Final = 50_000_000
"""The most time that counts between two looks. A longer gap may be a pause of this process."""
_BUSY_DEVIATIONS: Final = 64
"""A probe gets this many deviations instead of the patience, if that is longer."""
_BUSY_PATIENCES_MAX: Final = 5


class Silence:
    """The silence of the node at the other end of one link.

    Args:
        traffic: Counts the link's input.
    """

    def __init__(self, traffic: frames.Traffic, patience_ns: int) -> None:
        # The link's input at the beginning of the debt. The debt has ended if there is more.
        self._owed_bytes = -1
        self._traffic = traffic
        self._patience_ns = patience_ns
        self._round_trip_ns = self._deviation_ns = 0
        self._owed_ns = self._looked_ns = self._waited_ns = 0
        self._was_late = False

    @property
    def usual_ns(self) -> int:
        """The time within which the node answers nearly all PINGs."""
        return self._round_trip_ns + 4 * self._deviation_ns

    @property
    def is_probed(self) -> bool:
        return self._looked_ns > 0

    @property
    def spent(self) -> float:
        """The share of its time that the probe has had."""
        patience_ns = self._patience_ns
        busy_ns = min(_BUSY_DEVIATIONS * self._deviation_ns, _BUSY_PATIENCES_MAX * patience_ns)
        return self._waited_ns / (max(patience_ns, busy_ns) - patience_ns // 5 + self.usual_ns)

    def observe(self, sample_ns: int) -> None:
        """Add a measured round trip. A single very late one is a pause, and must not hide the next pause."""
        is_late = sample_ns > self._patience_ns + self.usual_ns
        if not self._round_trip_ns:
            self._round_trip_ns, is_late = sample_ns, False
        elif self._was_late or not is_late:
            off_ns = sample_ns - self._round_trip_ns
            self._round_trip_ns += off_ns // 8
            self._deviation_ns += (abs(off_ns) - self._deviation_ns) // 4
        self._was_late = is_late

    def expect(self, now_ns: int) -> None:
        """Note a request that the node will answer. An older debt stays."""
        if self._owed_bytes != self._traffic.bytes_in:
            self._owed_bytes, self._owed_ns = self._traffic.bytes_in, now_ns
            self._looked_ns = self._waited_ns = 0

    def is_silent(self, now_ns: int) -> bool:
        if self._owed_bytes != self._traffic.bytes_in:
            return False
        return now_ns - self._owed_ns > self._patience_ns // 5 + self.usual_ns

    def count(self, now_ns: int) -> float:
        """Count the time of a silent node's probe, which begins with the first call. Returns ``spent``."""
        if self._looked_ns:
            self._waited_ns += min(now_ns - self._looked_ns, _COUNTED_NS)
        self._looked_ns = max(now_ns, 1)
        return self.spent
