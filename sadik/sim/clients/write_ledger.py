"""Detects and measures stale reads for the clients of a testbed (``sim/load.py``)."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Sequence
from typing import Final

_TICK_S: Final = 0.001
"""The resolution of the clocks by which nodes order writes."""
_NEVER: Final = float("inf")


class Ledger:
    """Records the times of a bucket's writes, to detect stale reads.

    A write replaces the writes that were acknowledged at least a clock tick before it began. A read is stale
    if a write that was acknowledged before the read replaces all values that the read shows.

    Attributes:
        untracked: The keys that other commands have written. Their staleness cannot be measured.
    """

    def __init__(self) -> None:
        self.untracked: set[bytes] = set()
        self._ended_s: list[float] = []
        self._latest_s: dict[bytes, float] = {}
        self._acknowledged: dict[bytes, list[tuple[float, float]]] = {}
        self._deletes: dict[bytes, deque[bytes]] = {}

    def begin(self, bytes_min: int) -> tuple[int, bytes]:
        """Register a new write. Returns its number and its value."""
        self._ended_s.append(_NEVER)
        number = len(self._ended_s) - 1
        # Pad with random bytes, so that no link can compress the value.
        rest = random.Random(number).randbytes(max(0, bytes_min - len(str(number)) - 1))
        return number, b"%d." % number + rest

    def begin_delete(self, key: bytes) -> int:
        """Register a new delete of a key, and return its number."""
        number, value = self.begin(0)
        self._deletes.setdefault(key, deque()).appendleft(value)
        return number

    def deletes(self, key: bytes) -> Sequence[bytes]:
        """Placeholder values for a key's deletes. A read that finds nothing may have seen any of them."""
        return self._deletes.get(key, ())

    def acknowledge(self, number: int, key: bytes, began_s: float, now_s: float) -> None:
        """Record that a write was acknowledged."""
        self._ended_s[number] = now_s
        self._acknowledged.setdefault(key, []).append((began_s, now_s))
        self._latest_s[key] = max(began_s, self._latest_s.get(key, 0.0))

    def latest_s(self, key: bytes) -> float:
        """The latest start of any acknowledged write of a key; 0 if there is none."""
        return self._latest_s.get(key, 0.0)

    def is_stale(self, values: Sequence[bytes], latest_s: float) -> bool:
        """Whether a read that shows these values is stale. ``latest_s`` is taken when the read begins."""
        replaced_s = latest_s - _TICK_S
        return (
            all(self._ended_s[int(value.partition(b".")[0])] < replaced_s for value in values)
            and latest_s > 0
        )

    def lag(self, key: bytes, values: Sequence[bytes], sent_s: float) -> tuple[int, float]:
        """Return the number of writes that a stale read missed, and the age of the oldest one in ms."""
        shown_s = max((self._ended_s[int(value.partition(b".")[0])] for value in values), default=-_NEVER)
        missed = []
        for began_s, ended_s in reversed(self._acknowledged[key]):
            if ended_s <= shown_s:
                break
            if shown_s < began_s - _TICK_S and ended_s <= sent_s:
                missed.append(ended_s)
        return len(missed), (sent_s - missed[-1]) * 1000
