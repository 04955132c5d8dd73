"""Failure detection: decides which connected peers are suspected, for ``links.py``.

The decision uses the timeout of ``silence.py``, or a user's ``FailureDetector``. A detector judges only peers
that are already late with a reply, and any input clears the suspicion. Links time out regardless of the
detector. It can therefore neither exclude a responsive peer nor keep a dead one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from numbers import Real

from sadik.comms.link import Link
from sadik.env.clock import Clock
from sadik.env.policy_guard import PolicyGuard
from sadik.ids import NodeId


class FailureDetector:
    """A failure detection policy. The base class decides as Sadik does.

    ``now_ms`` is a monotonic time that excludes long pauses of this node.

    Attributes:
        heartbeat_ms: The interval at which the node requests a heartbeat from each peer, rounded to the
            50 ms tick. None requests no heartbeats.
    """

    heartbeat_ms: float | None = None

    def on_connect(self, node: str, now_ms: float) -> None:
        """Handle a new link to a peer. This precedes all other calls for that peer."""

    def on_heartbeat(self, node: str, now_ms: float) -> None:
        """Handle the arrival of a requested heartbeat."""

    def suspicion(self, node: str, now_ms: float, default: float) -> float:
        """Return the suspicion level of a peer whose reply is late. From 1 on, the peer is demoted.

        Args:
            default: The fraction of Sadik's own timeout that has elapsed.
        """
        return default


class PeerMonitor:
    """Probes silent peers, and feeds and consults the failure detector if there is one.

    Args:
        links: The data links that are up.
    """

    def __init__(
        self,
        links: Mapping[NodeId, Link],
        clock: Clock,
        tick_ns: int,
        detector: FailureDetector | None = None,
    ) -> None:
        self._links, self._clock, self._tick_ns = links, clock, tick_ns
        self._detector = None if detector is None else PolicyGuard(detector)
        interval_ms = None if detector is None else detector.heartbeat_ms
        self._heartbeat_ticks = max(1, round(interval_ms * 1e6 / tick_ns)) if interval_ms else 0
        self._ticks = self._awake_ns = 0
        self._checked_ns = clock.monotonic_ns()
        self._levels: dict[NodeId, float] = {}
        # The request numbers of the unanswered heartbeats. Probes and views are PINGs too, but irregular.
        self._requested: dict[Link, deque[int]] = {}

    def find_overdue(self, now_ns: int) -> list[NodeId]:
        """Probe the silent peers, and return the suspected ones.

        When a suspicion level reaches 0.5, all other peers are probed too. If this node is the one that is
        cut off, they then turn out to be silent as well.
        """
        overdue, levels = [], {}
        for node, link in self._links.items():
            silence = link.silence
            if not silence.is_silent(now_ns):
                continue
            before = self._levels.get(node, 0.0)
            if not silence.is_probed:
                before = 0.0
                link.ping(now_ns)
            levels[node] = level = self._suspicion(node, silence.count(now_ns))
            if before < 0.5 <= level:
                for other in self._links.values():
                    other.ping(now_ns)
            elif level >= 1:
                overdue.append(node)
        self._levels = levels
        return overdue

    def on_tick(self, now_ns: int) -> None:
        if self._detector is None or self._detector.has_failed:
            return
        self._advance_ms()
        self._ticks += 1
        if self._heartbeat_ticks and self._ticks % self._heartbeat_ticks == 0:
            self._requested = {link: self._requested.get(link, deque()) for link in self._links.values()}
            for link, numbers in self._requested.items():
                numbers.append(link.ping(now_ns))

    def on_connect(self, node: NodeId) -> None:
        if self._detector is not None:
            self._detector.call("on_connect", node, self._advance_ms())

    def on_pong(self, link: Link, number: int) -> None:
        if self._detector is None:
            return
        numbers = self._requested.get(link)
        # A congested peer skips some replies.
        while numbers and numbers[0] <= number:
            if numbers.popleft() == number:
                self._detector.call("on_heartbeat", link.identity.node, self._advance_ms())

    def _suspicion(self, node: NodeId, default: float) -> float:
        if self._detector is None:
            return default
        level = self._detector.call("suspicion", node, self._advance_ms(), default, valid=_is_level)
        return default if level is None else level

    def _advance_ms(self) -> float:
        """Advance the detector's time and return it. A gap of over two ticks is a pause of this process."""
        now_ns = self._clock.monotonic_ns()
        self._awake_ns += min(now_ns - self._checked_ns, 2 * self._tick_ns)
        self._checked_ns = now_ns
        return self._awake_ns / 1e6


def _is_level(level: object) -> bool:
    return isinstance(level, Real) and float(level) >= 0
