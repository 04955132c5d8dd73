"""Replica selection: which nodes serve a partition, and in which order (Dynamo 4.5, 4.6).

These are pure functions, which ``coordinator/routing.py`` and the background protocols call. Their inputs are
a bucket's ``Targets`` (its preference lists, and each node's site and link state), the nodes to avoid, and a
policy's ranking. Nodes are numbered as in the view, and ``NO_NODE`` stands for no node. Sites are numbered by
distance, so this node's site is 0. A table has one row per partition.

| decision | function |
|---|---|
| Which node is asked in the place of each primary? | ``reachable`` |
| Which node coordinates reads and blind writes? | ``coordinators``; for handlers ``command_replica`` |
| Which nodes should a client contact? | ``client_replicas`` |
| Which node coordinates updates? | ``update_coordinators``, ``update_relay`` |
| Which site serves a bucket that has ``w=local``? | ``serving_primaries`` |
| Which replica passes writes on within a remote site? | ``by_relay`` |
| Which replica represents its site in anti-entropy? | ``is_first_of_site`` |
| Which node lists a partition, or sends a copy of it? | ``listers``, ``copy_sources`` |
| Which replica brings a partition to a site that lacks it? | ``first_at_new_site`` |

``site_quorums.py`` decides which of these nodes form a quorum. The ``quorum`` kernel applies the tables of
both files to each operation of a batch. A *blind write* does not depend on the old value, so any replica may
coordinate it. An *update* is a read-modify-write, and needs one coordinator per key.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import compress
from typing import Final
from weakref import WeakKeyDictionary

import numpy as np
import numpy.typing as npt

from sadik.ids import NodeId, node_of
from sadik.kernels import quorum
from sadik.members.copies import Order
from sadik.members.view import NO_NODE, Targets

Numbers = npt.NDArray[np.uint16]
"""An array of node numbers. ``Order`` is the same, with a preference list in each row."""
Mask = npt.NDArray[np.bool_]
Integers = npt.NDArray[np.int64]

LAST_RANK: Final = 1 << 20
"""A cost above the rank of any site."""
_DOWN_HANDICAP: Final = 3

# The scores of a candidate for coordinating updates. One that is down or ineligible has 0.
_DEMOTED_SCORE: Final = 1
_DEMOTED_WITH_MAJORITY_SCORE: Final = 2
_UNDEMOTED_SCORE: Final = 3

Share = tuple[int, int, int, int, bytes]
"""The operations of a batch for one node: (kind, node, replaced primary or -1, replica sets, indices).

The kernel builds these as plain tuples (``quorum.Tally.ask``), so unpack them into names.
"""
Relayed = tuple[Share, bytes]
"""A share that a relay forwards, and the positions of its version sets in the relay's packet."""

_reachable: WeakKeyDictionary[Targets, Order] = WeakKeyDictionary()
_coordinators: WeakKeyDictionary[Targets, Numbers] = WeakKeyDictionary()


def mask_of(nodes: Sequence[NodeId], subset: Collection[NodeId]) -> Mask:
    """Return an array that is True at the number of each node in ``subset``."""
    return np.array([node in subset for node in nodes], dtype=np.bool_)


def sites_of(targets: Targets, numbers: Numbers) -> Integers:
    """Return the site of each node in a table, and -1 for ``NO_NODE``."""
    return np.array([*targets.sites, -1], dtype=np.int64)[np.minimum(numbers, len(targets.sites))]


# Primaries and fallbacks.


def live_primaries_of(targets: Targets, partition: int) -> list[int]:
    """Return the primaries that are up, in the order of the preference list."""
    return [number for number in targets.primaries[partition].tolist() if targets.up[number]]


def reachable(targets: Targets) -> Order:
    """Return ``primaries`` with each down node replaced by its fallback or ``NO_NODE``. This is cached."""
    table = _reachable.get(targets)
    if table is None:
        live = np.array(targets.up, dtype=np.bool_)
        table = np.where(live[targets.primaries], targets.primaries, np.uint16(NO_NODE))
        _assign_fallbacks(table, targets.order, live, np.array(targets.sites, dtype=np.int64), targets.me)
        table.flags.writeable = False
        _reachable[targets] = table
    return table


