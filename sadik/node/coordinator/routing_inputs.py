"""Chooses the coordinator of each partition's updates, as a pure function of the cluster state.

Any replica can coordinate a read or a blind write. An *update* (read-modify-write) needs a single order,
because clients act on its result: a client that gets 1 from INCR sets the expiry, and one that gets 0 from
SETNX does not hold the lock. So all nodes send a key's updates to its first primary that is not demoted,
which serializes them. With ``updates=one``, one node gets the updates of all keys, as long as each node holds
all keys. ``RoutingInputs._choose`` has the whole order of preference, with sites and broken links.

In a cluster with several sites, two bucket properties tie all commands on a key to one site:

| bucket | site that serves a key | one order among |
|---|---|---|
| ``w=local`` | the client's, or else the nearest with a running primary | the clients of one site |
| ``home=SITE`` | that site, or else the next by name | all clients |

``node/takeover`` collects the cluster state in ``RoutingInputs``, and gets the nodes to agree on it.
``RoutingInputs.rule`` resolves one bucket's ``RoutingMode`` to a ``RoutingRule``, from which ``coordinators``
computes one node per partition. ``routing.py`` builds the routing tables from that. Arrays have one row per
partition, and hold node numbers (``members/view.py``).

Invariant: nodes with the same knowledge of the cluster choose the same primary for a key. So the choice must
not depend on a node's own measurements or links, or on a replica selection policy. The exception is
``w=local`` without a home, where only the nodes of one site choose alike. ``RoutingInputs`` says how each
input gets to be the same. If no primary is running, the choice of a fallback does depend on a node's links.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

import numpy as np

from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.members.view import NO_NODE, Targets, View
from sadik.node.buckets.properties import are_updates_anywhere
from sadik.node.buckets.registry import Bucket
from sadik.node.quorums import selection
from sadik.node.quorums.selection import Mask, Numbers, mask_of

# The handicaps of ``selection.serving_primaries``. The lowest one wins.
_HEALTHY: Final = 0
_BYPASSED: Final = 1
_UNFIT: Final = 2


class RoutingMode(NamedTuple):
    """The bucket properties that affect the choice of coordinators. ``is_local`` stands for ``w=local``."""

    updates: Literal["one", "anywhere", "spread"] = "spread"
    is_local: bool = False
    home: str = ""


def mode_of(bucket: Bucket) -> RoutingMode | None:
    """Return a bucket's routing mode, or None if it is routed in the default way."""
    properties = bucket.properties
    is_local, home, updates = properties.w == "local", properties.home or "", properties.updates
    if bucket.is_strong or not (is_local or home or updates in ("one", "anywhere")):
        return None
    if are_updates_anywhere(properties):
        return RoutingMode("anywhere", is_local, home)
    return RoutingMode("one" if updates == "one" else "spread", is_local, home)


class FailbackState(NamedTuple):
    """The failback state of a ``w=local`` bucket while a site catches up (``node/takeover``).

    While a site is down, the next one serves its keys as their *fallback site*. The *failback* returns them.

    Attributes:
        stale: The primaries that may lack writes which a fallback site has acknowledged in their place.
        bypassed: Those of ``stale`` whose keys the fallback site still serves.
        voters: The nodes that respond and accept writes. They affect the quorums, but not the coordinator.
        is_contested: A bypassed node may still be coordinating, so updates wait.
    """

    stale: frozenset[NodeId] = frozenset()
    bypassed: frozenset[NodeId] = frozenset()
    voters: frozenset[NodeId] = frozenset()
    is_contested: bool = False


class RoutingRule(NamedTuple):
    """A bucket's routing mode, resolved against one view of the cluster.

    Attributes:
        sole_coordinator: With ``updates=one``, the number of the node that coordinates all keys, or None.
        is_anywhere: Any replica may coordinate an update.
        ranks: The rank of each node's site (lowest first); empty unless ``has_serving_site``.
        is_local: The bucket has ``w=local``, so a site keeps serving even if all its primaries are demoted.
        has_home: The bucket has a home site, so all sites compute the same ``ranks``.
    """

    targets: Targets
    sole_coordinator: int | None = None
    is_anywhere: bool = False
    ranks: tuple[int, ...] = ()
    is_local: bool = False
    has_home: bool = False
    failback: FailbackState = FailbackState()

    @property
    def has_serving_site(self) -> bool:
        """One site runs all commands on each key, because of ``w=local`` or a home."""
        return bool(self.ranks)


