"""Decides whose replies count towards a quorum, above all for the site quorums ``local`` and ``each``.

These correspond to Cassandra's LOCAL_QUORUM and EACH_QUORUM. ``local`` is a majority of a key's primaries in
the site that serves it, and ``each`` is a majority in every site. As in ``selection.py``, the functions are
pure. Sites are numbered by their distance from this node, whose own site is 0. Two nodes may number them
differently, so a choice on which nodes must agree uses ``Ranks`` instead.

| decision | function |
|---|---|
| Which replies make a ``local`` quorum? | ``local_quorums`` |
| Which are needed while a site catches up after a failover? | ``failback_quorums`` |
| Which ``local`` quorums may miss acknowledged writes? | ``is_fallback_quorum``; ``all_voters`` widens them |
| Which partitions have too few replicas for a quorum? | ``lacks_quorum`` |
| Which nodes count for a read of a collection? | ``read_quorum``, ``comparison_quorum`` |

Terms:

- A *voter* is a node whose reply counts. This has nothing to do with the elections of strong consistency.
- A *sloppy* quorum has voters from outside the group, because too few of the group are up.
- A site's *group* is its primaries, plus a *witness* from another site if their number is even.
- A *fallback site* serves a partition while the preferred site is down. The primaries of the preferred site
  are then *stale*: they may lack acknowledged writes (``takeover/site_failover.py``).

Invariant: two ``local`` quorums of one site intersect, unless one of them is sloppy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

import numpy as np

from sadik.ids import NodeId
from sadik.kernels import quorum
from sadik.members.view import NO_NODE, Targets
from sadik.node.quorums.selection import (
    LAST_RANK,
    Integers,
    Mask,
    coordinators,
    live_primaries_of,
    mask_of,
    reachable,
    sites_of,
)

PartitionMask = Mask
"""One element per partition."""
ReplicaMask = Mask
"""One row per partition and one column per primary, like ``Targets.primaries``."""
PartitionSites = Integers
"""One site number per partition."""
Ranks = Sequence[int]
"""By node number, the rank of the node's site; the lowest is preferred (``RoutingInputs.site_ranks``)."""
QuorumSize = int
"""R or W: a number of replies, or one of the negative codes ``quorum.LOCAL`` and ``quorum.EACH``."""

# The costs of the possible voters of a ``local`` quorum. Those of remote nodes grow by their site's number.
_GROUP_COST: Final = 0
_REFILLING_COST: Final = 1
_SITE_FALLBACK_COST: Final = 2
_REMOTE_PRIMARY_COST: Final = 3
_REMOTE_FALLBACK_COST: Final = LAST_RANK
_NO_NODE_COST: Final = 2 * LAST_RANK


class LocalQuorums(NamedTuple):
    """The ``local`` quorum of each partition.

    Attributes:
        group: The primaries among which any two quorums intersect: those of the serving site, and the witness
            (see ``local_quorums``).
        voters: The replies that count. Each comes from the primary or its fallback (``reachable``).
        needs: By partition, the number of replies needed.
        is_sloppy: Too few of the group are up, so other nodes vote in their place.
    """

    group: ReplicaMask
    voters: ReplicaMask
    needs: Integers
    is_sloppy: PartitionMask

    def packed(self) -> bytes:
        """Encode the quorums for ``quorum.Table``: a bit mask of voters and a count for each partition."""
        # 16 bits suffice, because N is at most `COPIES_MAX`.
        bits = (self.voters << np.arange(self.voters.shape[1])).sum(axis=1)
        return np.stack([bits, self.needs], axis=1).astype(np.uint16).tobytes()