def _assign_fallbacks(table: Order, order: Order, live: Mask, site_of: Integers, me: int) -> None:
    """Replace the primaries that are down by live fallbacks, in the order of the preference list.

    Fallbacks in the primary's site come first, then those in this node's site, then all others.

    Without a live primary a fallback coordinates. All nodes should then choose the same fallbacks, so this
    node's site gets no preference.

    Cost: O(partitions with a primary down, times the fallbacks that each tries).
    """
    n = table.shape[1]
    rows = np.flatnonzero((table == NO_NODE).any(axis=1))
    contacted, primaries, fallbacks = table[rows], order[rows, :n], order[rows, n:]
    is_free = live[fallbacks]
    has_primary = (contacted != NO_NODE).any(axis=1)
    # Each pass fills the gaps that remain with the unused live fallbacks that satisfy one rule.
    for rule in ("site of primary", "own site", "any site") if site_of.any() else ("any site",):
        for column in range(fallbacks.shape[1]):
            is_missing = contacted == NO_NODE
            if not is_missing.any():
                break
            fallback = fallbacks[:, column]
            for position in range(n):
                eligible = is_missing[:, position] & is_free[:, column]
                if rule == "site of primary":
                    eligible &= site_of[primaries[:, position]] == site_of[fallback]
                elif rule == "own site":
                    eligible &= has_primary & (site_of[fallback] == (site_of[me] if me >= 0 else -1))
                contacted[eligible, position] = fallback[eligible]
                is_free[eligible, column] = False
    table[rows] = contacted


# Reads and blind writes.


def coordinators(
    targets: Targets,
    avoided: Collection[NodeId] = (),
    ranking: Sequence[NodeId] = (),
    sites: Integers | None = None,
) -> Numbers:
    """Return the coordinator of each partition's reads and blind writes, or ``NO_NODE``.

    That is this node if it is a primary, or else the nearest live primary. If all primaries are down, it is
    this node if it is a fallback, or else the first fallback.

    Args:
        avoided: Nodes that coordinate only if no other live primary can.
        ranking: Nodes in a policy's order of preference. It decides only among equally near primaries,
            because the coordinator's site determines a ``local`` quorum.
        sites: The site that serves each partition. Its primaries come first, even avoided ones.
    """
    chosen = _coordinators.get(targets)
    if chosen is None:
        chosen = _coordinators[targets] = _default_coordinators(targets)
    # Each step overrides the previous choice only where it finds a live primary. So a serving site whose
    # primaries are all avoided keeps the one that this step chooses.
    if sites is not None and targets.n:
        chosen = _nearest(targets, (), (), chosen, sites)
    if (avoided or ranking) and targets.n:
        chosen = _nearest(targets, avoided, ranking, chosen, sites)
    return chosen


def _default_coordinators(targets: Targets) -> Numbers:
    contacted = reachable(targets)
    chosen = np.full(len(contacted), NO_NODE, dtype=np.uint16)
    if targets.n:
        # From the last resort to the best choice: the first reachable node, then this node, and then the
        # nearest live primary.
        chosen = _best(contacted, contacted != NO_NODE, chosen)
        if targets.me >= 0:
            chosen[(contacted == targets.me).any(axis=1)] = targets.me
        chosen = _nearest(targets, (), (), chosen, None)
    chosen.flags.writeable = False
    return chosen


def _nearest(
    targets: Targets,
    avoided: Collection[NodeId],
    ranking: Sequence[NodeId],
    otherwise: Numbers,
    sites: Integers | None,
) -> Numbers:
    """Choose the nearest live primary: this process, then another process of this node, then by site.

    Ties are broken by the ranking, and then by the cyclic order of node numbers after this node. So by
    default each node forwards to only a few others. Partitions without an eligible primary keep
    ``otherwise``.
    """
    nodes, me = targets.nodes, targets.me
    own = node_of(nodes[me]) if me >= 0 else None
    ranks = {node: rank for rank, node in enumerate(ranking)}

    def cost(number: int) -> tuple[int, ...]:
        distance = 0 if node_of(nodes[number]) == own else 1 + targets.sites[number]
        return number != me, distance, ranks.get(nodes[number], len(ranking)), (number - me - 1) % len(nodes)

    eligible = [number for number, node in enumerate(nodes) if targets.up[number] and node not in avoided]
    # The cheapest node gets the highest score, and a node that is not eligible gets 0.
    scores = np.zeros(len(nodes), dtype=np.int64)
    scores[sorted(eligible, key=cost)] = np.arange(len(eligible), 0, -1)
    is_in_site = True if sites is None else sites_of(targets, targets.primaries) == sites[:, None]
    return _best(targets.primaries, scores[targets.primaries] * is_in_site, otherwise)


