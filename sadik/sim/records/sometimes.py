"""Coverage counters for rare states ("sometimes" assertions).

A campaign that never reaches a state has not tested it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

RARE: Final[Mapping[str, str]] = {
    "three siblings": "a read returned three or more siblings",
    "hint during restart": "a node was killed while it held hints for other nodes",
    "torn tail": "a node found a torn write at the end of its log",
    "forwarded write after a split": "a non-replica forwarded a write after a network partition",
    "hint kept": "a hint was stored for an unreachable node",
    "hint delivered": "a hint was delivered",
    "read repaired": "a read found replicas that differed",
    "exchange repaired": "anti-entropy found and repaired a difference",
    "unknown outcome": "a client was told that a write may have been applied",
    "refused": "a client was told that nothing was done",
    "sloppy quorum": "a fallback counted in a quorum",
    "stale by a sloppy quorum": "a read missed an acknowledged write, which sloppy quorums allow (Q2)",
    "crash in a disk operation": "a node died in the middle of a write or sync",
    "expired": "a value had expired when it was read",
    "tombstone read": "a read showed a deleted key's context",
    "new actor after a loss": "a node that had lost data continued under a new actor id",
    "damaged disk refused": "a node refused to start on a damaged disk, and was given an empty one",
    "resurrection tried": "a node rejoined with a wiped, outdated or copied disk",
    "connection broken in flight": "a request was in flight when its connection broke",
    "node lost for good": "a node was lost permanently, and the other nodes kept serving",
    "stale read noticed": "a session detected a stale read, and retried or reported it",
    "delete forgotten": "all nodes purged the tombstone of a deleted key",
    "clock behind": "a node's clock was behind a timestamp that it had issued",
    "layout changed": "a layout change was committed",
    "layout reverted": "a layout change was reverted",
    "layout change refused": "a layout change was refused as invalid or premature",
    "exact outcome unknown": "a client did not learn the outcome of a strongly consistent request",
    "watched key unchanged": "a transaction with WATCH ran in the strongly consistent bucket",
    "watched key changed": "EXEC in the strongly consistent bucket found that a watched key had changed",
    "second voter lost": "a second voter lost its data, after the consensus group had replaced the first",
    "order undecided": "a linearizability search reached its limit",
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
        assert name in RARE or name.startswith("fault "), f"the rare state {name!r} is not declared in RARE"
        if times:
            self.counts[name] += times
