"""Loads a ``HybridClock`` that an earlier version has pickled. Such a pickle names this function."""

from __future__ import annotations

from sadik.causality.clock import HybridClock


def __pyx_unpickle_Reserving(kind: type[HybridClock], checksum: int, state: None) -> HybridClock:
    """An empty clock, which gets its state from ``HybridClock.__setstate__``."""
    return kind.__new__(kind)
