"""Failover between sites: keeps a ``w=local`` bucket at a fallback site until its usual site catches up.

A *fallback site* serves keys while their usual site is unavailable. The usual site is the bucket's *home* if
it has one, and otherwise the client's site. Local quorums of different sites do not intersect, so the usual
site must not simply resume. ``service.py`` applies these rules:

* A node that writes while its routes skip a site *marks* the skipped primaries as stale. It stores its marks,
  and reports them in its view. It is the *holder* of these marks.
* Routes *bypass* marked nodes. A marked node *yields* by leaving its keys to the fallback site.
* Only a failback in which this node takes part removes its marks (``node/keyspace/failback.py``). No timer or
  restored link does.

The fallback site may itself lack writes that a third site has. So its reads include the primaries of all
sites until it has run anti-entropy with them (``node/keyspace/fallback_site_repair.py``). Any change of the
available nodes voids that anti-entropy round.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

from sadik.comms.messages import Packed, decoded, encode
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, StorageError
from sadik.ids import NodeId
from sadik.members.persistence import reading
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.routing_inputs import FailbackState, RoutingInputs
from sadik.node.takeover.messages import Marks, ReportedView
from sadik.node.takeover.scopes import NodeSituation


class _StoredMarks(Packed, frozen=True):
    marks: Marks


class SiteFailover:
    """Holds this node's stale marks, and derives from them and the peers' marks which nodes to bypass.

    Args:
        peer_views: The latest view of each linked node.
        stored: The last value given to ``store``.

    Attributes:
        is_enabled: This node can take part in a failback. Marks are used only if all linked nodes can.
        marks: This node's own marks.
        unmarked: By bucket, the primaries that the next write will mark.
        bypassed: By bucket, the stale nodes that this node's routes avoid.
        has_run_anti_entropy: This node has run anti-entropy with all live replicas since ``on_change`` was
            last called.
        on_change: Called when the available nodes, the layout or the buckets' modes have changed.
    """

    def __init__(
        self,
        me: NodeId,
        buckets: BucketRegistry,
        peer_views: Mapping[NodeId, ReportedView],
        stored: bytes | None,
        store: Callable[[bytes], None],
    ) -> None:
        with reading("list of stale replicas"):
            self.marks: Marks = {} if stored is None else decoded(stored, _StoredMarks).marks
        self.is_enabled = False
        self.unmarked: dict[bytes, frozenset[NodeId]] = {}
        self.bypassed: dict[bytes, frozenset[NodeId]] = {}
        self._me, self._buckets, self._peer_views, self._store = me, buckets, peer_views, store
        # The inputs of the last ``note_routes``, kept to detect changes.
        self._routed_by: tuple[RoutingInputs, Marks, bool] | None = None
        self._availability: object = None
        self.has_run_anti_entropy = False
        self.on_change: Listeners[[]] = Listeners()

    @property
    def _has_old_peer(self) -> bool:
        """Whether a peer ignores marks (before 0.6.0). Commands would be forwarded in circles then."""
        return any(view.marks is None for view in self._peer_views.values())

    def by_bucket(self) -> dict[bytes, dict[NodeId, tuple[NodeId, ...]]]:
        """Return the marks of this node and its peers, by bucket and by the node that holds them."""
        by_bucket: dict[bytes, dict[NodeId, tuple[NodeId, ...]]] = {}
        for node, marks in (
            (self._me, self.marks),
            *((node, view.marks) for node, view in self._peer_views.items()),
        ):
            for name, stale in (marks or {}).items():
                by_bucket.setdefault(name, {})[node] = stale
        return by_bucket

    def all_marked(self) -> set[NodeId]:
        """Return the nodes that this node or a peer has marked as stale in any bucket."""
        return {node for holders in self.by_bucket().values() for nodes in holders.values() for node in nodes}

    def mark(self, name: bytes, nodes: Collection[NodeId]) -> None:
        self._save(self.marks | {name: tuple(sorted({*self.marks.get(name, ()), *nodes}))})

    def unmark(self, name: bytes, nodes: Collection[NodeId]) -> None:
        self._save(self.marks | {name: tuple(node for node in self.marks.get(name, ()) if node not in nodes)})

    def _save(self, marks: Marks) -> None:
        marks = {name: nodes for name, nodes in marks.items() if nodes}
        if marks != self.marks:
            self.marks = marks
            # A failure is tolerable, because the other nodes on this side hold the same marks.
            with suppress(InvalidRequest, StorageError):
                self._store(encode(_StoredMarks(marks)))

    def note_routes(self, inputs: RoutingInputs) -> None:
        """Compute ``unmarked``: the primaries that the site's current routes skip, and that have no mark."""
        view, unlinked = inputs.view, inputs.missing | inputs.topology.indirect
        availability = view.layout.mark, view.up, unlinked, inputs.unfit, inputs.modes
        if availability != self._availability:
            self._availability, self.has_run_anti_entropy = availability, False
            self.on_change()
        uses_marks = self.is_enabled and not self._has_old_peer
        if (inputs, self.marks, uses_marks) == self._routed_by:
            return
        self._routed_by, self.unmarked = (inputs, self.marks, uses_marks), {}
        if not uses_marks or (all(view.up) and not inputs.unfit):
            return
        rules = {name: inputs.rule(self._buckets.get(name)) for name in inputs.modes}
        skipped = {rule: inputs.skipped(rule) for rule in set(rules.values())}
        for name, rule in rules.items():
            if nodes := skipped[rule].difference(self.marks.get(name, ())):
                self.unmarked[name] = nodes

    def step(
        self, situation: NodeSituation, cluster: RoutingInputs, *, is_starting: bool
    ) -> dict[bytes, FailbackState]:
        """Update ``bypassed``, and return the state of each bucket whose stale replicas may be running.

        Other buckets need no such state, because routes skip a node that is down anyway.

        Args:
            cluster: The routing inputs of the cluster's scope.
        """
        before, self.bypassed, lags = self.bypassed, {}, {}
        # `is_meshed`: all running nodes are linked. A peer's view may arrive before the peer counts as up,
        # and the topology then omits the broken links on its side, so that case does not count.
        is_meshed = not cluster.topology.broken and self._peer_views.keys().isdisjoint(situation.down)
        running = {self._me, *situation.up, *cluster.topology.indirect}
        for name, holders in self.by_bucket().items():
            mode = situation.modes.get(name)
            if mode is None or not mode.is_local or len(situation.view.site_names) < 2 or self._has_old_peer:
                # The marks no longer apply to this bucket, so drop them.
                self.unmark(name, holders.get(self._me, ()))
                continue
            # Drop the marks on nodes that have left the layout.
            self.unmark(name, {*holders.get(self._me, ())}.difference(situation.view.nodes))
            stale = self._stale(situation, holders, has_home=bool(mode.home))
            # Copy the peers' marks on the nodes that this node's routes skip too, so that the marks survive
            # the failure of the node that has written.
            self.mark(name, stale.intersection(self.unmarked.get(name, ())))
            # Bypass all stale nodes, even this one, if it has just started or was paused. Otherwise the stale
            # side may have served clients too, so it yields only once the fallback site can read those
            # writes, that is, once all running nodes are linked (`is_meshed`).
            if is_starting or not situation.trusts_link_failures or (mode.home and is_meshed):
                bypassed = stale
            else:
                # Keep bypassing the nodes that were bypassed before, or that this node has marked itself.
                # Without a home, bypass all other stale nodes too.
                kept = {*before.get(name, ()), *self.marks.get(name, ())}
                bypassed = stale & (kept if mode.home else kept | (stale - {self._me}))
            self.bypassed[name] = bypassed
            if is_starting or situation.is_linking or not running.isdisjoint(stale):
                # With a home, a bypassed node may still be coordinating the same keys. So updates wait
                # (`is_contested`) until those nodes have yielded, and drained their own updates.
                rivals = [
                    self._peer_views[node]
                    for node in situation.reached
                    if node in bypassed and node in self._peer_views
                ]
                have_yielded = all(name in view.yielded and view.is_drained for view in rivals)
                voters = frozenset([self._me, *situation.reached]) - situation.degraded
                lags[name] = FailbackState(
                    stale, bypassed, voters, is_contested=bool(mode.home) and is_meshed and not have_yielded
                )
        return lags

    def _stale(
        self, situation: NodeSituation, holders: Mapping[NodeId, Collection[NodeId]], *, has_home: bool
    ) -> frozenset[NodeId]:
        """Return the marked nodes of a bucket that affect this node's routes.

        If the bucket has no home, a mark on a node of another site concerns only the marking site's clients.
        """
        site_of = situation.view.layout.zones.get
        return frozenset(
            node
            for holder, nodes in holders.items()
            for node in nodes
            if has_home or site_of(holder) in (site_of(node), site_of(self._me))
        )
