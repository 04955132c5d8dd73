"""Replica selection: which nodes serve a partition, and in which order (Dynamo 4.5, 4.6).

The inputs are a bucket's ``Targets``, which include each node's site and link state, the nodes to avoid, and
a policy's ranking. Nodes are numbered as in the view. A table has one row per partition.

| question | function |
|---|---|
| Which node is asked in the place of each primary? | ``reachable`` |
| Which node coordinates reads and blind writes? | ``coordinators``; for handlers ``command_replica`` |
| Which node coordinates updates? | ``update_coordinators``, ``update_relay`` |
| Which nodes count for a read of a collection? | ``read_quorum``, ``comparison_quorum`` |
| Which replica passes writes on within a remote site? | ``by_relay`` |
| Which replica represents its site in anti-entropy? | ``is_first_of_site`` |
| Which node lists a partition, or sends a copy of it? | ``listers``, ``copy_sources`` |

The ``quorum`` kernel applies the first three to each operation of a batch.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from weakref import WeakKeyDictionary

import numpy as np
import numpy.typing as npt

from sadik.ids import NodeId, node_of
from sadik.kernels import quorum
from sadik.members.copies import Order
from sadik.members.view import NOBODY, Targets

Numbers = npt.NDArray[np.uint16]
Mask = npt.NDArray[np.bool_]

Share = tuple[int, int, int, int, bytes]
"""The operations of a batch for one node (``quorum.Tally.ask``)."""
Relayed = tuple[Share, bytes]
"""A share that a relay passes on, and the places of its sets in the relay's packet."""

_reachable: WeakKeyDictionary[Targets, Order] = WeakKeyDictionary()
_coordinators: WeakKeyDictionary[Targets, Numbers] = WeakKeyDictionary()


def mask_of(nodes: Sequence[NodeId], subset: Collection[NodeId]) -> Mask:
    return np.array([node in subset for node in nodes], dtype=np.bool_)


# Primaries and fallbacks.


def live_primaries(targets: Targets, partition: int) -> list[int]:
    """Return the primaries that are up, in the order of the preference list."""
    return [number for number in targets.primaries[partition].tolist() if targets.up[number]]


def reachable(targets: Targets) -> Order:
    """Return a cached table like ``primaries``, with a fallback or NOBODY for each primary that is down."""
    table = _reachable.get(targets)
    if table is None:
        live = np.array(targets.up, dtype=np.bool_)
        table = np.where(live[targets.primaries], targets.primaries, np.uint16(NOBODY))
        _assign_fallbacks(table, targets.order, live, np.array(targets.sites, dtype=np.int64), targets.me)
        table.flags.writeable = False
        _reachable[targets] = table
    return table


def _assign_fallbacks(
    table: Order, order: Order, live: Mask, site_of: npt.NDArray[np.int64], me: int
) -> None:
    """Replace the primaries that are down by live fallbacks, in the order of the preference list.

    Fallbacks in the primary's site come first, then those in this node's site, then all others.

    Without a live primary a fallback coordinates. All nodes must choose the same one, so this node's site
    gets no preference then.

    Cost: O(partitions with a primary down, times the fallbacks that each tries).
    """
    n = table.shape[1]
    rows = np.flatnonzero((table == NOBODY).any(axis=1))
    asked, owners, fallbacks = table[rows], order[rows, :n], order[rows, n:]
    is_free = live[fallbacks]
    has_primary = (asked != NOBODY).any(axis=1)
    for rule in ("there", "here", "anywhere") if site_of.any() else ("anywhere",):
        for column in range(fallbacks.shape[1]):
            is_missing = asked == NOBODY
            if not is_missing.any():
                break
            fallback = fallbacks[:, column]
            for place in range(n):
                eligible = is_missing[:, place] & is_free[:, column]
                if rule == "there":
                    eligible &= site_of[owners[:, place]] == site_of[fallback]
                elif rule == "here":
                    eligible &= has_primary & (site_of[fallback] == (site_of[me] if me >= 0 else -1))
                asked[eligible, place] = fallback[eligible]
                is_free[eligible, column] = False
    table[rows] = asked


