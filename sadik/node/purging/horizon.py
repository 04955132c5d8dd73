"""The horizon: purges tombstones by age (like Cassandra's ``gc_grace_seconds``) if no proof succeeds.

A *proof* (``leader.py``) normally shows much earlier that all replicas have a tombstone. Unlike in Cassandra,
the horizon stops while any node of the layout is down, and until that node has had time to catch up.
``node/node.py`` calls ``Horizon.advance`` periodically, and gives the result to the garbage collector.
"""

from __future__ import annotations

from collections.abc import Iterable

from sadik.ids import timestamp_at

_CATCH_UP_MS = 1_800_000
"""The time that hinted handoff and anti-entropy get to repair all replicas after the last node returns.

If ``_CATCH_UP_ROUNDS`` anti-entropy rounds take longer, their time counts instead.
"""
_CATCH_UP_ROUNDS = 3
_SUSPENDED_MS = 1_800_000
"""This long between two calls of ``advance`` means that the process did not run."""
_MINUTE = timestamp_at(60_000)


class Horizon:
    """Tracks the timestamp below which every node of the layout is assumed to have every write.

    Args:
        horizon_ms: The age at which tombstones may be purged.
        exchange_interval_ms: The interval between anti-entropy rounds; 0 if they run only on request.

    Attributes:
        timestamp: Older tombstones may be purged. The timestamp does not advance while a node is down,
            nor during the catch-up time after that or after this node's start. A node that has missed a
            purged tombstone would resurrect the value. The timestamp decreases if the wall clock is set back,
            which only delays purging: ``ProofRecord.horizon`` remembers the maximum.
    """

    def __init__(self, horizon_ms: int, exchange_interval_ms: int) -> None:
        self.timestamp = 0
        self._catch_up_ms = max(_CATCH_UP_MS, _CATCH_UP_ROUNDS * exchange_interval_ms)
        # Without periodic anti-entropy, at least one requested round must have completed.
        self._is_manual = not exchange_interval_ms
        self._rounds_at_outage = 0
        self._horizon_ms = horizon_ms
        # The start of the catch-up time, moved forward by the time in which hints waited; None in an outage.
        self._all_up_since_ms: int | None = None
        self._hints_wait_since_ms: int | None = None
        self._checked_ms: int | None = None

    @property
    def rounded_up(self) -> int:
        """``timestamp`` rounded up to whole minutes, so that a node seldom has to store it.

        The stored value must cover all purges, so it may be too high but never too low.
        """
        return -(-self.timestamp // _MINUTE) * _MINUTE

    def advance(
        self, up: Iterable[bool], now_ms: int, rounds: int = 0, *, has_waiting_hints: bool = False
    ) -> int:
        """Advance the horizon if all nodes have been up for long enough; returns ``timestamp``.

        Args:
            up: Whether each node of the layout is up. Any False restarts the catch-up time, so the caller
                may add other conditions, such as that no rebalancing is in progress.
            rounds: The count of complete anti-entropy rounds with all other nodes, since the start.
            has_waiting_hints: A live node has not received all of its hints yet, so it may lack writes.
        """
        if not has_waiting_hints:
            self._hints_wait_since_ms = None
        elif self._hints_wait_since_ms is None:
            self._hints_wait_since_ms = now_ms
        # Anti-entropy skips nodes for which hints wait. After this long, such a node counts as down.
        hints_are_stuck = (
            self._hints_wait_since_ms is not None and now_ms - self._hints_wait_since_ms >= self._catch_up_ms
        )
        # If this process was suspended for long, its links still look up, although it has missed the deletes
        # of that time. So a long gap between two calls counts as an outage.
        passed_ms = 0 if self._checked_ms is None else now_ms - self._checked_ms
        self._checked_ms = now_ms
        if passed_ms >= _SUSPENDED_MS or hints_are_stuck or not all(up):
            self._all_up_since_ms, self._rounds_at_outage = None, rounds
        elif self._all_up_since_ms is None:
            self._all_up_since_ms = now_ms
        elif now_ms - self._all_up_since_ms < self._catch_up_ms:
            # Time during which anti-entropy skips a node does not count as catch-up time.
            self._all_up_since_ms += passed_ms if has_waiting_hints else 0
        elif not has_waiting_hints and (not self._is_manual or rounds > self._rounds_at_outage):
            self.timestamp = timestamp_at(max(0, now_ms - self._horizon_ms))
        return self.timestamp
