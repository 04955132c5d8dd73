"""Decides whose replies count towards a quorum, above all for the site quorums ``local`` and ``each``.

These correspond to Cassandra's LOCAL_QUORUM and EACH_QUORUM. ``local`` is a majority of a key's primaries in
the site that serves it, and ``each`` is a majority in every site. As in ``selection.py``, the functions are
pure, a table has one row per partition, and this node's site has the number 0.

| decision | function |
|---|---|
| Which replies make a ``local`` quorum? | ``local_quorums`` |
| Which are needed while a site catches up after a failover? | ``joint_quorums`` |
| Which ``local`` quorums may miss acknowledged writes? | ``is_fallback_quorum``; ``all_voters`` widens them |
| Which partitions have too few replicas for a quorum? | ``lacks_quorum`` |
| Which nodes count for a read of a collection? | ``read_quorum``, ``comparison_quorum`` |

Terms:

- A *voter* is a node whose reply counts. This has nothing to do with the elections of strong consistency.
- A site's *group* is its primaries, plus a *witness* from another site if their number is even.
- A *fallback site* serves a partition while the preferred site is down. The primaries of the preferred site
  are then *stale*: they may lack acknowledged writes (``takeover/site_failover.py``).

Invariant: two ``local`` quorums of one site intersect, unless one of them is sloppy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import NamedTuple, TypeVar

import numpy as np

from sadik.ids import NodeId
from sadik.kernels import quorum
from sadik.members.view import NO_NODE, Targets
from sadik.node.quorums.selection import (
    LAST_RANK,
    Integers,
    Mask,
    coordinators,
    live_primaries,
    mask_of,
    reachable,
    sites_of,
)

_Site = TypeVar("_Site", int, str)


class LocalQuorums(NamedTuple):
    """The ``local`` quorum of each partition. The masks have a column for each primary.

    Attributes:
        group: The primaries among which any two quorums intersect: those of the serving site, and the witness
            (see ``local_quorums``).
        voters: The entries of ``reachable`` whose replies count.
        needs: The number of replies needed.
        is_sloppy: Too few of the group are up, so other nodes vote in their place.
    """

    group: Mask
    voters: Mask
    needs: Integers
    is_sloppy: Mask

    def packed(self) -> bytes:
        """Encode the quorums for ``quorum.Table``: a bit mask of voters and a count for each partition."""
        bits = (self.voters << np.arange(self.voters.shape[1])).sum(axis=1)
        return np.stack([bits, self.needs], axis=1).astype(np.uint16).tobytes()


def local_quorums(
    targets: Targets, sites: Integers, ranks: Sequence[int] = (), refilling: Collection[NodeId] = ()
) -> LocalQuorums:
    """Return the quorums that consist of a majority of one site's primaries.

    If this node's site has an even number of them, the first primary of the nearest other site is a
    *witness*. It counts like one of them, so two replicas survive the loss of either, and any two quorums
    still intersect. If too few are up even so, the site's fallbacks vote, and then other sites by distance.

    Args:
        sites: The site that serves each partition.
        ranks: The rank of each node's site. All nodes of this site must agree on it, so that they choose the
            same witness. By default ``Targets.sites``.
        refilling: Nodes that have lost their data. They vote only if the site needs them.
    """
    primaries, contacted = targets.primaries, reachable(targets)
    is_in_site = sites_of(targets, primaries) == sites[:, None]
    copies, is_primary = is_in_site.sum(axis=1), contacted == primaries
    needs = copies // 2 + 1
    if not targets.n:
        return LocalQuorums(is_in_site, is_in_site, needs, needs > 0)
    distances = np.where(is_in_site, LAST_RANK, np.array(ranks or targets.sites)[primaries])
    # The witness is the nearest primary outside the site. Only this site gets one, if its count is even.
    is_nearest = np.arange(targets.n) == distances.argmin(axis=1)[:, None]
    group = is_in_site | (is_nearest & ((sites == 0) & (copies % 2 == 0) & (copies > 0))[:, None])
    is_complete = is_in_site & is_primary & ~mask_of(targets.nodes, refilling)[primaries]
    # Refilling primaries are spared if the complete ones of the site make a quorum by themselves.
    is_spared = is_in_site & ~is_complete & (is_complete.sum(axis=1) >= needs)[:, None]
    answering = sites_of(targets, contacted)
    # Rank the possible voters: 0 for a live member of the group, 1 if it is refilling and not needed, 2 for a
    # fallback in the site, then remote primaries by distance, then other fallbacks. All nodes that cost no
    # more than the ``needs``-th cheapest one vote.
    costs = np.select(
        [contacted == NO_NODE, group & is_primary, is_primary, is_in_site & (answering == sites[:, None])],
        [2 * LAST_RANK, is_spared.astype(np.int64), 3 + answering, 2],
        LAST_RANK + answering,
    )
    limits = np.take_along_axis(np.sort(costs, axis=1), needs[:, None] - 1, axis=1)
    # A limit above 1 admits voters from outside the group, which makes the quorum sloppy.
    return LocalQuorums(group, (costs <= limits) & (contacted != NO_NODE), needs, limits[:, 0] > 1)


def joint_quorums(
    targets: Targets,
    local: LocalQuorums,
    ranks: Sequence[int],
    stale: Collection[NodeId],
    voters: Collection[NodeId],
) -> LocalQuorums:
    """Widen quorums to all voting primaries, where the first site with voters has only stale primaries.

    That site and its fallback site may each have acknowledged writes that the other lacks.
    """
    is_voting = mask_of(targets.nodes, voters)[targets.primaries]
    costs = np.where(is_voting, np.array(ranks)[targets.primaries], LAST_RANK)
    is_current = (costs == costs.min(axis=1)[:, None]) & ~mask_of(targets.nodes, stale)[targets.primaries]
    return all_voters(targets, local, voters, ~is_current.any(axis=1))


def all_voters(targets: Targets, local: LocalQuorums, voters: Collection[NodeId], rows: Mask) -> LocalQuorums:
    """Widen the quorums of the partitions in ``rows`` to all voting primaries, unless these are too few.

    Such a quorum needs the reply of every one of them, because any may be the only one with a write.
    """
    is_voting = mask_of(targets.nodes, voters)[targets.primaries]
    counts = is_voting.sum(axis=1)
    is_joint = rows & (counts >= local.needs)
    return local._replace(
        voters=np.where(is_joint[:, None], is_voting, local.voters),
        needs=np.where(is_joint, counts, local.needs),
    )


def is_fallback_quorum(targets: Targets, local: LocalQuorums, sites: Integers, ranks: Sequence[int]) -> Mask:
    """Return a mask of the partitions whose quorum may not intersect the quorums of their first site.

    That is the case if a fallback site serves the partition, or if its quorum is sloppy.
    """
    costs = np.array(ranks)[targets.primaries]
    first = np.take_along_axis(targets.primaries, costs.argmin(axis=1)[:, None], axis=1)[:, 0]
    is_elsewhere: Mask = sites_of(targets, first) != sites
    return is_elsewhere | local.is_sloppy


def nearest_quorums(targets: Targets) -> LocalQuorums:
    """Return the ``local`` quorums in the nearest site with a live primary, whatever its health."""
    return local_quorums(targets, sites_of(targets, coordinators(targets)))


def sites_with_quorum(responding: Sequence[_Site], primaries: Sequence[_Site]) -> set[_Site]:
    """Return the sites in which a subset of a partition's primaries may form a ``local`` quorum.

    Args:
        responding, primaries: The site of each primary in the subset, and of each primary of the partition.
    """

    def votes(site: _Site) -> int:
        # Any responding primary of another site is taken for the witness, so this may overestimate.
        has_witness = primaries.count(site) % 2 == 0 and responding.count(site) < len(responding)
        return responding.count(site) + has_witness

    return {site for site in responding if votes(site) > primaries.count(site) // 2}


def lacks_quorum(targets: Targets, need: int, *, with_fallbacks: bool = True) -> Mask:
    """Return a mask of the partitions in which too few nodes are up for a quorum of this node's clients."""
    contacted = reachable(targets)
    is_counted = contacted != NO_NODE if with_fallbacks else contacted == targets.primaries
    lacking: Mask
    if need == quorum.EACH:
        primary_sites, answering = sites_of(targets, targets.primaries), sites_of(targets, contacted)
        lacking = np.zeros(len(primary_sites), dtype=np.bool_)
        for site in {*targets.sites}:
            copies = (primary_sites == site).sum(axis=1)
            live = (is_counted & (primary_sites == site) & (answering == site)).sum(axis=1)
            # A site needs a majority of its copies, and nothing if it has none.
            lacking |= live < copies // 2 + (copies > 0)
    else:
        lacking = is_counted.sum(axis=1) < (nearest_quorums(targets).needs if need == quorum.LOCAL else need)
    return lacking


