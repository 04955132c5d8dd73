"""Failover between sites: keeps a ``w=local`` bucket at a fallback site until its usual site catches up.

A *fallback site* serves keys while their usual site is unavailable. The usual site is the bucket's *home* if
it has one, and otherwise the client's site. Local quorums of different sites do not intersect, so the usual
site must not simply resume. ``service.py`` applies these rules:

* A node that writes while its routes skip a site *marks* the skipped primaries as stale. It stores its marks,
  and sends them in its report. It is the *holder* of these marks.
* Routes *bypass* marked nodes. A marked node *yields* by leaving its keys to the fallback site.
* A mark lasts until a failback in which its holder takes part (``node/keyspace/failback.py``), or until it
  means nothing, because its node has left or its bucket has no site quorums. No timer or restored link
  removes it.
* The exception is a link to a node older than 0.6.0, which ignores marks. This node then deletes its marks,
  so the usual site resumes at once and may lack writes until anti-entropy (``docs/sites.md``).

The fallback site may itself lack writes that a third site has. So its reads include the primaries of all
sites until it has run anti-entropy with them (``node/keyspace/fallback_site_repair.py``). Any change of the
available nodes voids that anti-entropy round.

The nodes are *meshed* if all running ones are linked to each other. ``situation.py`` defines up, down,
reached, indirect, running, missing and unfit.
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
from sadik.node.coordinator.routing_inputs import FailbackState, RoutingInputs, RoutingMode
from sadik.node.takeover.messages import Marks, ReportedView
from sadik.node.takeover.situation import NodeSituation


class _StoredMarks(Packed, frozen=True):
    marks: Marks


class SiteFailover:
    """Holds this node's stale marks, and derives from them and the peers' marks which nodes to bypass.

    In each takeover step, ``step`` provides an input of the site's routes, and ``note_routes`` then gets the
    result. So ``step`` sees the ``to_mark`` of the previous routes, which are still in use.

    Args:
        reports: The latest report of each linked node.
        stored: The last value given to ``persist``.

    Attributes:
        is_enabled: This node can take part in a failback, so it may set and report marks. It is False in the
            first step after a start, until ``failback.py`` is set up.
        marks: This node's own marks.
        to_mark: By bucket, the primaries that the next write will mark.
        bypassed: By bucket, the stale nodes that this node's routes avoid.
        has_run_anti_entropy: This node has run anti-entropy with all live replicas since ``on_change`` was
            last called.
        on_change: Called when the available nodes, the layout or the buckets' modes have changed.
    """

    def __init__(
        self,
        me: NodeId,
        buckets: BucketRegistry,
        reports: Mapping[NodeId, ReportedView],
        stored: bytes | None,
        persist: Callable[[bytes], None],
    ) -> None:
        with reading("list of stale replicas"):
            self.marks: Marks = {} if stored is None else decoded(stored, _StoredMarks).marks
        self.is_enabled = False
        self.to_mark: dict[bytes, frozenset[NodeId]] = {}
        self.bypassed: dict[bytes, frozenset[NodeId]] = {}
        self._me = me
        self._buckets = buckets
        self._reports = reports
        self._persist = persist
        # The inputs of the last ``note_routes``, kept to detect changes.
        self._routed_by: tuple[RoutingInputs, Marks, bool] | None = None
        self._availability: object = None
        self.has_run_anti_entropy = False
        self.on_change: Listeners[[]] = Listeners()

    @property
    def _has_old_peer(self) -> bool:
        """True if a peer ignores marks (before 0.6.0). Commands would be forwarded in circles then."""
        return any(report.marks is None for report in self._reports.values())

    def by_bucket(self) -> dict[bytes, dict[NodeId, tuple[NodeId, ...]]]:
        """Return the marks of this node and its peers, by bucket and by the node that holds them."""
        by_bucket: dict[bytes, dict[NodeId, tuple[NodeId, ...]]] = {}
        marks_by_holder = [(self._me, self.marks)]
        marks_by_holder += [(node, report.marks or {}) for node, report in self._reports.items()]
        for holder, marks in marks_by_holder:
            for name, stale in marks.items():
                by_bucket.setdefault(name, {})[holder] = stale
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
            # A failure is tolerable, because the other nodes that skip the same primaries copy the marks.
            with suppress(InvalidRequest, StorageError):
                self._persist(encode(_StoredMarks(marks)))

    def note_routes(self, inputs: RoutingInputs) -> None:
        """Take the site's new routing inputs, and update ``has_run_anti_entropy`` and ``to_mark``."""
        unlinked = inputs.missing | inputs.topology.indirect
        availability = inputs.view.layout.mark, inputs.view.up, unlinked, inputs.unfit, inputs.modes
        if availability != self._availability:
            self._availability = availability
            self.has_run_anti_entropy = False
            self.on_change()
        may_mark = self.is_enabled and not self._has_old_peer
        if (inputs, self.marks, may_mark) != self._routed_by:
            self._routed_by = inputs, self.marks, may_mark
            self.to_mark = self._find_to_mark(inputs) if may_mark else {}

    def _find_to_mark(self, inputs: RoutingInputs) -> dict[bytes, frozenset[NodeId]]:
        """Return by bucket the primaries that routes skip for a later site, and that have no mark yet."""
        if all(inputs.view.up) and not inputs.unfit:
            return {}
        # Buckets with the same routing rule skip the same primaries, which are expensive to compute.
        rules = {name: inputs.rule(self._buckets.get(name)) for name in inputs.modes}
        skipped = {rule: inputs.primaries_to_mark_stale(rule) for rule in set(rules.values())}
        to_mark = {name: skipped[rule].difference(self.marks.get(name, ())) for name, rule in rules.items()}
        return {name: nodes for name, nodes in to_mark.items() if nodes}

    def step(
        self, situation: NodeSituation, cluster: RoutingInputs, *, is_starting: bool
    ) -> dict[bytes, FailbackState]:
        """Update and store this node's marks, update ``bypassed``, and return the buckets' failback states.

        A bucket whose stale replicas are certainly not running gets no state, because routes skip them
        anyway.

        Args:
            cluster: The routing inputs of the cluster's scope.
            is_starting: This node has been demoted in its site ever since it started.
        """
        # A peer's report may arrive before the peer counts as up. The topology then omits that peer's broken
        # links, so the nodes do not count as meshed yet.
        is_meshed = not cluster.topology.broken and self._reports.keys().isdisjoint(situation.down)
        running = {self._me, *situation.up, *cluster.topology.indirect}
        was_away = is_starting or situation.was_paused
        # Just after a start or a first link, a node that seems down may only have no link yet.
        may_links_come_up = is_starting or situation.is_linking
        bypassed, failbacks = {}, {}
        for name, holders in self.by_bucket().items():
            mode = situation.modes.get(name)
            if mode is None or not self._do_marks_apply(mode, situation):
                self.unmark(name, holders.get(self._me, ()))
                continue
            has_home = bool(mode.home)
            stale = self._stale(situation, holders, has_home=has_home)
            self._update_marks(name, stale, situation)
            bypassed[name] = self._to_bypass(
                name, stale, has_home=has_home, is_meshed=is_meshed, was_away=was_away
            )
            may_stale_node_run = may_links_come_up or not running.isdisjoint(stale)
            if may_stale_node_run:
                # A home has one order for all sites, so updates wait until the bypassed nodes have yielded.
                # Those yield only once meshed. Until then each side of the partition serves its own clients.
                must_yield = has_home and is_meshed
                failbacks[name] = FailbackState(
                    stale=stale,
                    bypassed=bypassed[name],
                    # Until the failback, a quorum needs the replies of all primaries among these nodes.
                    voters=frozenset([self._me, *situation.reached]) - situation.degraded,
                    is_contested=must_yield and not self._have_yielded(name, bypassed[name], situation),
                )
        self.bypassed = bypassed
        return failbacks

    def _do_marks_apply(self, mode: RoutingMode, situation: NodeSituation) -> bool:
        """Return False if a bucket's marks must be deleted.

        This ignores ``is_enabled``, because the stored marks must survive the first step after a start.
        """
        return mode.is_local and len(situation.view.site_names) > 1 and not self._has_old_peer

    def _update_marks(self, name: bytes, stale: frozenset[NodeId], situation: NodeSituation) -> None:
        """Drop a bucket's marks on nodes that have left the layout, and copy some of the peers' marks."""
        self.unmark(name, {*self.marks.get(name, ())}.difference(situation.view.nodes))
        # Copy the marks on nodes that this node's routes skip too, so that they outlive their first holder.
        self.mark(name, stale.intersection(self.to_mark.get(name, ())))

    def _to_bypass(
        self, name: bytes, stale: frozenset[NodeId], *, has_home: bool, is_meshed: bool, was_away: bool
    ) -> frozenset[NodeId]:
        """Return which of a bucket's stale nodes to bypass. If that includes this node, it yields.

        Suppose that a network partition cuts the home site off, and both sites keep serving their clients.
        Each then has writes that the other lacks. If the home yielded as soon as one link came back, the
        fallback site might be unable to read the home's writes. So it yields only once the nodes are meshed.

        | case | bypassed |
        |---|---|
        | ``was_away`` | all: this node has served no clients meanwhile, so it can yield at once |
        | home, meshed | all |
        | home, not meshed | those that this node has marked itself, or already bypasses |
        | no home | those, and all but this node: its site keeps serving its clients despite a peer's mark |

        A bypassed node stays so while it is stale. Otherwise a broken link would return its keys to it
        without a failback.

        Args:
            was_away: This node has just started, or was paused.
        """
        if was_away or (has_home and is_meshed):
            return stale
        bypassed_or_marked = stale & {*self.bypassed.get(name, ()), *self.marks.get(name, ())}
        if has_home:
            return bypassed_or_marked
        return bypassed_or_marked | (stale - {self._me})

    def _have_yielded(self, name: bytes, bypassed: frozenset[NodeId], situation: NodeSituation) -> bool:
        """Return True if all reached, bypassed nodes have yielded a bucket, and drained their updates."""
        reached = bypassed.intersection(situation.reached, self._reports)
        return all(name in self._reports[node].yielded and self._reports[node].is_drained for node in reached)

    def _stale(
        self, situation: NodeSituation, holders: Mapping[NodeId, Collection[NodeId]], *, has_home: bool
    ) -> frozenset[NodeId]:
        """Return the marked nodes of a bucket that affect this node's routes.

        If the bucket has no home, a mark on a node of another site concerns only the marking site's clients.

        Args:
            holders: The marked nodes, by the holder of the marks.
        """
        site_of = situation.view.layout.zones.get
        return frozenset(
            node
            for holder, nodes in holders.items()
            for node in nodes
            if has_home or site_of(holder) in (site_of(node), site_of(self._me))
        )
