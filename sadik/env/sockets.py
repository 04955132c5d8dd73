"""A short pause of the event loop's thread, which input on some sockets ends."""

from __future__ import annotations

import select
import selectors
from contextlib import suppress


class UrgentSockets:
    """The sockets whose input must not wait for the end of a pause."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()

    def add(self, descriptor: int) -> None:
        with suppress(KeyError):
            # A closed socket may have had this number.
            self._selector.unregister(descriptor)
        self._selector.register(descriptor, selectors.EVENT_READ)

    def remove(self, descriptor: int) -> None:
        with suppress(KeyError, ValueError):
            self._selector.unregister(descriptor)

    def pause(self, seconds: float) -> None:
        """Return after so long, or as soon as one of the sockets has input."""
        # The selector itself counts in milliseconds. ``select`` refuses a descriptor above 1023.
        with suppress(ValueError):
            select.select((self._selector.fileno(),), (), (), seconds)

    def close(self) -> None:
        self._selector.close()
