"""The horizon: deletes are forgotten by their age in clusters in which no proof succeeds."""

from __future__ import annotations

from collections.abc import Iterable

from sadik.ids import stamp_at

_CATCH_UP_MS = 1_800_000
"""The time that hints and exchange get to repair all replicas after the last node is back.

If ``_EXCHANGES`` rounds of exchange take longer, their time counts instead.
"""
_EXCHANGES = 3
_STEP = stamp_at(60_000)


class Horizon:
    """Tracks the stamp below which every node of the layout has every write.

    Args:
        horizon_ms: Age at which deletes may be forgotten.
        exchange_interval_ms: How often replicas are compared.

    Attributes:
        stamp: Deletes with a smaller stamp may be forgotten. It stands still while a node is down, and after
            this node's start. A node that has missed a forgotten delete would bring the value back.
    """

    def __init__(self, horizon_ms: int, exchange_interval_ms: int) -> None:
        self.stamp = 0
        self._catch_up_ms = max(_CATCH_UP_MS, _EXCHANGES * exchange_interval_ms)
        # Without a timer replicas are compared on request only: one such comparison must have happened.
        self._is_manual = not exchange_interval_ms
        self._rounds = 0
        self._horizon_ms = horizon_ms
        self._complete_ms: int | None = None
        self._waiting_ms: int | None = None
        self._looked_ms: int | None = None

    @property
    def rounded_up(self) -> int:
        """``stamp`` in whole minutes, so that a node seldom has to store it."""
        return -(-self.stamp // _STEP) * _STEP

    def look(self, up: Iterable[bool], now_ms: int, rounds: int = 0, *, waiting: bool = False) -> int:
        """Advance the horizon if all nodes have been up for long enough; returns ``stamp``.

        Args:
            rounds: Complete comparisons of this node's data with all others, since the start.
            waiting: A node that is up has not taken all its hints yet, so it has not heard of everything.
        """
        if not waiting:
            self._waiting_ms = None
        elif self._waiting_ms is None:
            self._waiting_ms = now_ms
        # Exchange skips nodes that hints wait for: after this long such a node counts as away.
        missed = self._waiting_ms is not None and now_ms - self._waiting_ms >= self._catch_up_ms
        # A long pause of this node counts as an absence, too, although all others seem to have stayed up.
        passed_ms = 0 if self._looked_ms is None else now_ms - self._looked_ms
        self._looked_ms = now_ms
        if passed_ms >= _CATCH_UP_MS or missed or not all(up):
            self._complete_ms, self._rounds = None, rounds
        elif self._complete_ms is None:
            self._complete_ms = now_ms
        elif now_ms - self._complete_ms < self._catch_up_ms:
            # Time in which exchange skips a node does not count.
            self._complete_ms += passed_ms if waiting else 0
        elif not waiting and (not self._is_manual or rounds > self._rounds):
            self.stamp = stamp_at(max(0, now_ms - self._horizon_ms))
        return self.stamp