def _best(candidates: Order, scores: Integers | Mask, otherwise: Numbers) -> Numbers:
    """Return each row's first candidate with the highest score, or ``otherwise`` if all scores are 0."""
    best = np.arange(len(candidates)), scores.argmax(axis=1)
    return np.where(scores[best], candidates[best], otherwise)


def command_replica(
    targets: Targets,
    partition: int,
    refusers: Collection[NodeId],
    avoided: Collection[NodeId],
    site: int | None = None,
) -> int:
    """Return the node for a slow-path command that any replica may run, or ``NO_NODE``.

    Among the live primaries that the arguments leave, this node comes first, and then the nearest site.

    Args:
        refusers, avoided: Nodes that are chosen only if no other candidate is left.
        site: The site that serves the partition, if any. Its live primaries, if any, are the only candidates.
    """
    nodes, live = targets.nodes, live_primaries_of(targets, partition)
    if not live:
        return int(coordinators(targets)[partition])
    live = [number for number in live if targets.sites[number] == site] or live
    for excluded in (refusers, avoided):
        live = [number for number in live if nodes[number] not in excluded] or live
    return min(live, key=lambda candidate: (candidate != targets.me, targets.sites[candidate]))


def client_replicas(
    targets: Targets, first: Numbers, avoided: Collection[NodeId], sites: Integers | None
) -> list[list[int]]:
    """Return for each partition the primaries that a client should contact, in order.

    Args:
        first: The coordinator of each partition's updates.
        sites: The only site that may be contacted for each partition.
    """
    is_usable = (np.array(targets.up, dtype=np.bool_) & ~mask_of(targets.nodes, avoided))[targets.primaries]
    if sites is not None:
        is_usable &= sites_of(targets, targets.primaries) == sites[:, None]
    rows = zip(targets.primaries.tolist(), is_usable.tolist(), first.tolist(), strict=True)
    # The sort moves the coordinator to the front, and keeps the order of the others.
    return [sorted(compress(row, fits), key=coordinator.__ne__) for row, fits, coordinator in rows]


# Updates (read-modify-writes). All nodes must agree on their coordinator, so distance and policies play no
# part.


def serving_primaries(candidates: Order, ranks: Integers, is_running: Mask, handicaps: Integers) -> Mask:
    """Return a mask of each row's candidates that are in its serving site.

    That is the best-ranked site among the running candidates with the lowest handicap.

    Args:
        ranks: The rank of each node's site.
        is_running: The nodes that are up, or may be running although this node has no link to them.
        handicaps: For each node a number below ``_DOWN_HANDICAP``, which is 0 if it is healthy.
    """
    # The handicap outweighs the rank.
    costs = np.where(is_running, ranks + LAST_RANK * handicaps, _DOWN_HANDICAP * LAST_RANK)[candidates]
    first = np.take_along_axis(candidates, costs.argmin(axis=1)[:, None], axis=1)
    is_serving: Mask = ranks[candidates] == ranks[first]
    return is_serving


def update_coordinators(
    candidates: Order,
    is_eligible: Mask,
    is_running: Mask,
    is_demoted: Mask,
    links: Mask | None,
    otherwise: Numbers,
) -> Numbers:
    """Return the first eligible, running candidate of each row that is not demoted.

    If all are demoted, one that is linked to a majority of the eligible ones is preferred, because only such
    a node can form a quorum of primaries.

    Args:
        is_running: As for ``serving_primaries``.
        links: The adjacency matrix of the nodes; None if no link is broken.
    """
    node_scores = np.where(is_demoted, _DEMOTED_SCORE, _UNDEMOTED_SCORE)
    scores = np.where(is_running[candidates] & is_eligible, node_scores[candidates], 0)
    if links is not None:
        counts = (links[candidates[:, :, None], candidates[:, None, :]] & is_eligible[:, None, :]).sum(axis=2)
        has_majority = 2 * counts > is_eligible.sum(axis=1)[:, None]
        scores[(scores == _DEMOTED_SCORE) & has_majority] = _DEMOTED_WITH_MAJORITY_SCORE
    return _best(candidates, scores, otherwise)


def update_relay(
    targets: Targets, links: Mask, coordinator: int, avoided: Collection[NodeId] = (), *, within_site: bool
) -> int:
    """Return a peer that has a link to a coordinator which this node cannot reach, or ``NO_NODE``.

    Args:
        links: The adjacency matrix of the nodes.
        within_site: Only nodes of this site qualify.
    """
    is_relay = links[coordinator] & targets.up
    if within_site:
        is_relay &= np.array(targets.sites) == 0
    peers = np.flatnonzero(is_relay)
    return int(min(peers.tolist(), key=lambda number: targets.nodes[number] in avoided, default=NO_NODE))


