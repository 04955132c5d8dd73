"""Adaptive batching of peer input: decides whether it waits until all other sockets are read.

The wait joins the requests of several senders into one batch, but costs an event loop iteration. A wait is
*fruitless* if it brings no second sender. While waits are fruitless, ``mailbox.py`` serves most input
immediately. Some input still waits, so that a rising load is noticed.

This module is compiled (``gathering.pxd``).
"""

from __future__ import annotations

from typing import Final

_FRUITLESS_MIN: Final = 16
"""This many fruitless waits in a row can also happen under load, so they change nothing."""
_SKIPS_MAX: Final = 32
"""The most inputs in a row that are served immediately."""
_STALL_NS: Final = 10_000_000
"""After a longer gap the node may have been paused, so it first reads all links to learn of a takeover."""


class Gathering:
    """After ``_FRUITLESS_MIN`` fruitless waits, each further one lets one more input skip the wait."""

    def __init__(self) -> None:
        self._fruitless_waits = self._skips_left = self._input_ns = 0

    def is_skipped(self, now_ns: int) -> bool:
        """Note new input, and return True if it should be served at once."""
        gap_ns, self._input_ns = now_ns - self._input_ns, now_ns
        if not self._skips_left or gap_ns > _STALL_NS:
            return False
        self._skips_left -= 1
        return True

    def note(self, senders: int) -> None:
        """Note the number of senders whose requests a wait has gathered."""
        self._fruitless_waits = (
            0 if senders > 1 else min(self._fruitless_waits + 1, _FRUITLESS_MIN + _SKIPS_MAX)
        )
        self._skips_left = max(0, self._fruitless_waits - _FRUITLESS_MIN)
