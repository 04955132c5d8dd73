"""The quorum rule: when a get has its R replies, and a put its W (Dynamo 4.5, 4.6).

An operation counts its replies in several *replica sets*, and needs a quorum in each:

| replica set | replies needed |
|---|---|
| all nodes that were asked, including fallbacks | R or W |
| the primaries among them | ``primaries_needed`` |
| during a rebalancing, the same two sets of the next replicas | the same, for writes |
| for ``local``, one site's voters; for ``each``, every site | a majority |

``quorum.py`` does the counting. The native form of this file is in ``csrc/replication/replica_sets.pxd``.
"""

from __future__ import annotations

from collections.abc import Sequence


def has_quorum(needed: Sequence[int], received: Sequence[int], outstanding: Sequence[int]) -> bool | None:
    """Return True if each replica set has its quorum, False if one cannot reach it, or None to wait."""
    if all(replies >= quorum for quorum, replies in zip(needed, received, strict=True)):
        return True
    if any(
        replies + more < quorum for quorum, replies, more in zip(needed, received, outstanding, strict=True)
    ):
        return False
    return None


def primaries_needed(
    requested: int, quorum: int, n: int, live: int, *, is_read: bool, is_strict: bool
) -> int:
    """Return how many of the replies must come from primaries.

    Args:
        requested: PR or PW.
        quorum: R or W.
        live: The number of the ``n`` primaries that are reachable.
        is_strict: The operation belongs to an update, or the cluster has several sites.
    """
    needed, majority = requested, n // 2 + 1
    if is_read and 0 < live < n:
        # A fallback has only the writes since the outage, so its "not found" proves nothing.
        needed = max(needed, 1)
    if is_strict and majority <= live < n:
        # Two majorities of the primaries always intersect, unlike two sloppy quorums.
        needed = max(needed, min(quorum, majority))
    return needed
