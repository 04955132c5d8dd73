"""Decides whether input waits until the event loop has read all other sockets.

That wait joins the requests of several senders into one batch, but it costs a step of the loop. So input is
served at once while the wait brings no second sender. Some input still waits, to notice a higher load.

This module is compiled (``gathering.pxd``).
"""

from __future__ import annotations

from typing import Final

_VAIN_MIN: Final = 16
"""So many waits in a row may be in vain under load, too."""
_SKIPS_MAX: Final = 32
"""The most inputs in a row that are served at once."""
_STALL_NS: Final = 10_000_000
"""After a longer gap the node may have stood still. It first reads all links for news of a takeover."""


class Gathering:
    """After some waits in vain, each further one lets one more input skip the wait."""

    def __init__(self) -> None:
        self._vain = self._skips_left = self._input_ns = 0

    def is_skipped(self, now_ns: int) -> bool:
        """Note new input, and return True if it should be served at once."""
        gap_ns, self._input_ns = now_ns - self._input_ns, now_ns
        if not self._skips_left or gap_ns > _STALL_NS:
            return False
        self._skips_left -= 1
        return True

    def note(self, senders: int) -> None:
        """Note the number of senders whose requests a wait has gathered."""
        self._vain = 0 if senders > 1 else min(self._vain + 1, _VAIN_MIN + _SKIPS_MAX)
        self._skips_left = max(0, self._vain - _VAIN_MIN)
