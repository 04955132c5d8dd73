"""Coverage counters for rare states ("sometimes" assertions).

A campaign that never reaches a state has not tested it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

RARE: Final[Mapping[str, str]] = {
    "three siblings": "a read showed three values or more",
    "hint during restart": "a node was killed while it kept hints for others",
    "torn tail": "a node found a torn end in its log",
    "forwarded write after a split": "a node that does not hold a key passed a write on, after a split",
    "hint kept": "a write was kept for a node that was away",
    "hint delivered": "it was brought there",
    "read repaired": "a read found replicas that differed",
    "exchange repaired": "Merkle trees found what differed",
    "unknown outcome": "a client was told that a write may have been applied",
    "refused": "a client was told that nothing was done",
    "sloppy quorum": "a fallback counted in a quorum",
    "stale by a sloppy quorum": "a read missed an acknowledged write, which sloppy quorums let be (Q2)",
    "crash in a disk operation": "a node died in the middle of a write or sync",
    "expired": "a value was not there any more when it was read",
    "tombstone read": "a read showed a deleted key's context",
    "new actor after a loss": "a node that had lost something went on under another actor",
    "damaged disk refused": "a node would not start on a damaged disk, and got an empty one",
    "resurrection tried": "a wiped, old or copied disk joined again",
    "connection broken in flight": "a request was under way when its connection broke",
    "node lost for good": "a node never came back, and the others went on",
    "stale read noticed": "a session was shown less than it had seen, and asked again or said so",
    "delete forgotten": "no node had any trace left of a deleted key",
    "clock behind": "a node's clock was behind what it had stamped",
    "layout changed": "an operator's change of the layout was committed",
    "layout reverted": "an operator took back a change of the layout",
    "layout change refused": "an operator was told that the layout cannot change so, or not now",
    "exact outcome unknown": "a client of the exact bucket did not learn whether its request was applied",
    "watched key unchanged": "a transaction with WATCH ran in the exact bucket",
    "watched key changed": "EXEC in the exact bucket found that a watched key had changed",
    "second voter lost": "another node lost its data once the voters of the exact bucket were whole again",
    "order undecided": "the search for an order of some exact requests gave up",
}
"""The meaning of each rare state, by name. A profile lists those that its campaigns must reach."""


STRONG_RARE_STATES: Final = (
    "exact outcome unknown",
    "watched key unchanged",
    "watched key changed",
    "second voter lost",
)
"""The rare states that a campaign with a strongly consistent bucket must reach."""


class RareStateCounts:
    """Counts the rare states and faults of one run."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()

    def see(self, name: str, times: int = 1) -> None:
        """Count a state. Its name must be in ``RARE``, or begin with ``fault``."""
        assert name in RARE or name.startswith("fault "), f"{name!r} is not declared"
        if times:
            self.counts[name] += times