# Reads and blind writes.


def coordinators(
    targets: Targets, avoided: Collection[NodeId] = (), ranking: Sequence[NodeId] = ()
) -> Numbers:
    """Return the coordinator of each partition's reads and blind writes, or NOBODY.

    That is this node if it is a primary, or else the nearest live primary. If all primaries are down, it is
    this node if it is a fallback, or else the first fallback.

    Args:
        avoided: Nodes that coordinate only if no other live primary can.
        ranking: Nodes in a policy's order. It decides only among equally near primaries, because the
            coordinator's site determines a ``local`` quorum.
    """
    chosen = _coordinators.get(targets)
    if chosen is None:
        chosen = _coordinators[targets] = _default_coordinators(targets)
    if not (avoided or ranking) or not targets.n:
        return chosen
    return _nearest(targets, avoided, ranking, chosen)


def _default_coordinators(targets: Targets) -> Numbers:
    asked = reachable(targets)
    chosen = np.full(len(asked), NOBODY, dtype=np.uint16)
    if targets.n:
        chosen = _best(asked, asked != NOBODY, chosen)
        if targets.me >= 0:
            chosen[(asked == targets.me).any(axis=1)] = targets.me
        chosen = _nearest(targets, (), (), chosen)
    chosen.flags.writeable = False
    return chosen


def _nearest(
    targets: Targets, avoided: Collection[NodeId], ranking: Sequence[NodeId], otherwise: Numbers
) -> Numbers:
    """Choose among the live primaries: this process, another one of this node, and then by site.

    The ranking breaks ties, and then the cyclic order after this node. So by default each node forwards to
    few others.
    """
    nodes, me = targets.nodes, targets.me
    own = node_of(nodes[me]) if me >= 0 else None
    ranks = {node: rank for rank, node in enumerate(ranking)}

    def cost(number: int) -> tuple[int, ...]:
        distance = 0 if node_of(nodes[number]) == own else 1 + targets.sites[number]
        return number != me, distance, ranks.get(nodes[number], len(ranking)), (number - me - 1) % len(nodes)

    eligible = [number for number, node in enumerate(nodes) if targets.up[number] and node not in avoided]
    scores = np.zeros(len(nodes), dtype=np.int64)
    scores[sorted(eligible, key=cost)] = np.arange(len(eligible), 0, -1)
    return _best(targets.primaries, scores[targets.primaries], otherwise)


def _best(candidates: Order, scores: npt.NDArray[np.int64] | Mask, otherwise: Numbers) -> Numbers:
    """Return each row's first candidate with the highest score, or ``otherwise`` if all scores are 0."""
    best = np.arange(len(candidates)), scores.argmax(axis=1)
    return np.where(scores[best], candidates[best], otherwise)


def command_replica(
    targets: Targets,
    partition: int,
    refusers: Collection[NodeId],
    avoided: Collection[NodeId],
    is_preferred: Callable[[NodeId], bool],
) -> int:
    """Return the node for a command outside the fast path that any replica may run, or NOBODY.

    A preferred primary comes first, then this node, and then the first live primary in any site.
    """
    nodes, live = targets.nodes, live_primaries(targets, partition)
    if not live:
        return int(coordinators(targets)[partition])
    for excluded in (refusers, avoided):
        live = [number for number in live if nodes[number] not in excluded] or live
    return min(live, key=lambda number: (not is_preferred(nodes[number]), number != targets.me))


