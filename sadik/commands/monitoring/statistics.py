"""Statistics of commands for INFO, LATENCY and SLOWLOG: calls, latencies, and the slowest commands.

A command's latency runs from the turn that read it until its reply is handed over, so it includes waiting for
other nodes and for disks. All commands of a batch get the same latency, and are recorded in one addition.

This module is compiled (``statistics.pxd``).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from sadik.commands.core.session import Session
from sadik.metrics.children import CounterChild

_STEPS: Final = 8
"""Histogram bins between two powers of two. A percentile is therefore at most one eighth too high."""

_ARGUMENTS_MAX: Final = 32
_ARGUMENT_BYTES_MAX: Final = 128
"""Arguments, and bytes of each, that SLOWLOG keeps of a command, as in Redis."""

_SECRET: Final = frozenset({b"auth", b"hello"})
"""Commands with passwords in their arguments."""


class CommandStatistics:
    """The calls and latencies of one command, since the start or since CONFIG RESETSTAT.

    Attributes:
        calls, failed: How often it has run, and how often with an error.
        rejected: How often it was refused before it ran; not among its calls.
        microseconds: The total time of all calls.

    Args:
        counter: Counts the calls since the start.
    """

    def __init__(self, counter: CounterChild) -> None:
        self._counter = counter
        self.calls = self.failed = self.rejected = self.microseconds = 0
        self._durations: dict[int, int] = {}

    def observe(self, microseconds: int, count: int) -> None:
        """Count ``count`` calls that took equally long."""
        self._counter.value += count
        self.calls += count
        self.microseconds += microseconds * count
        # The bins between two powers of two have equal widths. Below 2 * _STEPS, each value has its own bin.
        shift = 0
        while microseconds >> shift >= 2 * _STEPS:
            shift += 1
        bin_index = shift * _STEPS + (microseconds >> shift)
        self._durations[bin_index] = self._durations.get(bin_index, 0) + count

    def percentile(self, share: float) -> int:
        """The latency in microseconds that ``share`` of the calls do not exceed."""
        left = share * self.calls
        longest = 0
        for bin_index in sorted(self._durations):
            longest = _longest(bin_index)
            left -= self._durations[bin_index]
            if left <= 0:
                break
        return longest

    def histogram(self) -> list[tuple[int, int]]:
        """A cumulative histogram over powers of two of microseconds. Empty ranges are left out."""
        cumulative: dict[int, int] = {}
        total = 0
        for bin_index in sorted(self._durations):
            total += self._durations[bin_index]
            cumulative[1 << _longest(bin_index).bit_length()] = total
        return list(cumulative.items())


def _longest(bin_index: int) -> int:
    """The longest duration in a histogram bin, in microseconds."""
    shift = max(bin_index // _STEPS - 1, 0)
    return ((bin_index - shift * _STEPS + 1) << shift) - 1


class SlowCommand(NamedTuple):
    """An entry of the slow log; ``arguments`` are cut as Redis does."""

    id: int
    at_s: int
    microseconds: int
    arguments: list[bytes]
    address: str
    name: bytes


class SlowLog:
    """The latest commands that ran long. As in Redis, waiting does not count.

    Attributes:
        slower_than_us: Commands that take at least that long are kept: 0 keeps all, a negative one none.
        entries: The latest first.
    """

    def __init__(self) -> None:
        self.slower_than_us = 10_000
        self.entries: deque[SlowCommand] = deque(maxlen=128)
        self._next_id = 0

    def is_slow(self, microseconds: int) -> bool:
        return 0 <= self.slower_than_us <= microseconds

    def resize(self, length: int) -> None:
        """Set the maximum number of entries."""
        self.entries = deque(list(self.entries)[:length], maxlen=length)

    def add(
        self, session: Session, arguments: Sequence[bytes], microseconds: int, now_ms: int, beside: int = 0
    ) -> None:
        """Add a command to the slow log.

        Args:
            beside: The number of other operations in the command's batch, which took equally long.
        """
        if arguments[0].lower() in _SECRET:
            return
        kept = [_cut(argument) for argument in arguments[:_ARGUMENTS_MAX]]
        if len(arguments) > _ARGUMENTS_MAX:
            kept[-1] = b"... (%d more arguments)" % (len(arguments) - _ARGUMENTS_MAX + 1)
        if beside:
            kept.append(b"... (%d more operations in its batch)" % beside)
        entry = SlowCommand(self._next_id, now_ms // 1000, microseconds, kept, session.address, session.name)
        self._next_id += 1
        self.entries.appendleft(entry)


def _cut(argument: bytes) -> bytes:
    more = len(argument) - _ARGUMENT_BYTES_MAX
    return argument if more <= 0 else argument[:_ARGUMENT_BYTES_MAX] + b"... (%d more bytes)" % more