def read_quorum(
    targets: Targets, partition: int, r: int, local: LocalQuorums | None
) -> tuple[int, list[int]]:
    """Return the number of replies that a read of a collection needs, and the nodes that may give them.

    For ``each`` the number is high enough to include a majority of every site.

    Args:
        local: None in a cluster with one site.
    """
    contacted = reachable(targets)[partition]
    if r == quorum.LOCAL and local is not None:
        return int(local.needs[partition]), contacted[local.voters[partition]].tolist()
    live = [number for number in contacted.tolist() if number != NO_NODE]
    if r >= 0:
        return r, live
    # ``each``: so few replies may be missing that even the smallest site keeps its majority.
    copies = Counter(targets.sites[number] for number in targets.primaries[partition].tolist())
    return targets.n - min((count - 1) // 2 for count in copies.values()), live


def comparison_quorum(
    targets: Targets, r: int, pr: int, local: LocalQuorums | None, avoided: Collection[NodeId], partition: int
) -> tuple[int, tuple[NodeId, ...]]:
    """Return how many other primaries must confirm this node's copy of a collection, and which ones may.

    A witness is left out while enough primaries of this site are not ``avoided``.
    """
    need, eligible = read_quorum(targets, partition, r, local)
    live = live_primaries(targets, partition)
    # Subtract this node's own vote, unless it is a live primary that the quorum excludes. PR counts any
    # primary, so it always includes this node.
    need = max(need - (targets.me in eligible or targets.me not in live), pr - 1)
    others = [number for number in live if number != targets.me and number in eligible]
    near = [number for number in others if not targets.sites[number]]
    if r == quorum.LOCAL and sum(targets.nodes[number] not in avoided for number in near) >= need:
        others = near
    # A node that is not a primary has no copy to confirm, so it gets no candidates.
    return need, tuple([targets.nodes[number] for number in others if targets.me in live])
