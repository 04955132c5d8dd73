"""The backoff that decides how long a demoted node waits before it coordinates again.

A node ends its own demotion (``scopes.py``) once it has caught up and has been healthy for the backoff
period. The period doubles with each relapse, so a node that stalls repeatedly delays clients less and less
often. The correctness of replies does not depend on this timing.
"""

from __future__ import annotations

from typing import Final

# The reasons for a demotion. Reports carry them as text for operators. Peers compare SLOW literally.
STARTING: Final = "it is catching up after startup"
SUSPECTED: Final = "it did not respond to another node"
SLOW: Final = "it is much slower than its peers"
OVERLOADED: Final = "too many of its requests are waiting for other nodes"

_FIRST_BACKOFF_TIMEOUTS: Final = 10
"""The first backoff period, in multiples of ``--takeover-ms``."""
_DOUBLINGS_MAX: Final = 6


class DemotionBackoff:
    """Decides when this node ends its demotion. After startup it waits only until it has caught up.

    Attributes:
        reason: Why the node was last demoted.
    """

    def __init__(self, timeout_ns: int, now_ns: int) -> None:
        self.reason = STARTING
        self._first_ns = _FIRST_BACKOFF_TIMEOUTS * timeout_ns
        self._backoff_ns = 0
        self._healthy_since_ns = self._returned_ns = now_ns

    def begin(self, reason: str, now_ns: int) -> None:
        """Start a demotion. The backoff doubles if the last one ended within the longest period."""
        longest_ns = self._first_ns << _DOUBLINGS_MAX
        is_relapse = now_ns - self._returned_ns < longest_ns
        doubled_ns = 2 * self._backoff_ns if is_relapse else 0
        self._backoff_ns = min(max(doubled_ns, self._first_ns), longest_ns)
        self.reason = reason
        self._healthy_since_ns = now_ns

    def note_unhealthy(self, now_ns: int) -> None:
        """Restart the current backoff period, because this node is unhealthy, paused or disconnected."""
        self._healthy_since_ns = now_ns

    def is_over(self, now_ns: int, *, is_behind: bool) -> bool:
        """Return True if this node may return. ``is_behind``: it lacks data, or hints wait for it."""
        return not is_behind and now_ns - self._healthy_since_ns >= self._backoff_ns

    def end(self, now_ns: int) -> None:
        self._returned_ns = now_ns
