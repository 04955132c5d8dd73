"""The routing tables: for each partition, which node coordinates a request and which replicas it contacts.

``node/takeover`` publishes a new, immutable ``Routes`` after every change of the layout, the live nodes or
the demoted nodes. It has three kinds of readers:

- ``batches.py`` passes ``Routes.table`` to the quorum kernel, which routes the operations of the fast path.
- The command router (``features/transactions/routes.py``) reads ``update_coordinators`` and ``serving``.
- ``Routing``, at the end of this file, looks up single keys.

``routing_inputs.py`` chooses the coordinator of *updates* (read-modify-writes), and ``quorums/selection.py``
makes all other choices. Arrays have one row per partition, and hold node numbers (``members/view.py``).

Terms:

- A *demoted* node is still a replica, but has lost the coordination of its keys (``health.py``).
- An *indirect* node is running, but this node has no link to it. Its commands are *relayed* through a peer.
- The *serving site* of a partition runs all its commands, for a bucket with ``w=local`` or a ``home``. It is
  a *fallback site* if it serves in place of a site that is down.
- During rebalancing a partition has two *sides*: its current replicas, and the next ones (``Targets.also``).
- A *rule* (``RoutingRule``) has all that a bucket contributes to routing. Its ``is_local`` stands for
  ``w=local``, and it has ``ranks`` only if one site serves each key. This node's site has the number 0.

Invariants:

- During a coordinator change, a node starts an update only if it is the key's coordinator under both the old
  and the new inputs (``Routes.earlier``). So the old and the new coordinator do not overlap.
- Tables are cached for the life of a ``Routes``. A cache key must contain every bucket property on which the
  table depends.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import numpy as np

from sadik.ids import NodeId, node_of
from sadik.kernels import quorum
from sadik.members.view import NO_NODE, Targets, View
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.routing_inputs import (
    FailbackState,
    RoutingInputs,
    RoutingRule,
)
from sadik.node.quorums import selection, site_quorums
from sadik.node.quorums.selection import Integers, Mask, Numbers, mask_of
from sadik.node.quorums.site_quorums import LocalQuorums
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of

_TABLES_MAX: Final = 128
"""Limits the cached tables, because a policy may give a new ranking every millisecond."""


class ServingSites(NamedTuple):
    """The sites that serve one bucket, by partition, in a cluster with several sites.

    Attributes:
        sites: The site that runs all commands on the partition; None if any site may.
        quorums: The ``local`` quorums of the replicas, and during rebalancing also of the next replicas.
        is_relayed: Broken links cut this node off from a quorum of primaries, so all commands are routed like
            updates.
        reads: The ``local`` quorums of reads. They include all sites if the usual quorum may lack writes.
        needs_anti_entropy: This node serves one of its own partitions as a fallback site, and reads it from
            all sites until it has run anti-entropy.
    """

    sites: Integers | None
    quorums: list[LocalQuorums]
    is_relayed: Mask
    reads: LocalQuorums
    needs_anti_entropy: bool = False


class UpdateCoordinators(NamedTuple):
    """The coordinators of one bucket's updates, by partition.

    Attributes:
        chosen: The coordinator, or the best linked node if there is no link to it; ``NO_NODE`` if none.
        waits: The updates must wait, because the coordinator is changing or unreachable.
        relays: For updates that would wait, a peer with a link to their coordinator; otherwise ``NO_NODE``.
    """

    chosen: Numbers
    waits: Mask
    relays: Numbers


@dataclass(frozen=True, slots=True)
class Routes:
    """An immutable snapshot of this node's routing state, which caches the tables derived from it.

    Attributes:
        inputs: The current cluster state.
        earlier: The inputs since the last ones that all nodes have confirmed. This node starts an update only
            if it coordinates the key under all of them, so that no key has two coordinators.
        avoided: The nodes that get reads and blind writes only if no other replica can take them.
        holds_updates: This node starts no updates, for example because it is about to be demoted.
        disagreeing: The nodes with a different layout or bucket modes. An update could loop among them.
        epochs: The takeover epoch of each node, which is odd if it is demoted (``takeover/messages.py``).
        tag: A number that is equal on two nodes if they have the same takeover view.
        refilling: The nodes that respond, but have lost their data and are copying it back.
        unreached: While some node is refilling, the number of nodes that do not respond.
        site: The routes of buckets with ``w=local``, on which only the nodes of one site agree. None in a
            cluster with one site.
        responsive: In ``site``, while some node is down or unfit: the nodes that answer reads.
        has_run_anti_entropy: This node has run anti-entropy with all live replicas since the set of available
            nodes last changed.
    """

    inputs: RoutingInputs
    earlier: tuple[RoutingInputs, ...] = ()
    avoided: frozenset[NodeId] = frozenset()
    holds_updates: bool = False
    disagreeing: frozenset[NodeId] = frozenset()
    epochs: Mapping[NodeId, int] = field(default_factory=dict)
    tag: int = 0
    refilling: frozenset[NodeId] = frozenset()
    unreached: int = 0
    site_routes: Routes | None = None
    responsive: frozenset[NodeId] = frozenset()
    has_run_anti_entropy: bool = False
    _serving: dict[object, ServingSites] = field(default_factory=dict, compare=False)
    _update_coordinators: dict[object, UpdateCoordinators] = field(default_factory=dict, compare=False)
    _tables: dict[object, quorum.Table] = field(default_factory=dict, compare=False)
    _for_clients: dict[RoutingRule, list[list[int]]] = field(default_factory=dict, init=False, compare=False)
    _direct: dict[tuple[object, ...], bytes] = field(
        default_factory=dict, init=False, compare=False, repr=False
    )

    @property
    def view(self) -> View:
        return self.inputs.view

    @property
    def indirect(self) -> frozenset[NodeId]:
        return self.inputs.topology.indirect

    @property
    def is_changing_coordinators(self) -> bool:
        """Whether some keys may be changing their coordinator."""
        return bool(
            self.earlier
            or (self.site_routes and (self.site_routes.earlier or self.site_routes.inputs.failbacks))
        )

    def for_bucket(self, bucket: Bucket) -> Routes:
        """Return the routes that apply to a bucket: ``site`` if it has ``w=local``, or else ``self``."""
        if self.site_routes is None or (mode := self.inputs.modes.get(bucket.name)) is None:
            return self
        return self.site_routes if mode.is_local else self

    def lagging(self, bucket: Bucket) -> frozenset[NodeId]:
        """Return the demoted or stale nodes, which serve whole partitions only as a last resort."""
        routes = self.for_bucket(bucket)
        return routes.avoided | routes.inputs.failbacks.get(bucket.name, FailbackState()).bypassed

    def relay_sites(self) -> list[int]:
        """Return each node's site for ``selection.by_relay``. Demoted nodes get 0, so they relay nothing."""
        avoided, view = self.avoided | (self.site_routes or self).avoided, self.view
        return [0 if node in avoided else site for node, site in zip(view.nodes, view.sites, strict=True)]

    def widened(self, sizes: QuorumSizes, n: int) -> QuorumSizes:
        """Raise R by one for each refilling node, which may lack data, up to the number that respond.

        A refilling node may have lost an acknowledged write, so its reply does not make R and W overlap. The
        cap keeps reads available. The processes of one node count once, because they hold only one replica of
        a key.
        """
        # A negative R is a site quorum. In a single site that is a majority. With several sites it is left as
        # it is, and ``site_quorums.local_quorums`` deals with the refilling nodes.
        if not self.refilling or (sizes.r < 0 and len(self.view.site_names) > 1):
            return sizes
        r = sizes.r if sizes.r >= 0 else n // 2 + 1
        return sizes._replace(r=max(r, min(r + len({*map(node_of, self.refilling)}), n - self.unreached)))

    def _rules(self, bucket: Bucket) -> tuple[RoutingRule, ...]:
        """Return a bucket's rule under the current inputs, followed by its rule under each earlier one."""
        return tuple([inputs.rule(bucket) for inputs in (self.inputs, *self.earlier)])

    def serving(self, bucket: Bucket) -> ServingSites | None:
        """The sites that serve a bucket; None in a cluster with one site."""
        if len(self.view.site_names) < 2:
            return None
        if (routes := self.for_bucket(bucket)) is not self:
            return routes.serving(bucket)
        key = self.inputs.rule(bucket), bucket.properties.r is None
        if key not in self._serving:
            self._serving[key] = self._serving_by(*key)
        return self._serving[key]

    def _serving_by(self, rule: RoutingRule, reads_majority: bool) -> ServingSites:
        """Compute ``serving``. ``reads_majority`` is True for a bucket with the default R."""
        inputs, targets, quorums, sites = self.inputs, rule.targets, [], []
        # The nodes of a site agree on these ranks, so that they all choose the same witness.
        ranks = (self.site_routes or self).inputs.ranks()
        # Only majorities of primaries are sure to intersect. If broken links cut this node off from one, a
        # peer that reaches it runs the commands. The loop has the same rule for ``w=local``.
        is_relayed = self._lacks_majority(targets) & (reads_majority and not rule.is_local)
        for side in filter(None, (targets, targets.also)):
            if rule.ranks:
                chosen = inputs.coordinators(rule._replace(targets=side))
            else:
                chosen = selection.coordinators(side, self.avoided)
            sites.append(selection.sites_of(side, chosen))
            local = site_quorums.local_quorums(side, sites[-1], ranks, self.refilling)
            if rule.failback.stale and side.n:
                # A site is catching up. It and its fallback site may each have writes that the other lacks.
                local = site_quorums.joint_quorums(
                    side, local, rule.ranks, rule.failback.stale, rule.failback.voters
                )
            quorums.append(local)
            if rule.is_local:
                # Relay instead of letting another node vote for a primary that is running but indirect. That
                # sloppy quorum would miss the writes that the primary takes for other nodes.
                is_indirect = mask_of(side.nodes, self.indirect)[side.primaries]
                is_relayed |= local.is_sloppy & (local.group & is_indirect).any(axis=1)
        if not rule.ranks:
            # The bucket has neither ``w=local`` nor a home, so any site may serve it.
            return ServingSites(None, quorums, is_relayed, quorums[0])
        # Relay the commands if this node has no link to any primary in the serving site.
        is_relayed |= selection.sites_of(targets, selection.coordinators(targets, sites=sites[0])) != sites[0]
        # ``responsive`` is empty while all nodes are healthy. Reads then use the same quorums as writes.
        if not (rule.is_local and self.responsive and targets.n):
            return ServingSites(sites[0], quorums, is_relayed, quorums[0])
        # During an outage, a quorum that may miss acknowledged writes is widened to all responsive primaries.
        # A fallback site, for example, may not have received the last writes of the site that is down. After
        # anti-entropy this node has them, but only in its own partitions. Every local read of those includes
        # its copy, so they can return to the usual quorum.
        is_own = (targets.primaries == targets.me).any(axis=1) & (sites[0] == 0)
        is_current = is_own & self.has_run_anti_entropy
        rows = site_quorums.is_fallback_quorum(targets, quorums[0], sites[0], rule.ranks) & ~is_current
        reads = site_quorums.all_voters(targets, quorums[0], self.responsive, rows)
        return ServingSites(sites[0], quorums, is_relayed, reads, bool((rows & is_own).any()))

    def local_quorums(self, bucket: Bucket) -> LocalQuorums | None:
        """The ``local`` quorums of a bucket's reads; None in a cluster with one site."""
        return None if (serving := self.serving(bucket)) is None else serving.reads

    def coordinators(
        self, bucket: Bucket, refusers: Collection[NodeId] = (), ranking: tuple[NodeId, ...] = ()
    ) -> Numbers:
        """Return the coordinators of reads and blind writes; ``NO_NODE`` where they must be relayed."""
        targets, serving = self.view.targets(bucket.properties.n, bucket.name), self.serving(bucket)
        avoided = self.for_bucket(bucket).avoided.union(refusers)
        if serving is None:
            return selection.coordinators(targets, avoided, ranking)
        chosen = selection.coordinators(targets, avoided, ranking, serving.sites)
        return np.where(serving.is_relayed, np.uint16(NO_NODE), chosen)

    def client_replicas(self, bucket: Bucket) -> list[list[int]]:
        """Return the nodes that this site's clients should contact, numbered as in the layout for reads."""
        view, routes = self.view, self.for_bucket(bucket)
        if (rule := routes.inputs.rule(bucket)) not in routes._for_clients:
            first, serving = self.update_coordinators(bucket).chosen, self.serving(bucket)
            rows = selection.client_replicas(
                rule.targets, first, self.lagging(bucket), serving.sites if serving else None
            )
            numbers = {node: number for number, node in enumerate(view.layout.reading.names)}
            routes._for_clients[rule] = [[numbers[view.nodes[at]] for at in row] for row in rows]
        return routes._for_clients[rule]

    def update_coordinators(self, bucket: Bucket) -> UpdateCoordinators:
        """Return a bucket's update coordinators. With ``updates=anywhere``, only pops use them."""
        if (routes := self.for_bucket(bucket)) is not self:
            return routes.update_coordinators(bucket)
        rules = self._rules(bucket)
        if rules not in self._update_coordinators:
            view, rule = self.view, rules[0]
            chosen = self.inputs.coordinators(rule)
            # This node's own partitions wait, unless it also coordinated them under all earlier inputs.
            is_stable = np.full(len(chosen), not (self.holds_updates or rule.failback.is_contested))
            for old_inputs, old_rule in zip(self.earlier, rules[1:], strict=True):
                # Being the coordinator before is not enough if the bucket has just left ``updates=anywhere``,
                # or has changed to or from ``w=local``. Other nodes may then still be running updates of the
                # same keys under the old mode.
                is_alike = old_rule.is_anywhere <= rule.is_anywhere and old_rule.is_local == rule.is_local
                is_stable &= (old_inputs.coordinators(old_rule) == old_inputs.view.me) & is_alike
            waits = (chosen == view.me) & ~is_stable
            relays, missing, indirect = np.full_like(chosen, NO_NODE), self.inputs.missing, self.indirect
            if missing or indirect:
                # A missing node is down but not demoted yet, so it is still the coordinator of its keys.
                # Updates also wait if this node has no link to their coordinator, or to a quorum.
                serving = self.serving(bucket) if rule.is_local else None
                waits |= (chosen == view.me) & (
                    serving.is_relayed if serving else self._lacks_majority(rule.targets)
                )
                # With ``w=local`` and no home, each site has its own coordinator for a key. A relay in
                # another site would pass the update to that one.
                within_site = rule.is_local and not rule.has_home
                for number in np.flatnonzero(mask_of(view.nodes, indirect - missing)).tolist():
                    links = self.inputs.topology.links(view)
                    relays[chosen == number] = selection.update_relay(
                        rule.targets, links, number, self.avoided, within_site=within_site
                    )
                is_unlinked = np.isin(chosen, np.flatnonzero(mask_of(view.nodes, missing | indirect)))
                waits |= is_unlinked
                linked = self.inputs.linked()
                chosen = np.where(is_unlinked, linked.coordinators(linked.rule(bucket)), chosen)
            self._update_coordinators[rules] = UpdateCoordinators(chosen, waits, relays)
        return self._update_coordinators[rules]

    def _lacks_majority(self, targets: Targets) -> Mask:
        """Return the partitions in which a primary is indirect, and no majority of the primaries is linked.

        A quorum of this node would then be sloppy. It could miss writes for which the indirect primary has
        formed a majority with others. During rebalancing, it is enough that one side lacks its majority.
        """
        is_indirect = mask_of(self.view.nodes, self.indirect)
        sides = filter(None, (targets, targets.also))
        needs = [
            is_indirect[side.primaries].any(axis=1) & (side.live_primaries <= side.n // 2) for side in sides
        ]
        return needs[0] | needs[-1]

    def reachable(self, bucket: Bucket, targets: Targets) -> Numbers:
        """Return the node to contact for each primary: itself or its fallback (``selection.reachable``).

        With ``w=each``, an indirect primary gets no fallback. It still serves the local reads of its site,
        which would miss a write that a fallback had acknowledged in its place.
        """
        asked = selection.reachable(targets)
        if bucket.properties.w != "each" or len(self.view.site_names) < 2:
            return asked
        return np.where(mask_of(targets.nodes, self.indirect)[targets.primaries], np.uint16(NO_NODE), asked)

    def direct_partitions(self, bucket: Bucket) -> bytes:
        """Return one byte per partition, 1 if it allows direct reads (``direct_reads.py``), or ``b""``."""
        view, properties = self.view, bucket.properties
        # A cache's reads must go through a replica, which records the access for eviction. Reads also take
        # the usual route during rebalancing, and while a refill changes R (``widened``).
        if bucket.evicts or not view.layout.is_settled or self.refilling:
            return b""
        key = self._rules(bucket), properties.r, properties.w, properties.pr
        if key not in self._direct:
            targets = view.targets(properties.n, bucket.name)
            r, w, pr, _ = quorum_sizes_of(properties, None, targets.n)
            # Unless R and W overlap, only the usual coordinator is sure to have this node's earlier writes.
            # If both are negative, both are site quorums.
            intersects = (r > 1 and r + w > targets.n) or max(r, w) < 0
            live = (self.reachable(bucket, targets) == targets.primaries).sum(axis=1)
            # This node must not be a primary, and the quorum must need no fallback. A site quorum has no
            # fixed size, so it needs all primaries to be up.
            is_direct = (targets.primaries != view.me).all(axis=1) & (
                live >= (max(r, pr) if r > 0 else targets.n)
            )
            self._direct[key] = is_direct.tobytes() if intersects else b""
        return self._direct[key]

    def table(self, bucket: Bucket, *, ranking: tuple[NodeId, ...] = ()) -> quorum.Table:
        """Return the quorum kernel's routing table for a bucket.

        Args:
            ranking: A policy's preferred nodes. The table then suits only requests that need no ordering.
        """
        if (routes := self.for_bucket(bucket)) is not self:
            return routes.table(bucket, ranking=ranking)
        rules = self._rules(bucket)
        key = rules, bucket.properties.r, bucket.properties.w, ranking
        if key not in self._tables:
            if ranking and len(self._tables) >= _TABLES_MAX:
                self._tables.clear()
            view, targets, updaters = self.view, rules[0].targets, None
            also, serving = targets.also, self.serving(bucket)
            writes_back = quorum_sizes_of(bucket.properties, None, targets.n).needs_write_back(targets.n)
            if writes_back or (serving is not None and serving.needs_anti_entropy):
                # Use the slow path: only handlers write back, and give every update its own read quorum. The
                # kernel returns an update with the status AGAIN if its entry in ``updaters`` is NO_NODE.
                # Without ``updaters``, it routes updates like blind writes.
                updaters = np.full(len(targets.primaries), NO_NODE, dtype=np.uint16).tobytes()
            elif not (rules[0].is_anywhere or view.alone):
                chosen, waits, _ = self.update_coordinators(bucket)
                updaters = np.where(waits, np.uint16(NO_NODE), chosen).tobytes()
            # ``kernels/reference/quorum.py`` documents the arguments.
            self._tables[key] = quorum.Table(
                targets.n,
                view.me,
                len(view.nodes),
                view.partition_bits,
                targets.primaries.tobytes(),
                self.reachable(bucket, targets).tobytes(),
                self.coordinators(bucket, ranking=ranking).tobytes(),
                also.n if also else 0,
                also.primaries.tobytes() if also else None,
                self.reachable(bucket, also).tobytes() if also else None,
                bytes([min(site, quorum.SITES_MAX - 1) for site in view.sites]),
                updaters,
                serving.quorums[0].packed() if serving else None,
                serving.quorums[1].packed() if serving and also else None,
                serving.reads.packed() if serving else None,
            )
        return self._tables[key]
