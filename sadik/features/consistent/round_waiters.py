"""The requests of a leader's term (``term.py``) whose replies wait for a majority.

A *round* is one numbered message from the leader to its followers. Each request waits until a majority has
confirmed a certain round, and then gets its callback.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import NamedTuple

from sadik.errors import Unavailable

log = logging.getLogger("sadik.exact")

Confirmed = Callable[[Unavailable | None], None]
"""A callback that gets None once a majority has confirmed, or else an error.

The text of an error does not say whether a write was applied.
"""
PartitionsUsed = Callable[[], Iterable[int]]
"""Returns the partitions that a request has used. It is called only when a term is split."""


class RoundWaiter(NamedTuple):
    """A request whose reply waits until a majority has confirmed round number ``round``.

    Attributes:
        used: None if the request may have used all partitions of its term.
    """

    round: int
    deadline_ns: int
    done: Confirmed
    used: PartitionsUsed | None

    def notify(self, error: Unavailable | None) -> None:
        """Call ``done``, and log its exceptions, because other requests wait for the same round."""
        try:
            self.done(error)
        except Exception:
            log.exception("unexpected error while completing a request in a strongly consistent bucket")
