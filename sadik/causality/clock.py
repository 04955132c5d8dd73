"""A hybrid logical clock (HLC), which issues the timestamps of a node's writes.

A timestamp is one uint64: 48 bits of Unix milliseconds, and a logical counter of 16 bits (``sadik.ids``).
Timestamps follow the wall clock while it advances. If it stalls or goes back, the counter rises. A full
counter carries into the milliseconds, so issuing ("minting") a timestamp is an addition.

One rule keeps the clock near the wall clock: a timestamp that is more than ``clock_offset_max_ms`` ahead of
it is neither accepted from another node nor minted. So one node with a wrong clock cannot drag the others
into the future.

Source: Kulkarni et al., "Logical Physical Clocks" (2014), section 3. Unlike there, timestamps are reserved
per batch, and there is no separate receive event, because a batch mints above the timestamps in its version
sets.

This module is compiled (``clock.pxd``).
"""

from __future__ import annotations

from typing import Any, Final

from sadik.env.clock import Clock
from sadik.errors import ClockError
from sadik.ids import TIMESTAMP_LOGIC_BITS, Timestamp, stamp_ms

WALL_MS_MAX: Final = (1 << 48) - 1
LOGIC_MAX: Final = (1 << TIMESTAMP_LOGIC_BITS) - 1
TIMESTAMP_MAX: Final = WALL_MS_MAX << TIMESTAMP_LOGIC_BITS | LOGIC_MAX
CLOCK_OFFSET_MAX_MS: Final = 500

# The compiled module holds these copies in C variables, which need no lookup.
_LOGIC_BITS: Final = TIMESTAMP_LOGIC_BITS
_WALL_MS_MAX: Final = WALL_MS_MAX
_LOGIC_MAX: Final = LOGIC_MAX
_TIMESTAMP_MAX: Final = TIMESTAMP_MAX


def _wall_ms(clock: Clock) -> int:
    # A clock that reads before 1970 or after the year 10889 must not produce timestamps that overflow.
    return max(0, min(clock.wall_ms(), _WALL_MS_MAX))


def limit_at(now_ms: int, clock_offset_max_ms: int) -> int:
    """Return the greatest timestamp that may be minted, stored or merged at a wall-clock time."""
    last_ms = max(0, min(now_ms + clock_offset_max_ms, _WALL_MS_MAX))
    return last_ms << _LOGIC_BITS | _LOGIC_MAX


class HybridClock:
    """A node's only source of timestamps.

    Args:
        clock: The wall clock.
        node: Id of this node, for error messages.
        clock_offset_max_ms: How far a timestamp may be ahead of the wall clock.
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
    def last(self) -> Timestamp:
        """The greatest timestamp reserved, minted or observed so far; 0 at first. It never decreases."""
        return self._last  # type: ignore[return-value]

    def begin(self, count: int) -> tuple[int, int, int]:
        """Reserve timestamps for a batch of ``count`` operations. The wall clock is read once.

        Returns:
            The first timestamp, the greatest timestamp that may be minted now, and the Unix time in
            milliseconds.
        """
        if count < 1:
            raise ValueError(f"count must be at least 1, not {count}")
        wall_ms = _wall_ms(self._clock)
        now = wall_ms << _LOGIC_BITS
        first = max(self._last + 1, now)
        self._last = first + (count - 1)
        return first, min(now + self._reach, _TIMESTAMP_MAX), wall_ms

    def reserve(self, count: int) -> Timestamp:
        """Reserve ``count`` >= 1 consecutive timestamps, and return the first.

        Reserving does not check the limit. After the wall clock went back, reserved timestamps may be beyond
        ``limit``, and the code that uses them for a write must check that (``apply_batch`` does). So a batch
        of reads still succeeds while writes are rejected.
        """
        return Timestamp(self.begin(count)[0])

    def mint(self, above: int = 0) -> Timestamp:
        """Return a new timestamp that is greater than ``above`` and than all earlier timestamps.

        Raises:
            ClockError: It would lie too far ahead of the wall clock; nothing has changed.
        """
        wall_ms = _wall_ms(self._clock)
        now = wall_ms << _LOGIC_BITS
        minted = max(now, max(self._last, above) + 1)
        if minted > now + self._reach or minted > _TIMESTAMP_MAX:
            raise self._too_far(minted, wall_ms)
        self._last = minted
        return minted  # type: ignore[return-value]  # Timestamp() would cost a call for each write.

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
        """Advance the clock to a timestamp that was minted for this node within an earlier ``limit``.

        Unlike ``observe`` this never raises, because the timestamp is already in use, even if the wall clock
        has gone back.
        """
        if stamp > self._last:
            self._last = stamp

    def look(self) -> tuple[int, int]:
        """Return the greatest timestamp that may be minted now, and the Unix time in milliseconds."""
        wall_ms = _wall_ms(self._clock)
        return min((wall_ms << _LOGIC_BITS) + self._reach, _TIMESTAMP_MAX), wall_ms

    def limit(self) -> Timestamp:
        """Return the greatest timestamp that may be minted, stored or merged now."""
        return Timestamp(self.look()[0])

    def wall(self) -> Timestamp:
        """Return the wall time as a timestamp, with a logical counter of 0."""
        return Timestamp(_wall_ms(self._clock) << _LOGIC_BITS)

    def ahead_ms(self) -> int:
        """Return how far the last timestamp is ahead of the wall clock; 0 if it is not ahead."""
        return max(0, stamp_ms(self._last) - _wall_ms(self._clock))

    def _too_far(self, timestamp: int, wall_ms: int) -> ClockError:
        return ClockError(
            f"node {self._node}: a timestamp would be {stamp_ms(timestamp) - wall_ms} ms ahead of its "
            f"wall clock, but only {self._offset_max_ms} ms are allowed"
        )
