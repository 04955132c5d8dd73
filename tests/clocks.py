"""A clock for tests that run outside virtual time."""

from __future__ import annotations

NOON = 1_700_000_000_000


class HandClock:
    """A wall clock and a monotonic clock that advance only when the test moves them.

    Attributes:
        now_ms: The time of both clocks.
        offset_ms: The error of the wall clock.
    """

    def __init__(self, now_ms: int = NOON) -> None:
        self.now_ms = now_ms
        self.offset_ms = 0

    def wall_ms(self) -> int:
        return self.now_ms + self.offset_ms

    def monotonic_ns(self) -> int:
        return self.now_ms * 1_000_000

    def pass_ms(self, milliseconds: int) -> None:
        self.now_ms += milliseconds