def read_quorum(targets: Targets, partition: int, r: int) -> tuple[int, list[int]]:
    """Return the number of replies that a read of a collection needs, and the nodes that may give them.

    For ``each`` the number is high enough to include a majority of every site.
    """
    live = [number for number in reachable(targets)[partition].tolist() if number != NOBODY]
    if r >= 0:
        return r, live
    copies = Counter(targets.sites[number] for number in targets.primaries[partition].tolist())
    if r == quorum.EACH:
        return targets.n - min((count - 1) // 2 for count in copies.values()), live
    home = targets.sites[int(coordinators(targets)[partition])]
    return copies[home] // 2 + 1, [number for number in live if targets.sites[number] == home]


def comparison_quorum(targets: Targets, partition: int, r: int, pr: int) -> tuple[int, tuple[NodeId, ...]]:
    """Return how many other primaries must confirm this node's copy of a collection, and which ones may."""
    need, eligible = read_quorum(targets, partition, r)
    live = live_primaries(targets, partition)
    others = [targets.nodes[number] for number in live if number != targets.me and number in eligible]
    return max(need, pr) - 1, tuple(others) if targets.me in live else ()


# Updates. All nodes must agree on their coordinator, so distance and policies play no part.


def update_coordinators(
    candidates: Order, is_running: Mask, is_demoted: Mask, links: Mask | None, otherwise: Numbers
) -> Numbers:
    """Return the first running candidate of each row that is not demoted.

    If all are demoted, one that is linked to a majority of its row is preferred.

    Args:
        links: The adjacency matrix of the nodes; None if no link is broken.
    """
    if not candidates.size:
        return otherwise
    scores = (is_running * np.where(is_demoted, 1, 3))[candidates]
    if links is not None:
        counts = links[candidates[:, :, None], candidates[:, None, :]].sum(axis=2)
        scores[(scores == 1) & (2 * counts > candidates.shape[1])] = 2
    return _best(candidates, scores, otherwise)


def update_relay(targets: Targets, links: Mask, coordinator: int) -> int:
    """Return the first peer with a link to a coordinator that this node cannot reach, or NOBODY."""
    peers = np.flatnonzero(links[coordinator] & targets.up)
    return int(peers[0]) if len(peers) else NOBODY


# Traffic between sites.


def by_relay(shares: Sequence[Share], sites: Sequence[int]) -> tuple[list[Share], dict[int, list[Relayed]]]:
    """Split shares into direct ones and relayed ones. The latter are keyed by their relay's index.

    Args:
        sites: The site of each node, by its number. This node's site is 0.
    """
    direct: list[Share] = []
    passed: dict[int, list[Relayed]] = {}
    # By site: the places of the shares so far.
    there: dict[int, list[int]] = {}
    for what, number, owner, sets, index in shares:
        if what == quorum.WRITE and sites[number]:
            left = np.frombuffer(index, np.int32)
            for place in there.get(sites[number], ()):
                common, places, _ = np.intersect1d(
                    np.frombuffer(direct[place][4], np.int32), left, assume_unique=True, return_indices=True
                )
                if len(common) and direct[place][1] != number:
                    share = (what, number, owner, sets, common.tobytes())
                    passed.setdefault(place, []).append((share, places.astype(np.int32).tobytes()))
                    left = np.setdiff1d(left, common, assume_unique=True)
            if not len(left):
                continue
            index = left.tobytes()
            there.setdefault(sites[number], []).append(len(direct))
        direct.append((what, number, owner, sets, index))
    return direct, passed


def is_first_of_site(targets: Targets, number: int) -> Mask:
    """Return a mask of the partitions in which a node is the first live primary of its site."""
    is_there = (np.array(targets.sites) == targets.sites[number]) & targets.up
    nobody = np.full(len(targets.primaries), NOBODY, dtype=np.uint16)
    is_first: Mask = _best(targets.primaries, is_there[targets.primaries], nobody) == number
    return is_first


# Whole partitions.


def listers(targets: Targets) -> Numbers:
    """Return the primary that lists the keys of each partition, or NOBODY. A fallback lacks most keys."""
    return np.where(targets.live_primaries, coordinators(targets), np.uint16(NOBODY))


def copy_sources(
    me: NodeId, replicas: Mapping[int, Sequence[NodeId]], is_usable: Callable[[NodeId], bool]
) -> dict[NodeId, list[int]]:
    """Spread partitions evenly over their usable replicas in any site, and return each source's partitions.

    Another process of this node comes first, because that needs no network.
    """
    own = node_of(me)
    loads: dict[NodeId, list[int]] = {}
    for partition, nodes in replicas.items():
        if usable := [node for node in nodes if is_usable(node)]:
            source = min(usable, key=lambda node: (node_of(node) != own, len(loads.get(node, ()))))
            loads.setdefault(source, []).append(partition)
    return loads
