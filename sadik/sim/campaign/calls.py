"""The record of one client request of a trial, which the workloads' checks read."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from sadik.sim.history import Outcome

Word = str | bytes | float
Words = Sequence[Word]

_SHOWN: Final = 160


@dataclass(slots=True, eq=False)
class Call:
    """One command, or one transaction, and its result.

    Attributes:
        reply: The reply, with ``str`` for all texts. It is valid only if the call is done.
        is_unread: Whether the client sent the command and closed the connection during one pause of the node.
            The node can see that the client has disconnected, so it must not run the command.
        has_stray_attempt: An earlier attempt of this retried command may still take effect.
    """

    node: str
    words: Words
    start_ms: float
    end_ms: float = math.inf
    outcome: Outcome = "unknown"
    reply: Any = None
    is_unread: bool = False
    has_stray_attempt: bool = False

    @property
    def done(self) -> bool:
        return self.outcome == "done"

    @property
    def refused(self) -> bool:
        return self.outcome == "refused"

    @property
    def unknown(self) -> bool:
        return self.outcome == "unknown"

    @property
    def may_run_late(self) -> bool:
        """Whether the call may take effect after its end."""
        return self.has_stray_attempt or (self.unknown and not self.is_unread)

    @property
    def until_ms(self) -> float:
        """The latest time at which the call may take effect."""
        return math.inf if self.may_run_late else self.end_ms

    def __str__(self) -> str:
        words = " ".join(map(str, self.words))[:_SHOWN]
        times = f"{self.start_ms / 1000 % 1000:.3f} to {self.end_ms / 1000 % 1000:.3f}"
        return f"`{words}` at {self.node} from {times} ({self.outcome}: {str(self.reply)[:_SHOWN]})"
