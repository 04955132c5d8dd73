"""A hybrid logical clock, which makes the stamps of writes from a wall clock.

A stamp is one uint64: 48 bits of Unix milliseconds, and a logical counter of 16 bits (``sadik.ids``). Stamps
follow the wall clock while it advances. If it stands still or goes back, the counter rises. A full counter
carries into the milliseconds, so minting a stamp is an addition.

The clock stays near the wall clock by one rule: a stamp further ahead of it than ``clock_offset_max_ms`` is
neither taken over from elsewhere nor minted. So one node with a wrong clock cannot drag the others into the
future.

Source: Kulkarni et al., "Logical Physical Clocks" (2014), section 3. Different here: stamps are reserved by
the batch, and there is no separate receive event, since a batch mints above what its version sets know.

This module is compiled (``clock.pxd``).
"""

from __future__ import annotations

from typing import Any, Final

from sadik.env.clock import Clock
from sadik.errors import ClockError
from sadik.ids import STAMP_LOGIC_BITS, Stamp, stamp_ms

WALL_MS_MAX: Final = (1 << 48) - 1
LOGIC_MAX: Final = (1 << STAMP_LOGIC_BITS) - 1
STAMP_MAX: Final = WALL_MS_MAX << STAMP_LOGIC_BITS | LOGIC_MAX
CLOCK_OFFSET_MAX_MS: Final = 500

# The compiled module holds these copies in C variables, which need no lookup.
_LOGIC_BITS: Final = STAMP_LOGIC_BITS
_WALL_MS_MAX: Final = WALL_MS_MAX
_LOGIC_MAX: Final = LOGIC_MAX
_STAMP_MAX: Final = STAMP_MAX


def _wall_ms(clock: Clock) -> int:
    # A clock that reads before 1970 or after the year 10889 must not make stamps that do not fit.
    return max(0, min(clock.wall_ms(), _WALL_MS_MAX))


def limit_at(now_ms: int, clock_offset_max_ms: int) -> int:
    """The greatest stamp that may be minted, stored or merged at a time of the wall clock."""
    last_ms = max(0, min(now_ms + clock_offset_max_ms, _WALL_MS_MAX))
    return last_ms << _LOGIC_BITS | _LOGIC_MAX


class HybridClock:
    """The one source of stamps of a node.

    Args:
        clock: The wall clock.
        node: Id of this node, for error messages.
        clock_offset_max_ms: How far a stamp may lie ahead of the wall clock.
    """

    def __init__(self, clock: Clock, *, node: str, clock_offset_max_ms: int = CLOCK_OFFSET_MAX_MS) -> None:
        self._clock = clock
        self._reach = clock_offset_max_ms << _LOGIC_BITS | LOGIC_MAX
        self._last = 0
        self._node = node
        self._offset_max_ms = clock_offset_max_ms

    def __setstate__(self, state: dict[str, Any] | tuple[Any, ...]) -> None:
        """Restore a pickled clock.

        Earlier versions have pickled their state as a tuple (``reserving.py``).
        """
        if isinstance(state, dict):
            vars(self).update(state)
        elif len(state) == 2:
            # A subclass has slots.
            vars(self).update(state[0] or {})
            for name, value in state[1].items():
                setattr(self, name, value)
        else:
            self._clock, self._last, self._reach, others = state
            vars(self).update(others)

    @property
    def last(self) -> Stamp:
        """The greatest stamp reserved, minted or observed so far; 0 at first. Never falls."""
        return self._last  # type: ignore[return-value]

    def begin(self, count: int) -> tuple[int, int, int]:
        """Reserve stamps for a batch of ``count`` operations. The wall clock is read once.

        Returns:
            The first stamp, the greatest stamp that may be minted now, and Unix milliseconds.
        """
        if count < 1:
            raise ValueError(f"count must be at least 1, not {count}")
        wall_ms = _wall_ms(self._clock)
        now = wall_ms << _LOGIC_BITS
        first = max(self._last + 1, now)
        self._last = first + (count - 1)
        return first, min(now + self._reach, _STAMP_MAX), wall_ms

    def reserve(self, count: int) -> Stamp:
        """Reserve ``count`` >= 1 consecutive stamps, and return the first.

        Reserving is not minting: after the wall clock went back, reserved stamps may lie beyond ``limit``,
        and whoever mints from them checks that (``apply_batch`` does). So a batch of reads goes on while
        writes are refused.
        """
        return Stamp(self.begin(count)[0])

    def mint(self, above: int = 0) -> Stamp:
        """Return a new stamp that is greater than ``above`` and than all earlier stamps.

        Raises:
            ClockError: It would lie too far ahead of the wall clock; nothing has changed.
        """
        wall_ms = _wall_ms(self._clock)
        now = wall_ms << _LOGIC_BITS
        stamp = max(now, max(self._last, above) + 1)
        if stamp > now + self._reach or stamp > _STAMP_MAX:
            raise self._too_far(stamp, wall_ms)
        self._last = stamp
        return stamp  # type: ignore[return-value]  # Stamp() would be one more call for each write.

    def observe(self, stamp: int) -> None:
        """Never mint at or below ``stamp`` again.

        Raises:
            ClockError: It lies too far ahead of the wall clock; nothing has changed.
        """
        if stamp > self._last:
            limit, wall_ms = self.look()
            if stamp > limit:
                raise self._too_far(stamp, wall_ms)
            self._last = stamp

    def advance(self, stamp: int) -> None:
        """Advance the clock to a stamp that was minted for this node within an earlier ``limit``.

        Unlike ``observe`` this never raises. The stamp is in use, even if the wall clock has gone back.
        """
        if stamp > self._last:
            self._last = stamp

    def look(self) -> tuple[int, int]:
        """The greatest stamp that may be minted now, and the wall time in Unix milliseconds."""
        wall_ms = _wall_ms(self._clock)
        return min((wall_ms << _LOGIC_BITS) + self._reach, _STAMP_MAX), wall_ms

    def limit(self) -> Stamp:
        """The greatest stamp that may be minted, stored or merged now."""
        return Stamp(self.look()[0])

    def wall(self) -> Stamp:
        """The wall time as a stamp, with a logical counter of 0."""
        return Stamp(_wall_ms(self._clock) << _LOGIC_BITS)

    def ahead_ms(self) -> int:
        """The lead of the last stamp over the wall clock; 0 if it has none."""
        return max(0, stamp_ms(self._last) - _wall_ms(self._clock))

    def _too_far(self, stamp: int, wall_ms: int) -> ClockError:
        return ClockError(
            f"node {self._node}: a stamp would be {stamp_ms(stamp) - wall_ms} ms ahead of its wall clock, "
            f"{self._offset_max_ms} ms are allowed"
        )
