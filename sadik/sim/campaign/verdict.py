"""The laws, and the findings of a trial against them."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple


class Law(StrEnum):
    """A guarantee that a trial checks. The first six are the laws of ``docs/consistency.md``.

    ``KEPT``: acknowledged writes persist. ``GONE``: deleted and expired data never reappears. ``ENDS``: data
    expires when its TTL elapses. ``ORDER``: a key's updates are totally ordered. ``NO_TRAP``: every state is
    recoverable. ``RIGHTS``: no data reaches a user without permission.
    """

    KEPT = "1 kept"
    GONE = "2 gone"
    ENDS = "3 ends"
    ORDER = "4 one order"
    NO_TRAP = "5 no trap"
    RIGHTS = "6 rights"
    HONEST = "honest answers"
    """A refused write has no effect, and a reply shows only data that a client has written."""
    NO_BUG = "no exception"
    """No node raises an unexpected exception, or exits on its own without a damaged disk."""


class Finding(NamedTuple):
    """One breach of a law."""

    law: Law
    text: str


@dataclass(slots=True)
class Verdict:
    """The result of one trial.

    Attributes:
        violations: The breaches that fail the trial.
        counted: The tolerated breaches: those of law 4 in eventually consistent buckets that follow from a
            network partition, a sloppy read or an unknown outcome.
        counts: The numbers of requests by outcome, of acts by kind, and of checks by law.
        hash: The hash of a simulated trial's events, which is the same whenever the trial runs.
    """

    seed: int
    violations: list[Finding] = field(default_factory=list)
    counted: list[Finding] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    hash: str = ""
    cpu_s: float = 0.0

    @property
    def clean(self) -> bool:
        return not self.violations