class Topology(NamedTuple):
    """The broken links between running nodes, as far as this node knows them.

    Attributes:
        indirect: The nodes that this node has no link to, but can reach through other nodes.
        demoted: The indirect nodes that are demoted.
        broken: The two ends of each broken link.
    """

    indirect: frozenset[NodeId] = frozenset()
    demoted: frozenset[NodeId] = frozenset()
    broken: frozenset[frozenset[NodeId]] = frozenset()

    def links(self, view: View) -> Mask:
        """Return the adjacency matrix of the running nodes. A link counts as up unless reported broken."""
        is_live = np.array(view.up, dtype=np.bool_) | mask_of(view.nodes, self.indirect)
        links = is_live[:, None] & is_live
        numbers = {node: number for number, node in enumerate(view.nodes)}
        for first, second in self.broken:
            if first in numbers and second in numbers:
                links[numbers[first], numbers[second]] = links[numbers[second], numbers[first]] = False
        return links


class RoutingInputs(NamedTuple):
    """The cluster state from which each key's coordinator is computed.

    | input | is equal on all nodes, because |
    |---|---|
    | the layout in ``view``, ``modes``, demotions | the nodes confirm them (``takeover/agreement.py``) |
    | ``site_order`` | one node of each site publishes it for that site |
    | ``topology.broken``, ``unfit``, ``failbacks`` | they are computed from the reports of all nodes |
    | ``view.up``, ``missing``, ``topology.indirect`` | only their union is used (``_running``) |

    The last row is each node's own view of its links. It also splits the demoted nodes into ``demoted`` and
    ``topology.demoted``, of which again only the union is used. A new input must fit one of these rows.
    ``Topology.links`` omits the ``missing`` nodes. But rule 3 of ``_choose`` counts links only if all
    candidates are demoted, and a missing node is not.

    Attributes:
        demoted: The demoted nodes that are up. They coordinate only keys with no other primary left.
        missing: The nodes that are down, but not demoted yet. Updates of their keys wait.
        modes: The routing mode of each bucket that has one (``mode_of``).
        site_order: The sites in order of distance from this one.
        unfit: The nodes that refuse writes or are catching up. A site with only such nodes serves last.
        failbacks: The failback state of each bucket that has stale replicas.
    """

    view: View
    demoted: frozenset[NodeId] = frozenset()
    missing: frozenset[NodeId] = frozenset()
    modes: Mapping[bytes, RoutingMode] = {}
    topology: Topology = Topology()
    site_order: tuple[str, ...] = ()
    unfit: frozenset[NodeId] = frozenset()
    failbacks: Mapping[bytes, FailbackState] = {}

    def rule(self, bucket: Bucket) -> RoutingRule:
        """Resolve a bucket's mode. With ``updates=one``, its name picks the node, which spreads the load."""
        view, mode = self.view, self.modes.get(bucket.name)
        targets, count = view.targets(bucket.properties.n, bucket.name), len(view.nodes)
        if mode is None:
            return RoutingRule(targets)
        rule = RoutingRule(targets, is_anywhere=mode.updates == "anywhere")
        if len(view.site_names) > 1 and (mode.is_local or mode.home):
            rule = rule._replace(
                ranks=self.site_ranks(mode.home),
                is_local=mode.is_local,
                has_home=bool(mode.home),
                failback=self.failbacks.get(bucket.name, rule.failback),
            )
        # One node can coordinate all keys only if every node is a primary of every key (``everywhere``).
        if mode.updates != "one" or not targets.everywhere:
            return rule
        # Treat all nodes as one preference list, which starts at a position that the bucket's name picks.
        first = int.from_bytes(digest.digest(bucket.name)[:8], "big")
        order = np.array([[(first + step) % count for step in range(count)]], dtype=np.uint16)
        sole_coordinator = int(self._choose(order, rule, np.array([NO_NODE], dtype=np.uint16))[0])
        return rule._replace(sole_coordinator=None if sole_coordinator == NO_NODE else sole_coordinator)

    def site_ranks(self, home: str = "") -> tuple[int, ...]:
        """Rank each node's site: by distance, or with a ``home`` that site first and the rest by name."""
        names = self.view.site_names
        # ``names[0]`` is this node's site. Only the first occurrence of a name counts, so the sorted names
        # rank just the sites that are not listed before them.
        order = [home, *sorted(names)] if home else [names[0], *self.site_order, *sorted(names)]
        return tuple([order.index(names[site]) for site in self.view.sites])

    def coordinators(self, rule: RoutingRule) -> Numbers:
        """Return the coordinator of each partition's updates, which is a fallback if no primary is left."""
        otherwise = selection.coordinators(rule.targets)
        if rule.sole_coordinator is not None:
            return np.full_like(otherwise, rule.sole_coordinator)
        return self._choose(rule.targets.primaries, rule, otherwise)

    def primaries_to_mark_stale(self, rule: RoutingRule) -> frozenset[NodeId]:
        """Return the down or unfit primaries whose keys a later site serves.

        They may miss the writes that the later site acknowledges (``takeover/site_failover.py``).
        """
        if not rule.is_local:
            return frozenset()
        nodes, primaries, is_running = self.view.nodes, rule.targets.primaries, self._running()
        # A coordinator may be NO_NODE, unlike a primary. It gets the extra rank -1, which no site is below.
        ranks = np.array([*rule.ranks, -1])
        serving_ranks = ranks[np.minimum(self.coordinators(rule), len(nodes))]
        is_in_earlier_site = ranks[primaries] < serving_ranks[:, None]
        is_down_or_unfit = (~is_running | mask_of(nodes, self.unfit))[primaries]
        # A fallback that coordinates without any primary stores only hints, so no site serves such a key.
        is_served = is_running[primaries].any(axis=1, keepdims=True)
        numbers = np.unique(primaries[is_in_earlier_site & is_down_or_unfit & is_served])
        return frozenset(nodes[number] for number in numbers.tolist())

    def _running(self) -> Mask:
        """Return a mask of the nodes that may be running, even if this node has no link to them.

        They stay candidates. Otherwise a node that has lost one link would choose another coordinator than
        its peers do, and the key would have two.
        """
        unlinked = self.missing | self.topology.indirect
        return np.array(self.view.up, dtype=np.bool_) | mask_of(self.view.nodes, unlinked)

    def without_unlinked(self) -> RoutingInputs:
        """Return these inputs restricted to the nodes that this node has a direct link to."""
        return self._replace(missing=frozenset(), topology=Topology())

    def _choose(self, candidates: Numbers, rule: RoutingRule, otherwise: Numbers) -> Numbers:
        """Choose a coordinator from each row of ``candidates``, or ``otherwise`` if none is running.

        Each rule decides among the running candidates that the rules before it have left:

        1. With ``w=local``, only those of the serving site. That is the best-ranked site with a healthy
           candidate, or else with a ``bypassed`` one, or else with an ``unfit`` one.
        2. Those that are not demoted.
        3. If all are demoted and some link is broken, those that are linked to a majority of the candidates
           (of that site), because only they can form a quorum of primaries.
        4. With a home but without ``w=local``, those of the best-ranked site.
        5. The first in the row.
        """
        if not candidates.size:
            return otherwise
        nodes, topology, ranks = self.view.nodes, self.topology, np.array(rule.ranks, dtype=np.int64)
        is_running = self._running()
        is_demoted = mask_of(nodes, self.demoted | topology.demoted)
        is_eligible = np.ones(candidates.shape, dtype=np.bool_)
        if rule.is_local:
            handicaps = np.full(len(nodes), _HEALTHY)
            handicaps[mask_of(nodes, rule.failback.bypassed)] = _BYPASSED
            handicaps[mask_of(nodes, self.unfit)] = _UNFIT
            is_eligible = selection.serving_primaries(candidates, ranks, is_running, handicaps)
        elif rule.has_serving_site:
            candidates = np.take_along_axis(candidates, ranks[candidates].argsort(kind="stable"), axis=1)
        links = topology.links(self.view) if topology.broken else None
        return selection.update_coordinators(
            candidates, is_eligible, is_running, is_demoted, links, otherwise
        )