# Traffic between sites.


def by_relay(
    shares: Sequence[Share], node_sites: Sequence[int]
) -> tuple[list[Share], dict[int, list[Relayed]]]:
    """Plan cross-site write relaying, so that each version set is sent to a remote site only once.

    A write for a remote replica is relayed if an earlier direct share for the same site already contains it
    (``coordinator/relays.py``).

    Args:
        node_sites: The site of each node, by its number. Nodes with site 0 get their shares directly.
    Returns:
        The direct shares, and the relayed shares by the index of their relay among the direct ones.
    """
    direct: list[Share] = []
    relayed: dict[int, list[Relayed]] = {}
    # By site, the indices in ``direct`` of the write shares so far.
    direct_by_site: dict[int, list[int]] = {}
    for share_kind, number, replaced, sets, index in shares:
        if share_kind == quorum.WRITE and node_sites[number]:
            remaining = np.frombuffer(index, np.int32)
            for relay in direct_by_site.get(node_sites[number], ()):
                _, relay_number, _, _, relay_index = direct[relay]
                common, positions, _ = np.intersect1d(
                    np.frombuffer(relay_index, np.int32),
                    remaining,
                    assume_unique=True,
                    return_indices=True,
                )
                # A node can have several shares, one for each combination of quorums that it counts in. It
                # does not relay to itself.
                if len(common) and relay_number != number:
                    share = (share_kind, number, replaced, sets, common.tobytes())
                    relayed.setdefault(relay, []).append((share, positions.astype(np.int32).tobytes()))
                    remaining = np.setdiff1d(remaining, common, assume_unique=True)
            if not len(remaining):
                continue
            index = remaining.tobytes()
            direct_by_site.setdefault(node_sites[number], []).append(len(direct))
        direct.append((share_kind, number, replaced, sets, index))
    return direct, relayed


def is_first_of_site(targets: Targets, number: int) -> Mask:
    """Return a mask of the partitions in which a node is the first live primary of its site."""
    is_in_site = (np.array(targets.sites) == targets.sites[number]) & targets.up
    no_node = np.full(len(targets.primaries), NO_NODE, dtype=np.uint16)
    is_first: Mask = _best(targets.primaries, is_in_site[targets.primaries], no_node) == number
    return is_first


# Whole partitions.


def listers(targets: Targets, avoided: Collection[NodeId] = ()) -> Numbers:
    """Return the primary that lists each partition's keys, or ``NO_NODE``. A fallback lacks most keys."""
    return np.where(targets.live_primaries, coordinators(targets, avoided), np.uint16(NO_NODE))


def copy_sources(
    me: NodeId,
    replicas: Mapping[int, Sequence[NodeId]],
    is_usable: Callable[[NodeId], bool],
    sites: Mapping[NodeId, int],
) -> dict[NodeId, list[int]]:
    """Spread partitions evenly over their nearest usable replicas, and return each source's partitions.

    Another process of this node comes first, because that needs no network.
    """
    own = node_of(me)
    loads: dict[NodeId, list[int]] = {}
    for partition, nodes in replicas.items():
        if usable := [node for node in nodes if is_usable(node)]:
            source = min(
                usable,
                key=lambda candidate: (
                    node_of(candidate) != own,
                    sites[candidate],
                    len(loads.get(candidate, ())),
                ),
            )
            loads.setdefault(source, []).append(partition)
    return loads


def first_at_new_site(
    me: NodeId,
    old: Mapping[int, Sequence[NodeId]],
    new: Mapping[int, Sequence[NodeId]],
    zones: Mapping[NodeId, str],
) -> dict[int, NodeId]:
    """For the partitions that are new to this site, return the replica that copies them across sites.

    Partitions for which that is this node are omitted. The first replica by name is chosen, so no two nodes
    wait for each other.

    Args:
        old, new: The replicas of each partition before and after a rebalancing. ``old`` has only partitions
            that ``me`` gains, so ``new`` has a replica of each in this site.
    """
    lacking = [
        partition for partition, nodes in old.items() if all(zones[node] != zones[me] for node in nodes)
    ]
    firsts = {
        partition: min(node for node in new[partition] if zones[node] == zones[me]) for partition in lacking
    }
    return {partition: node for partition, node in firsts.items() if node != me}