def local_quorums(
    targets: Targets,
    serving_sites: PartitionSites,
    witness_ranks: Ranks = (),
    refilling: Collection[NodeId] = (),
) -> LocalQuorums:
    """Return the quorums that consist of a majority of one site's primaries.

    If this node's site has an even number of them, the first primary of the best-ranked other site is a
    *witness*. It counts like one of them, so two replicas survive the loss of either, and any two quorums
    still intersect. If too few are up even so, the site's fallbacks vote, and then other sites by distance.

    Args:
        serving_sites: The site that serves each partition.
        witness_ranks: The sites by distance, as all nodes of this site have agreed, so that they choose the
            same witness. The default is this node's own site numbers. That is safe only for callers that
            route no request by the result; ``needs`` does not depend on the witness.
        refilling: Nodes that have lost their data. They vote only if the site needs them.
    """
    primaries, contacted = targets.primaries, reachable(targets)
    is_in_site = sites_of(targets, primaries) == serving_sites[:, None]
    needs = is_in_site.sum(axis=1) // 2 + 1
    if not targets.n:
        return LocalQuorums(group=is_in_site, voters=is_in_site, needs=needs, is_sloppy=needs > 0)
    group = is_in_site | _witnesses(targets, serving_sites, is_in_site, witness_ranks or targets.sites)
    is_live_primary = contacted == primaries
    is_complete = is_in_site & is_live_primary & ~mask_of(targets.nodes, refilling)[primaries]
    # Refilling primaries are spared if the complete ones of the site make a quorum by themselves.
    is_spared = is_in_site & ~is_complete & (is_complete.sum(axis=1) >= needs)[:, None]
    contacted_sites = sites_of(targets, contacted)
    # The first condition that holds gives a node's cost.
    cases = [
        (contacted == NO_NODE, _NO_NODE_COST),
        (is_live_primary & is_spared, _REFILLING_COST),
        (is_live_primary & group, _GROUP_COST),
        (is_live_primary, _REMOTE_PRIMARY_COST + contacted_sites),
        (is_in_site & (contacted_sites == serving_sites[:, None]), _SITE_FALLBACK_COST),
    ]
    conditions, choices = zip(*cases, strict=True)
    costs = np.select(conditions, choices, default=_REMOTE_FALLBACK_COST + contacted_sites)
    # All nodes that cost no more than the ``needs``-th cheapest one vote.
    limits = np.take_along_axis(np.sort(costs, axis=1), needs[:, None] - 1, axis=1)
    voters = (costs <= limits) & (contacted != NO_NODE)
    return LocalQuorums(group, voters, needs, is_sloppy=limits[:, 0] >= _SITE_FALLBACK_COST)


def _witnesses(
    targets: Targets, serving_sites: PartitionSites, is_in_site: ReplicaMask, ranks: Ranks
) -> ReplicaMask:
    """Return a mask of each row's witness: its first primary in the best-ranked other site.

    Only this node's site gets witnesses, and only where it has an even number of primaries. A row without
    another site yields its first primary, which is in the group anyway.
    """
    copies = is_in_site.sum(axis=1)
    needs_witness = (serving_sites == 0) & (copies > 0) & (copies % 2 == 0)
    remote_ranks = np.where(is_in_site, LAST_RANK, np.array(ranks)[targets.primaries])
    is_best = np.arange(targets.n) == remote_ranks.argmin(axis=1)[:, None]
    is_witness: ReplicaMask = is_best & needs_witness[:, None]
    return is_witness


def failback_quorums(
    targets: Targets,
    local: LocalQuorums,
    serving_ranks: Ranks,
    stale: Collection[NodeId],
    available: Collection[NodeId],
) -> LocalQuorums:
    """Widen the quorums of partitions whose preferred site is back, but is still stale.

    Suppose that site A was cut off, and B served in its place. Each may have acknowledged writes that the
    other lacks, so a quorum needs the available primaries of all sites. While A has no available primary, or
    once one of them is no longer stale, the usual quorum stays.

    Args:
        serving_ranks: The bucket's order of sites, which starts at its home if it has one. A row's preferred
            site is the best with an available primary.
        available: The nodes that respond and accept writes.
    """
    is_available = mask_of(targets.nodes, available)[targets.primaries]
    costs = np.where(is_available, np.array(serving_ranks)[targets.primaries], LAST_RANK)
    is_preferred = costs == costs.min(axis=1)[:, None]
    is_up_to_date = is_preferred & ~mask_of(targets.nodes, stale)[targets.primaries]
    return all_voters(targets, local, available, ~is_up_to_date.any(axis=1))


def all_voters(
    targets: Targets, local: LocalQuorums, available: Collection[NodeId], rows: PartitionMask
) -> LocalQuorums:
    """Widen the quorums of the partitions in ``rows`` to all available primaries, unless they are too few.

    Such a quorum needs the reply of every one of them, because any may be the only one with a write.
    """
    is_available = mask_of(targets.nodes, available)[targets.primaries]
    counts = is_available.sum(axis=1)
    is_widened = rows & (counts >= local.needs)
    return local._replace(
        voters=np.where(is_widened[:, None], is_available, local.voters),
        needs=np.where(is_widened, counts, local.needs),
    )


