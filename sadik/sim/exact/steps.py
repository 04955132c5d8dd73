"""The planned steps and the recorded requests of the strongly consistent bucket's clients.

A *slot* here is a group of keys with the same hash tag, such as ``{3}a`` and ``{3}n``.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Literal

STRONG_BUCKET: Final = b"exact"
"""The name of the bucket."""
SEEN: Final = "SEEN"
"""In a step, this word stands for the last value that any client has read of the command's key."""
KEYS: Final = "abnhslm"
"""The last letters of a slot's keys: two strings, a counter, a hash, a set and two lists."""

Way = Literal["pipeline", "multi", "watch", "script", "http", "flush"]


def key_of(slot: int, letter: str) -> str:
    return f"{{{slot}}}{letter}"


@dataclass(frozen=True, slots=True)
class StrongStep:
    """Some commands that a client sends together.

    Attributes:
        at_s: Seconds since the first phase began. The step is late if its client still waits for a reply.
        node: The number of the node that is asked.
        way: How the commands are sent. In a ``pipeline`` each is a request of its own. ``multi``, ``watch``
            and ``script`` make one atomic request of all commands. ``watch`` first watches the key of the
            first command, and reads it. ``http`` sends GET, SET or UNLINK as an HTTP request. ``flush`` sends
            FLUSHDB, which the history records as the step's commands.
        commands: The commands as text, with spaces between the words.
    """

    client: int
    at_s: float
    node: int
    way: Way
    commands: tuple[str, ...]


@dataclass(slots=True)
class ExactRequest:
    """Commands that must take effect at one instant between their start and their end.

    Attributes:
        number: Counts the requests of a run from 0.
        replies: One per command, in the form of ``model.run``; None if there is nothing to compare.
        after: The number of the first request of its pipeline.
        watched: A key, and the value that the key must have at that instant.
    """

    number: int
    client: int
    node: str
    start_ms: float
    commands: tuple[str, ...]
    after: int = -1
    watched: tuple[str, str | None] | None = None
    replies: list[Any] | None = None
    end_ms: float = -1
    outcome: Literal["done", "refused", "unknown"] = "unknown"
    reason: str = ""
