"""The interface to time, and the real clock. Tests and the simulator pass other clocks.

This module is compiled (``clock.pxd``).
"""

from __future__ import annotations

import time
from typing import Final, Protocol


class Clock(Protocol):
    """Wall time for display and timestamps, and monotonic time for timeouts and measurements."""

    def wall_ms(self) -> int:
        """Unix time in milliseconds; may jump."""
        ...

    def monotonic_ns(self) -> int:
        """Nanoseconds since some start; never goes back."""
        ...


class SystemClock:
    """The operating system's clocks."""

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    @staticmethod
    def monotonic_ns() -> int:
        return time.monotonic_ns()


_SYSTEM: Final = SystemClock


def wall_ms(clock: Clock) -> int:
    """``clock.wall_ms()`` for compiled modules. They read the system's clock without a Python object."""
    return time.time_ns() // 1_000_000 if type(clock) is _SYSTEM else clock.wall_ms()


def monotonic_ns(clock: Clock) -> int:
    """``clock.monotonic_ns()`` for compiled modules."""
    return time.monotonic_ns() if type(clock) is _SYSTEM else clock.monotonic_ns()
