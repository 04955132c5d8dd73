"""Helpers of ``links.py``: the state of connection attempts, and the bookkeeping of refused peers."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sadik.comms.link import Link
from sadik.env.clock import Clock
from sadik.ids import NodeId
from sadik.settings import Address

NO_NODE: Final = NodeId("")
NEVER_NS: Final = 2**63
PAUSE_NS: Final = 600_000_000_000
"""The least time between two equal log lines."""
_LINES_MAX: Final = 1000
_CALLERS_MAX: Final = 256
_RECENT_NS: Final = 30_000_000_000


class LogThrottle:
    """Suppresses the log lines that a refused peer would cause with every attempt."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._due_ns: dict[str, int] = {}

    def is_due(self, line: str) -> bool:
        """Whether to write a line now; the next one like it is due after ``PAUSE_NS``."""
        now_ns = self._clock.monotonic_ns()
        if now_ns < self._due_ns.get(line, now_ns):
            return False
        if len(self._due_ns) >= _LINES_MAX:
            # Bound the table, because a peer may use a new name each time.
            self._due_ns.clear()
        self._due_ns[line] = now_ns + PAUSE_NS
        return True


class ForeignCallers:
    """The nodes of other clusters that dial this node by name, because they have it as a member."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_ns: dict[str, int] = {}

    def note(self, node: str) -> None:
        """Record a refused dial. An empty name is ignored."""
        if len(self._last_ns) >= _CALLERS_MAX:
            self._last_ns.clear()
        if node:
            self._last_ns[node] = self._clock.monotonic_ns()

    def recent(self) -> list[str]:
        """Return the callers of the last 30 seconds, sorted."""
        since_ns = self._clock.monotonic_ns() - _RECENT_NS
        return sorted(node for node, at_ns in self._last_ns.items() if at_ns > since_ns)


@dataclass(slots=True, eq=False)
class Dial:
    """An address that is dialled until its link is up, with the state of the backoff.

    Attributes:
        node: The node that is expected there; ``""`` for an *introduction*, a seed whose node is not known
            yet.
        found: The node that last answered there.
        due_ns: The earliest time of the next attempt.
        failures: The failed attempts since the last success. The first of them ended at ``failing_ns``.
        attempts: The number of the current attempt, which identifies late results of earlier ones.
        pending: A connection is being opened, or is in its handshake as ``link``.
        reason: The last failure that was logged.
    """

    address: Address
    lane: int
    node: NodeId
    due_ns: int
    found: NodeId = NO_NODE
    failures: int = 0
    failing_ns: int = 0
    attempts: int = 0
    pending: bool = False
    link: Link | None = None
    reason: str = ""
