"""The counts of a hint store, for metrics and status pages."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class OwnerStatistics:
    """The counts of the hints for one target node (their owner).

    Attributes:
        hints: All of its hints.
        sets: Those that hold a version set. The others are key-only hints (``store.py``).
        bytes: Its share of the store's size, estimated from the number of hints.
        oldest_ms: A Unix time that no hint is older than, once ``HintStore.expire`` has scanned all hints
            from before the last restart. Until then it is the time of an arbitrary hint.
    """

    hints: int
    sets: int
    bytes: int
    oldest_ms: int


@dataclass(frozen=True, slots=True)
class HintStatistics:
    """The counts of present hints, and totals since the start of the process.

    ``stored = delivered + expired + dropped + present``. Hints from before the last restart count as stored.
    A hint has expired if it reached its age limit. It was dropped if it was unreadable, or belonged to a
    discarded cache. ``sets`` counts the present hints with a version set.
    """

    stored: int
    delivered: int
    expired: int
    dropped: int
    present: int
    sets: int
    bytes: int
    bytes_max: int