def is_fallback_quorum(
    targets: Targets, local: LocalQuorums, serving_sites: PartitionSites, serving_ranks: Ranks
) -> PartitionMask:
    """Return a mask of the partitions whose quorum may not intersect the quorums of their first site.

    That is the case if a fallback site serves the partition, or if its quorum is sloppy.
    """
    costs = np.array(serving_ranks)[targets.primaries]
    first = np.take_along_axis(targets.primaries, costs.argmin(axis=1)[:, None], axis=1)[:, 0]
    is_elsewhere: PartitionMask = sites_of(targets, first) != serving_sites
    return is_elsewhere | local.is_sloppy


def nearest_quorums(targets: Targets) -> LocalQuorums:
    """Return the ``local`` quorums in the nearest site with a live primary. They are for counting only."""
    return local_quorums(targets, sites_of(targets, coordinators(targets)))


def sites_with_quorum[Site: (int, str)](responding: Sequence[Site], primaries: Sequence[Site]) -> set[Site]:
    """Return the sites in which a subset of a partition's primaries may form a ``local`` quorum.

    Args:
        responding, primaries: The site of each primary in the subset, and of each primary of the partition.
    """

    def votes(site: Site) -> int:
        # Any responding primary of another site is taken for the witness, so this may overestimate.
        count = responding.count(site)
        has_witness = primaries.count(site) % 2 == 0 and count < len(responding)
        return count + 1 if has_witness else count

    return {site for site in responding if votes(site) > primaries.count(site) // 2}


def lacks_quorum(targets: Targets, need: QuorumSize, *, with_fallbacks: bool = True) -> PartitionMask:
    """Return a mask of the partitions in which too few nodes are up for a quorum of this node's clients."""
    contacted = reachable(targets)
    is_counted = contacted != NO_NODE if with_fallbacks else contacted == targets.primaries
    lacking: PartitionMask
    if need == quorum.EACH:
        primary_sites, contacted_sites = sites_of(targets, targets.primaries), sites_of(targets, contacted)
        lacking = np.zeros(len(primary_sites), dtype=np.bool_)
        for site in {*targets.sites}:
            copies = (primary_sites == site).sum(axis=1)
            live = (is_counted & (primary_sites == site) & (contacted_sites == site)).sum(axis=1)
            lacking |= (copies > 0) & (live <= copies // 2)
    elif need == quorum.LOCAL:
        lacking = is_counted.sum(axis=1) < nearest_quorums(targets).needs
    else:
        lacking = is_counted.sum(axis=1) < need
    return lacking


def read_quorum(
    targets: Targets, partition: int, r: QuorumSize, local: LocalQuorums | None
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
    if r not in (quorum.LOCAL, quorum.EACH):
        return r, live
    # ``each``: so few replies may be missing that even the smallest site keeps its majority. With one site
    # that is a majority, which is also right for ``local``.
    copies = Counter(targets.sites[number] for number in targets.primaries[partition].tolist())
    return targets.n - min((count - 1) // 2 for count in copies.values()), live


def comparison_quorum(
    targets: Targets,
    r: QuorumSize,
    pr: int,
    local: LocalQuorums | None,
    avoided: Collection[NodeId],
    partition: int,
) -> tuple[int, tuple[NodeId, ...]]:
    """Return how many other primaries must confirm this node's copy of a collection, and which ones may.

    A witness is left out while enough primaries of this site are not ``avoided``. If PR needs more
    primaries than the voters of R, just enough others are added. All must then confirm, so R is met too.

    If this node is not a primary, it gets no candidates, and even a count of 0 confirms no copy.
    The caller refuses such keys first (``features/collections/comparison.py``).
    """
    replies, eligible = read_quorum(targets, partition, r, local)
    live = live_primaries_of(targets, partition)
    if targets.me not in live:
        return max(replies, pr) - 1, ()
    # This node's own copy counts towards R only if it is a voter, but always towards PR.
    others_for_r = replies - 1 if targets.me in eligible else replies
    need = max(others_for_r, pr - 1)
    others = [number for number in live if number != targets.me and number in eligible]
    if others_for_r <= len(others) < need:
        non_voters = [number for number in live if number != targets.me and number not in eligible]
        non_voters.sort(key=lambda number: (targets.nodes[number] in avoided, targets.sites[number]))
        others += non_voters[: need - len(others)]
    near = [number for number in others if targets.sites[number] == 0]
    if r == quorum.LOCAL and sum(targets.nodes[number] not in avoided for number in near) >= need:
        others = near
    return need, tuple([targets.nodes[number] for number in others])
