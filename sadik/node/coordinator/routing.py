"""The routing tables: for each partition, which node coordinates a request and which replicas it contacts.

``node/takeover`` publishes a new, immutable ``Routes`` after every change of the layout, the live nodes or
the demoted nodes. It has three kinds of readers:

- ``batches.py`` passes ``Routes.table`` to the quorum kernel, which routes the operations of the fast path.
- The command router (``features/transactions/routes.py``) reads ``update_coordinators`` and ``serving``.
- ``key_routing.py`` looks up single keys.

``routing_inputs.py`` chooses the coordinator of *updates* (read-modify-writes), and ``quorums/selection.py``
makes all other choices. Arrays have one row per partition, and hold node numbers (``members/view.py``).

Terms:

- A *rule* (``RoutingRule``) has all that a bucket contributes to routing. ``is_local`` stands for
  ``w=local``, and ``is_anywhere`` for ``updates=anywhere``, which lets any replica coordinate an update.
- The *serving site* of a partition runs all its commands, for a bucket with ``w=local`` or a ``home``. It is
  a *fallback site* if it serves in place of a site that is down, until a *failback* returns the keys. This
  node's site has the number 0.
- A *site quorum* is ``local`` or ``each``, a majority in one site or in all. A site's *group* is the
  primaries that normally vote in its ``local`` quorum: its own, and a remote *witness* if their number is
  even. The quorum is *sloppy* if too few of them are up, so that others vote (``quorums/site_quorums.py``).
- *Ranks* order the sites, lowest first, with one entry per node. ``rule.ranks`` say which site serves a
  bucket, and ``site_ranks()`` are by distance. A *ranking* is unrelated: the nodes that a policy prefers.
- To *write back* is to replicate what a command has read before answering it. A bucket always needs that if
  two of its read quorums may be disjoint, as with R=1 and W=N (``QuorumSizes.needs_write_back``).
- During rebalancing a partition has two *sides*: its current replicas, and the next ones (``Targets.also``).

Nodes that are not fully usable:

| name | the node | effect on routing |
|---|---|---|
| ``inputs.demoted`` | has lost its keys to a takeover | coordinates updates only as a last resort |
| ``avoided`` | is a demoted peer, or degraded | coordinates other commands only as a last resort |
| ``inputs.missing`` | is down, but not demoted yet | the updates of its keys wait |
| ``indirect`` | is running, but has no link to this node | its commands are *relayed* through a peer |
| ``refilling`` | is copying lost data back | reads need one more reply |
| ``inputs.unfit`` | refuses writes, or is catching up | its site serves last |
| ``failback.stale`` | may lack writes of a fallback site | quorums span both sites, among the ``voters`` |
| ``failback.bypassed`` | is stale, and the failback is not over | its site serves after the healthy ones |

Invariant: during a coordinator change, a node starts an update only if it is the key's coordinator under both
the old and the new inputs (``Routes.earlier``). So the old and the new coordinator do not overlap.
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

    A cluster with several sites has two instances. The published one serves most buckets, and its
    ``site_routes`` serve those with ``w=local``, on which only the nodes of one site agree. Both have their
    own ``inputs``, demotions and caches, and all fields are valid in both unless stated below. A method that
    takes a bucket may be called on the published one: it picks the instance with ``for_bucket``.
    ``reachable`` and ``direct_partitions`` need not. For ``w=local`` they use only the view and
    ``refilling``, which both instances share (``takeover/publishing.py``).

    Tables are cached for the life of an instance, so a cache key must have all that its value takes from the
    bucket. The rules stand for its N (``targets``) and its routing mode:

    | cache | key | of the quorum sizes, the value depends on |
    |---|---|---|
    | ``_serving`` | the rule, and whether R is a majority or more | that alone |
    | ``_update_coordinators`` | all rules (``_rules``) | none: with ``w=local``, R does not affect relaying |
    | ``_for_clients`` | the rule | none |
    | ``_direct`` | all rules, R, W and PR | those |
    | ``_tables`` | all rules, R and W, and a ranking | R and W; the kernel gets PR and PW with each batch |

    Attributes:
        inputs: The current cluster state.
        earlier: The inputs since the last ones that all nodes have confirmed. This node starts an update only
            if it coordinates the key under all of them, so that no key has two coordinators.
        avoided, refilling: See the table at the top.
        holds_updates: This node starts no updates, for example because it is about to be demoted.
        disagreeing: The nodes with a different layout or bucket modes. An update could loop among them.
        epochs: The takeover epoch of each node, which is odd if it is demoted (``takeover/messages.py``).
        tag: A number that is equal on two nodes if they have the same takeover view.
        unreached: While some node is refilling, the number of nodes that do not respond.
        site_routes: None in a cluster with one site, and in the site's instance itself.
        responsive: Only in the site's instance, during an outage: the nodes that answer reads. It is empty
            while no node is down or unfit.
        has_run_anti_entropy: Only in the site's instance: this node has run anti-entropy with all live
            replicas since the set of available nodes last changed.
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
    # With ``init=False``, a copy from ``dataclasses.replace`` starts with empty caches.
    _serving: dict[object, ServingSites] = field(default_factory=dict, init=False, compare=False)
    _update_coordinators: dict[object, UpdateCoordinators] = field(
        default_factory=dict, init=False, compare=False
    )
    _tables: dict[object, quorum.Table] = field(default_factory=dict, init=False, compare=False)
    _for_clients: dict[RoutingRule, list[list[int]]] = field(default_factory=dict, init=False, compare=False)
    _direct: dict[object, bytes] = field(default_factory=dict, init=False, compare=False, repr=False)

    @property
    def view(self) -> View:
        return self.inputs.view

    @property
    def indirect(self) -> frozenset[NodeId]:
        return self.inputs.topology.indirect

    @property
    def is_changing_coordinators(self) -> bool:
        """Some keys may be moving to another coordinator, by a takeover or a failback."""
        site = self.site_routes
        return bool(self.earlier or (site and (site.earlier or site.inputs.failbacks)))

    def for_bucket(self, bucket: Bucket) -> Routes:
        """Return the routes that apply to a bucket: ``site_routes`` with ``w=local``, or else ``self``."""
        if self.site_routes is None or (mode := self.inputs.modes.get(bucket.name)) is None:
            return self
        return self.site_routes if mode.is_local else self

    def lagging(self, bucket: Bucket) -> frozenset[NodeId]:
        """Return the avoided and bypassed nodes, which serve whole partitions only as a last resort."""
        routes = self.for_bucket(bucket)
        return routes.avoided | routes.inputs.failbacks.get(bucket.name, FailbackState()).bypassed

    def relay_sites(self) -> list[int]:
        """Return each node's site for ``selection.by_relay``. Avoided nodes get 0, so they relay nothing."""
        avoided, view = self.avoided | (self.site_routes or self).avoided, self.view
        return [0 if node in avoided else site for node, site in zip(view.nodes, view.sites, strict=True)]

    def widened(self, sizes: QuorumSizes, n: int) -> QuorumSizes:
        """Raise R by one for each refilling node, which may lack data, up to the number that respond.

        A refilling node may have lost an acknowledged write, so its reply does not make R and W overlap. The
        cap keeps reads available. The processes of one node count once, because they hold only one replica of
        a key.
        """
        if not self.refilling:
            return sizes
        if sizes.is_site_read and len(self.view.site_names) > 1:
            # ``site_quorums.local_quorums`` deals with the refilling nodes.
            return sizes
        # In a single site, a site quorum is a majority.
        r = n // 2 + 1 if sizes.is_site_read else sizes.r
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
        rule, r = self.inputs.rule(bucket), bucket.properties.r
        key = rule, r is None or (isinstance(r, int) and r > rule.targets.n // 2)
        if key not in self._serving:
            self._serving[key] = self._serving_by(*key)
        return self._serving[key]

    def _serving_by(self, rule: RoutingRule, reads_majority: bool) -> ServingSites:
        """Compute ``serving``. With ``reads_majority``, R is at least a majority, as by default."""
        sites_by_side = [self._sites_of(rule, side) for side in _sides(rule.targets)]
        quorums = [
            self._write_quorums(rule, side, sites)
            for side, sites in zip(_sides(rule.targets), sites_by_side, strict=True)
        ]
        sites, current = sites_by_side[0], quorums[0]
        is_relayed = self._relayed_partitions(rule, reads_majority, sites, quorums)
        if not rule.has_serving_site:
            return ServingSites(None, quorums, is_relayed, reads=current)
        reads, needs_anti_entropy = self._read_quorums(rule, sites, current)
        return ServingSites(sites, quorums, is_relayed, reads, needs_anti_entropy)

    def _sites_of(self, rule: RoutingRule, side: Targets) -> Integers:
        """Return the site of each partition's coordinator, among one side's replicas."""
        if rule.has_serving_site:
            return selection.sites_of(side, self.inputs.coordinators(rule._replace(targets=side)))
        return selection.sites_of(side, selection.coordinators(side, self.avoided))

    def _write_quorums(self, rule: RoutingRule, side: Targets, sites: Integers) -> LocalQuorums:
        """Return the ``local`` quorum of each partition in its site, among one side's replicas."""
        # The nodes of a site agree on the site's inputs, so they all choose the same witness.
        witness_ranks = (self.site_routes or self).inputs.site_ranks()
        local = site_quorums.local_quorums(side, sites, witness_ranks, self.refilling)
        if rule.failback.stale and side.n:
            # A site is catching up. It and its fallback site may each have writes that the other lacks.
            return site_quorums.failback_quorums(
                side, local, rule.ranks, rule.failback.stale, rule.failback.voters
            )
        return local

    def _relayed_partitions(
        self, rule: RoutingRule, reads_majority: bool, sites: Integers, quorums: list[LocalQuorums]
    ) -> Mask:
        """Return the partitions whose commands a peer must run, because this node lacks links.

        Only quorums of primaries are sure to intersect. If another node voted in place of an indirect
        primary, that sloppy quorum would miss the writes that the primary takes for other coordinators.

        | bucket | a partition is relayed if |
        |---|---|
        | ``w=local`` | its quorum is sloppy, and a primary of its group is indirect |
        | another W, R >= majority | a primary is indirect, and no majority is linked (``_lacks_majority``) |
        | another W, a lower R or a site quorum | never for its quorum: it accepts sloppy quorums |
        | any with a serving site | also if no primary of that site is linked |
        """
        targets = rule.targets
        is_relayed = np.zeros(len(sites), np.bool_)
        if rule.is_local:
            for side, local in zip(_sides(targets), quorums, strict=True):
                is_indirect = mask_of(side.nodes, self.indirect)[side.primaries]
                is_relayed |= local.is_sloppy & (local.group & is_indirect).any(axis=1)
        elif reads_majority:
            is_relayed |= self._lacks_majority(targets)
        if rule.has_serving_site:
            is_relayed |= _lacks_linked_primary(targets, sites)
        return is_relayed

    def _read_quorums(
        self, rule: RoutingRule, sites: Integers, usual: LocalQuorums
    ) -> tuple[LocalQuorums, bool]:
        """Return ``reads`` and ``needs_anti_entropy`` of ``ServingSites``, given the quorums of writes.

        During an outage, a quorum that may miss acknowledged writes is widened to all responsive primaries. A
        fallback site, for example, may not have received the last writes of the site that is down. After
        anti-entropy this node has them, but only in its own partitions. Every local read of those includes
        its copy, so they can return to the usual quorum.
        """
        targets, has_outage = rule.targets, bool(self.responsive)
        if not (rule.is_local and has_outage and targets.n):
            return usual, False
        is_own = (targets.primaries == targets.me).any(axis=1) & (sites == 0)
        is_current = is_own & self.has_run_anti_entropy
        is_widened = site_quorums.is_fallback_quorum(targets, usual, sites, rule.ranks) & ~is_current
        reads = site_quorums.all_voters(targets, usual, self.responsive, is_widened)
        return reads, bool((is_widened & is_own).any())

    def local_quorums(self, bucket: Bucket) -> LocalQuorums | None:
        """The ``local`` quorums of a bucket's reads; None in a cluster with one site."""
        return None if (serving := self.serving(bucket)) is None else serving.reads

    def coordinators(
        self, bucket: Bucket, refusers: Collection[NodeId] = (), ranking: tuple[NodeId, ...] = ()
    ) -> Numbers:
        """Return the coordinators of reads and blind writes; ``NO_NODE`` where they must be relayed.

        Args:
            refusers: Nodes that have already refused the request. They are avoided too.
            ranking: A policy's preferred nodes.
        """
        targets, serving = self.view.targets(bucket.properties.n, bucket.name), self.serving(bucket)
        avoided = self.for_bucket(bucket).avoided.union(refusers)
        if serving is None:
            return selection.coordinators(targets, avoided, ranking)
        chosen = selection.coordinators(targets, avoided, ranking, serving.sites)
        return np.where(serving.is_relayed, np.uint16(NO_NODE), chosen)

    def client_replicas(self, bucket: Bucket) -> list[list[int]]:
        """Return for each partition the nodes that this site's clients should contact, best first.

        Clients know only the layout that serves reads, so these are indices into ``layout.reading.names``,
        and not the view's node numbers.
        """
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
        """Return a bucket's update coordinators.

        A bucket with ``updates=anywhere`` has them too, because commands that pop elements, such as LPOP,
        need one coordinator in every bucket (``features/transactions/routes.py``).
        """
        if (routes := self.for_bucket(bucket)) is not self:
            return routes.update_coordinators(bucket)
        rules = self._rules(bucket)
        if rules not in self._update_coordinators:
            chosen = self.inputs.coordinators(rules[0])
            waits = (chosen == self.view.me) & ~self._may_start_updates(rules)
            coordinators = UpdateCoordinators(chosen, waits, relays=np.full_like(chosen, NO_NODE))
            if self.inputs.missing or self.indirect:
                coordinators = self._with_broken_links(bucket, rules[0], coordinators)
            self._update_coordinators[rules] = coordinators
        return self._update_coordinators[rules]

    def _may_start_updates(self, rules: tuple[RoutingRule, ...]) -> Mask:
        """Return the partitions in which no other node can still be running updates under earlier inputs."""
        rule, *old_rules = rules
        # A failback is *contested* while a bypassed node may still be coordinating.
        is_held = self.holds_updates or rule.failback.is_contested
        may_start = np.full(len(rule.targets.primaries), not is_held)
        for old_inputs, old_rule in zip(self.earlier, old_rules, strict=True):
            may_start &= old_inputs.coordinators(old_rule) == old_inputs.view.me
            # Under these old modes, other nodes were running updates of the same keys besides this one.
            has_left_anywhere = old_rule.is_anywhere and not rule.is_anywhere
            if has_left_anywhere or old_rule.is_local != rule.is_local:
                may_start[:] = False
        return may_start

    def _with_broken_links(
        self, bucket: Bucket, rule: RoutingRule, usual: UpdateCoordinators
    ) -> UpdateCoordinators:
        """Let updates wait, or find them a relay, where this node lacks a link to a coordinator or quorum."""
        view, chosen, missing = self.view, usual.chosen, self.inputs.missing
        serving = self.serving(bucket) if rule.is_local else None
        lacks_quorum = serving.is_relayed if serving else self._lacks_majority(rule.targets)
        is_unlinked = np.isin(chosen, np.flatnonzero(mask_of(view.nodes, missing | self.indirect)))
        waits = usual.waits | is_unlinked | ((chosen == view.me) & lacks_quorum)
        # With ``w=local`` and no home, each site has its own coordinator for a key. A relay in another site
        # would pass the update to that one.
        within_site = rule.is_local and not rule.has_home
        relays = usual.relays.copy()
        for number in np.flatnonzero(mask_of(view.nodes, self.indirect - missing)).tolist():
            relays[chosen == number] = selection.update_relay(
                rule.targets, self.inputs.topology.links(view), number, self.avoided, within_site=within_site
            )
        linked = self.inputs.without_unlinked()
        best_linked = linked.coordinators(linked.rule(bucket))
        return UpdateCoordinators(np.where(is_unlinked, best_linked, chosen), waits, relays)

    def _lacks_majority(self, targets: Targets) -> Mask:
        """Return the partitions in which a primary is indirect, and no majority of the primaries is linked.

        A quorum of this node would then be sloppy. It could miss writes for which the indirect primary has
        formed a majority with others. During rebalancing, it is enough that one side lacks its majority.
        """
        is_indirect = mask_of(self.view.nodes, self.indirect)
        lacks_majority = np.zeros(len(targets.primaries), np.bool_)
        for side in _sides(targets):
            lacks_majority |= is_indirect[side.primaries].any(axis=1) & (side.live_primaries <= side.n // 2)
        return lacks_majority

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
            sizes = quorum_sizes_of(properties, None, targets.n)
            # Unless R and W overlap, only the usual coordinator is sure to have this node's earlier writes.
            are_site_quorums = sizes.is_site_read and sizes.is_site_write
            intersects = are_site_quorums or (sizes.r > 1 and sizes.r + sizes.w > targets.n)
            # The quorum must need no fallback. A site quorum has no fixed size, so it needs all primaries.
            live_needed = targets.n if sizes.is_site_read else max(sizes.r, sizes.pr)
            live = (self.reachable(bucket, targets) == targets.primaries).sum(axis=1)
            is_foreign = (targets.primaries != view.me).all(axis=1)
            is_direct = is_foreign & (live >= live_needed)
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
            self._tables[key] = self._build_table(bucket, rules[0], ranking)
        return self._tables[key]

    def _build_table(self, bucket: Bucket, rule: RoutingRule, ranking: tuple[NodeId, ...]) -> quorum.Table:
        """Pack the routes of a bucket. ``kernels/reference/quorum.py`` documents the arguments."""
        view, targets, also = self.view, rule.targets, rule.targets.also
        serving = self.serving(bucket)
        return quorum.Table(
            n=targets.n,
            me=view.me,
            nodes=len(view.nodes),
            partition_bits=view.partition_bits,
            primaries=targets.primaries.tobytes(),
            reachable=self.reachable(bucket, targets).tobytes(),
            coordinators=self.coordinators(bucket, ranking=ranking).tobytes(),
            next_n=also.n if also else 0,
            next_primaries=also.primaries.tobytes() if also else None,
            next_reachable=self.reachable(bucket, also).tobytes() if also else None,
            sites=bytes([min(site, quorum.SITES_MAX - 1) for site in view.sites]),
            updaters=self._updaters(bucket, rule, serving),
            local=serving.quorums[0].packed() if serving else None,
            next_local=serving.quorums[1].packed() if serving and also else None,
            read_local=serving.reads.packed() if serving else None,
        )

    def _updaters(self, bucket: Bucket, rule: RoutingRule, serving: ServingSites | None) -> bytes | None:
        """Return the packed coordinators of updates for the kernel; None to route them like blind writes.

        Where the entry is ``NO_NODE``, the kernel leaves updates to the command handlers.
        """
        targets = rule.targets
        writes_back = quorum_sizes_of(bucket.properties, None, targets.n).needs_write_back(targets.n)
        if writes_back or (serving is not None and serving.needs_anti_entropy):
            # The fast path cannot write back. Nor can it give each update a read quorum in all sites, which a
            # fallback site needs until it has run anti-entropy. Handlers do both.
            return np.full(len(targets.primaries), NO_NODE, dtype=np.uint16).tobytes()
        # Any replica may coordinate, or this node is the whole cluster.
        if rule.is_anywhere or self.view.alone:
            return None
        chosen, waits, _ = self.update_coordinators(bucket)
        return np.where(waits, np.uint16(NO_NODE), chosen).tobytes()


def _lacks_linked_primary(targets: Targets, sites: Integers) -> Mask:
    """Return the partitions in whose serving site no primary is up, as this node sees it."""
    # ``selection.coordinators`` chooses a node of another site only then.
    chosen = selection.coordinators(targets, sites=sites)
    is_elsewhere: Mask = selection.sites_of(targets, chosen) != sites
    return is_elsewhere


def _sides(targets: Targets) -> list[Targets]:
    """Return the current replicas, followed by the next ones during rebalancing."""
    return [targets] if targets.also is None else [targets, targets.also]
