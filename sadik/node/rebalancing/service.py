"""Rebalancing (Dynamo 4.9): takes this node through a layout change, while clients read and write.

**Purpose.** After a commit, new replicas must get their partitions, and former replicas must remove theirs.
Every node runs the same loop, and there is no leader.

**Messages.** A *mark* (``Layout.mark``) is a number that identifies a layout and its step. Each node gossips
a report (``members/rebalancing_reports.py``) with the mark under which it coordinates all requests, and
whether it has completed its own work for that step (``is_whole``). The first node that has the necessary
reports advances the layout, and gossip spreads it. ``copying.py`` and ``cleanup.py`` transfer the data.

**States.** The layout takes three steps (``members/layout.py``)::

    step      reads ask     writes need   ``is_whole`` means              the layout advances
    COPYING   old replicas  both quorums  new partitions are fetched      when all receivers report that
    SWITCHED  new replicas  both quorums  nothing                         when the nodes report the step
    SETTLED   new replicas  new quorum    former partitions are removed

The fetch begins once the nodes have reported COPYING. The cleanup begins as soon as the layout is settled.

**Invariants.**

* A node reports COPYING or SWITCHED only after its earlier requests have ended, and the layout is on its
  disk. Connected nodes are thus at most one step apart, and their quorums intersect.
* A new replica reports a partition complete only after a comparison with at least one old replica of every
  possible write quorum. It does not wait for old replicas that have left the cluster.
* A former replica removes a key only after a current replica has it on disk.

Buckets differ in their replication factor N (``Copies``), and so in their replicas. The work is therefore
done once for each N. A ``CopiesChange`` names one such N before and after the change.

The layout may name nodes that have left the cluster, for example by ``sadik remove``. ``Membership`` has
three sets::

    present()   the members that have not left, whether they are up or down
    linked()    the other nodes to which this node has a link
    absent()    the other present members without a link

``View.up`` and ``View.down`` are stricter about links, and this file uses them only to word messages.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from itertools import product
from typing import Final, NamedTuple

import numpy as np

from sadik.env.awaiting import end, woken
from sadik.env.clock import Clock
from sadik.env.listeners import Listeners
from sadik.ids import NodeId, node_of
from sadik.members.copies import in_order
from sadik.members.layout import COPYING, Layout, owners_of
from sadik.members.membership import Membership
from sadik.members.rebalancing_reports import CopiesChange, changes_of, incoming, missing_majority, waits_for
from sadik.members.view import View
from sadik.node.background import BackgroundWorker
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.quorums import selection, site_quorums
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of
from sadik.node.rebalancing.cleanup import PartitionCleanup
from sadik.node.rebalancing.copying import PartitionFetcher
from sadik.node.rebalancing.progress import RebalancingMeter
from sadik.node.rebalancing.statistics import RebalancingStatistics
from sadik.node.throttle import Throttle

CLEANED_UP: Final = "returned"
"""The name under which ``_cleaned_mark`` is on disk, so it must not change."""

_POLL_S: Final = 0.2
"""The interval at which a waiting step checks the reports of other nodes."""
_RETRY_S: Final = 1.0
"""The pause before cleanup retries the keys that were written meanwhile, or not handed over."""
_LATE_S: Final = 10.0
"""Requests that were coordinated by the previous layout may arrive for this long after a step."""
_REST_S: Final = 60.0
"""The interval between two searches for keys that arrived after their cleanup, for example in a hint."""
_NO_MARK: Final = -1


class _StepStart(NamedTuple):
    """The layout's present step, the number of its first view, and the time of that view."""

    mark: int
    view_number: int
    at_ns: int


class RebalancingService(BackgroundWorker):
    """Runs this node's part of each rebalancing, and advances the layout when all nodes are ready.

    Args:
        throttle: Throttles the copying and the cleanup.
        oldest_view: Returns the number of the oldest view that a request in flight still uses.
        sync_layout: Returns once the layout is on disk.
        has_hints_for_only_replica: Returns whether this node has undelivered hints for a key's only replica.
            It reports its cleanup as unfinished meanwhile. Otherwise that replica would purge tombstones at
            once, and a hint could then resurrect a value.
        blocker: Returns why a strongly consistent bucket keeps this node from finishing its copy, or ``""``.
        stored: The last values given to ``persist``, by name.
        persist: Keeps a small value across restarts.
    Attributes:
        waits: A description of what the next step waits for, or empty.
        on_loss: Called when this node takes over a partition whose old replicas have all left the cluster.
            It is called for each such partition at each attempt, so listeners must be idempotent.
    """

    def __init__(
        self,
        *,
        members: Membership,
        buckets: BucketRegistry,
        fetcher: PartitionFetcher,
        cleanup: PartitionCleanup,
        throttle: Throttle,
        oldest_view: Callable[[], int],
        sync_layout: Callable[[], Awaitable[None]],
        has_hints_for_only_replica: Callable[[], bool],
        blocker: Callable[[], str],
        meter: RebalancingMeter,
        clock: Clock,
        stored: Mapping[str, bytes],
        persist: Callable[[str, bytes], None],
    ) -> None:
        super().__init__("moves")
        self.waits = ""
        self._has_hints_for_only_replica, self._blocker = has_hints_for_only_replica, blocker
        self._meter = meter
        self.on_loss: Listeners[[]] = Listeners()
        self._members = members
        self._buckets = buckets
        self._fetcher = fetcher
        self._cleanup = cleanup
        self._throttle = throttle
        self._oldest_view = oldest_view
        self._sync_layout = sync_layout
        self._clock = clock
        self._persist = persist
        self._step_start = _StepStart(_NO_MARK, view_number=-1, at_ns=0)
        # Each of these facts holds only while it equals the layout's mark, so a new step resets them all.
        #
        #   fact                  this node                                   set by
        #   _fetched_mark         has fetched all of its new partitions       `_fetch_all`
        #   _cleaned_mark         has removed all of its former partitions    `_clean_up`
        #   _rescan_wanted_mark   was asked for another cleanup of all keys   `ensure_cleaned_up`
        #   _rescan_done_mark     has completed that one                      `_clean_up`
        self._fetched_mark = self._rescan_wanted_mark = self._rescan_done_mark = _NO_MARK
        self._cleaned_mark = int.from_bytes(stored.get(CLEANED_UP, b""), "big")
        # Why the last fetch has not finished, under the mark of its layout. It has at most one entry.
        self._incomplete_reasons: dict[int, str] = {}
        # The last layout that has changed the N of buckets.
        self._resizing: Layout | None = None
        self._wake = asyncio.Event()
        self._fetching: asyncio.Task[None] | None = None
        buckets.on_resize.subscribe(self._fetch_again)

    def on_view(self, view: View) -> None:
        """Note a new view, and wake the loop."""
        if view.layout.mark != self._step_start.mark:
            self._step_start = _StepStart(view.layout.mark, view.number, self._clock.monotonic_ns())
            self._meter.on_layout(view.layout)
            self._wake.set()

    def limit(self, bytes_per_second: int) -> None:
        """Limit the rate at which this node sends and receives rebalancing data; 0 means no limit."""
        self._throttle.limit(bytes_per_second)

    async def _run(self) -> None:
        while True:
            self._wake.clear()
            await woken(self._wake, await self._step())

    def _on_error(self, error: Exception) -> float:
        self.waits = f"node {self._members.me}: {error}"
        return super()._on_error(error)

    async def _step(self) -> float:
        """Do this node's work for the layout's present step; returns the seconds until the next call."""
        layout = self._members.view.layout
        self._resize(layout)
        if layout.is_settled:
            self.waits = ""
            pause_s = await self._clean_up(layout)
            is_cleaned_up = self._cleaned_mark == layout.mark and not self._has_hints_for_only_replica()
            self._members.report(layout.mark, is_whole=is_cleaned_up)
            return pause_s
        # A write that was routed before this step goes only to the replicas of its time. If this node
        # reported the step now, a new replica could finish its copy before that write arrives, and miss it.
        if self._oldest_view() < self._step_start.view_number:
            self.waits = f"node {self._members.me} still has earlier requests in flight"
            return _POLL_S
        if any(bucket.has_prepared_copy for bucket in self._buckets.converting.values()):
            # The conversion's staged copy is on the old replicas, and may still replace the bucket.
            self.waits = "a bucket conversion is still undecided; see `sadik doctor`"
            return _POLL_S
        # Other nodes rely on the report, so the layout must be on disk first. After a power failure this node
        # could otherwise coordinate under the previous step again.
        await self._sync_layout()
        self._members.report(layout.mark, is_whole=self._fetched_mark == layout.mark)
        # Wait for the other nodes' reports. In COPYING the fetch may begin only then, because a write of a
        # node that has not reported might reach neither the copied pages nor this node.
        self.waits = waits_for(layout, self._members.reports, self._members.present(), self._changes(layout))
        if self.waits:
            return _POLL_S
        if layout.step == COPYING:
            if self._fetched_mark != layout.mark:
                # Show the reason of the last attempt until the next one has ended.
                self.waits = self._incomplete_reasons.get(layout.mark, "")
                await self._fetch(layout)
            if self._fetched_mark != layout.mark:
                return _POLL_S
            self._members.report(layout.mark, is_whole=True)
            self.waits = self._stopped_receiver(layout)
            # The next step sends reads to the new replicas, so all of them must have their data.
            if self._incomplete_nodes(layout):
                return _POLL_S
        # The resulting view wakes this loop. For a large layout, that view takes a while to compute.
        self._members.advance(layout)
        return _POLL_S

    def _resize(self, layout: Layout) -> None:
        """Apply a layout's changes of N to the buckets.

        Two concurrent commits may yield layouts with the same version and different targets, of which gossip
        keeps one. If this node has applied the other one, its changes are undone first.
        """
        last = self._resizing
        if last is not None and last.version == layout.version and last.target != layout.target:
            for resized in last.resized:
                self._buckets.resize(resized.bucket, resized.before, layout.mark)
            self._resizing = None
        if layout.resized:
            self._resizing = layout
        for resized in layout.resized:
            self._buckets.resize(resized.bucket, resized.after, layout.mark)

    def _changes(self, layout: Layout) -> list[CopiesChange]:
        """Return the old and new N of each group of buckets that this layout may have to copy."""
        return changes_of(layout, self._buckets.replica_counts())

    def _incomplete_nodes(self, layout: Layout) -> list[NodeId]:
        """The nodes that have not fetched all of their new partitions yet."""
        receivers = {node for change in self._changes(layout) for node in incoming(layout, change)}
        return [node for node in sorted(receivers) if not self._members.reports.is_whole(node, layout.mark)]

    def _stopped_receiver(self, layout: Layout) -> str:
        """Describe a node that blocks the rebalancing because it is down; ``""`` if there is none."""
        down = [node for node in self._incomplete_nodes(layout) if node in self._members.view.down]
        return f"node {down[0]} is down, and does not have all of its data yet" if down else ""

    def obstacle(self, layout: Layout, given_up: Collection[NodeId] = ()) -> str:
        """Return why the nodes that are down keep a current or planned rebalancing from finishing, or ``""``.

        This only advises operators, and predicts the waits of ``_step`` and ``_fetch_all``.

        Args:
            given_up: These nodes will cease to be members, so nothing waits for their data.
        """
        members, before = self._members, layout.before
        # The nodes that can neither send nor receive data now. They include former members and `given_up`.
        unlinked = {*layout.all_nodes} - {members.me, *members.linked()}
        if before is None or not unlinked:
            return ""
        # The rebalancing waits only for the unlinked nodes that remain members.
        awaited = members.absent() - {*given_up}
        changes = self._changes(layout)
        if (reason := missing_majority(layout, awaited, changes)) or layout.step != COPYING:
            return reason
        receivers = self._incomplete_nodes(layout)
        if stopped := sorted(unlinked.intersection(receivers)):
            return f"data must be copied to nodes that are down: {', '.join(stopped)}"
        for change, node in product(changes, receivers):
            # Check whether a receiver could miss a write, because it cannot sync with some old replicas.
            old, new = _replicas(layout, change, incoming(layout, change).get(node, ()))
            for partition, nodes in old.items():
                unsynced = [replica for replica in nodes if replica in unlinked]
                waited = sorted(awaited.intersection(nodes))
                if waited and self._may_miss_write(layout, change, node, unsynced, nodes, new[partition]):
                    return f"some writes may be only on nodes that are down: {', '.join(waited)}"
        return ""

    def _may_miss_write(
        self,
        layout: Layout,
        change: CopiesChange,
        receiver: NodeId,
        unsynced: list[NodeId],
        old: list[NodeId],
        new: list[NodeId],
    ) -> bool:
        """Return True if a new replica may lack an acknowledged write of some bucket.

        Args:
            unsynced: The old replicas that ``receiver`` has not synced with.
            old, new: All replicas of the partition before and after the change.
        """
        # The distinct properties of the buckets with this N, each of which may have its own W.
        in_use = [p for p in self._buckets.distinct_properties() if p.n == change.copies]
        quorums = [
            quorum_sizes_of(properties, None, len(old)) for properties in in_use or [BucketProperties()]
        ]
        site_of = layout.zones
        unsynced_sites = [site_of[node] for node in unsynced]
        old_sites = [site_of[node] for node in old]
        new_sites = [site_of[node] for node in new]
        return any(
            _may_hold_write_quorum(sizes, site_of[receiver], unsynced_sites, old_sites, new_sites)
            for sizes in quorums
        )

    def is_over(self) -> bool:
        """Return True if the layout is settled, and all other members have completed their cleanup."""
        layout, reports = self._members.state.layout, self._members.reports
        return layout.is_settled and all(
            reports.is_whole(node, layout.mark) for node in self._members.present() - {self._members.me}
        )

    def ensure_cleaned_up(self) -> bool:
        """Start another cleanup of all keys, once per layout. Returns True when it has finished.

        A tombstone purge proof polls this, because a late request may have left a value here after the first
        cleanup, which no delete reaches. The proof calls this only after its DRAIN step, which has ended all
        such requests and hints (``purging/leader.py``). So this cleanup need not wait for ``_LATE_S``.
        """
        mark = self._members.state.layout.mark
        if self._rescan_wanted_mark != mark:
            self._rescan_wanted_mark = mark
            self._wake.set()
        return self._rescan_done_mark == mark

    # Statistics.

    @property
    def bytes_per_second_max(self) -> int:
        """The limit on the rate of rebalancing data; 0 means no limit."""
        return self._throttle.bytes_per_second_max

    def statistics(self) -> RebalancingStatistics:
        """Return a snapshot of this node's progress in the rebalancing."""
        layout = self._members.state.layout
        return self._meter.statistics(
            layout,
            self._changes(layout),
            is_fetched=self._fetched_mark == layout.mark,
            waits=self.waits,
            bytes_per_second_max=self.bytes_per_second_max,
        )

    # Fetching.

    def _fetch_again(self) -> None:
        """Restart the fetch after a bucket's N has changed.

        Buckets are fetched in groups by their N. One that moves from a group still to be fetched into a
        finished one would be in no copy. This withdraws an earlier report of completion. If another node has
        already advanced the layout on that report, anti-entropy brings what the bucket's replicas lack.
        """
        self._fetched_mark = _NO_MARK
        if self._fetching is not None:
            self._fetching.cancel()

    async def _fetch(self, layout: Layout) -> None:
        """Fetch this node's new partitions, unless the layout changes meanwhile."""
        work = self._fetching = asyncio.create_task(self._fetch_all(layout), name="copying")
        try:
            while not work.done() and self._members.state.layout.mark == layout.mark:
                self._members.report(layout.mark, is_whole=False)
                self._meter.sample_rate()
                await asyncio.wait({work}, timeout=_POLL_S)
        finally:
            work.cancel()
        self._meter.reset_rate()
        await end(work)

    async def _fetch_all(self, layout: Layout) -> None:
        """Fetch all new partitions. Sets ``_fetched_mark`` on success, and otherwise notes the reason."""
        me = self._members.me
        present = self._members.present()
        site_of = layout.zones
        names = self._members.view.site_names
        # Number the sites by distance. A site that the view does not list comes last.
        sites = {node: (*names, site).index(site) for node, site in site_of.items()}
        for change in self._changes(layout):
            if not (partitions := incoming(layout, change).get(me, ())):
                continue
            old, new = _replicas(layout, change, partitions)
            # If a partition is new to this site, only one replica copies it across the WAN. The others wait
            # for that neighbour, and then copy from it. The neighbour always has a smaller name than this
            # node, for every partition and N, so the waits form no cycle. An unlinked one is not waited for.
            neighbours = selection.first_at_new_site(me, old, new, site_of)
            for node in sorted({*neighbours.values()} & {*self._members.linked()}):
                if not self._members.reports.is_whole(node, layout.mark):
                    self._incomplete_reasons = {
                        layout.mark: f"waiting for node {node} to copy the data to this site"
                    }
                    return
            compared = await self._fetcher.fetch_partitions(
                layout.mark, change.copies, old, sites, neighbours
            )
            for partition, nodes in old.items():
                # If all old replicas have left the cluster, their data is lost.
                still_members = [node for node in nodes if node in present]
                if not still_members:
                    self.on_loss()
                unsynced = [node for node in nodes if node not in compared.get(partition, ())]
                # Wait only while some old replica that is still a member remains to be compared, and the
                # uncompared ones could hold a write quorum by themselves.
                if not present.isdisjoint(unsynced) and self._may_miss_write(
                    layout, change, me, unsynced, nodes, new[partition]
                ):
                    old_names = ", ".join(nodes)
                    why = f"partition {partition} has not yet been synced with enough of {old_names}"
                    why += self._advice(layout, still_members)
                    self._incomplete_reasons = {layout.mark: why}
                    return
        if why := self._blocker():
            # A strongly consistent bucket waits for its new replicas, and the operator needs the cause.
            self._incomplete_reasons = {layout.mark: self._stopped_receiver(layout) or why}
            return
        self._fetched_mark = layout.mark

    def _advice(self, layout: Layout, nodes: Sequence[NodeId]) -> str:
        """Advice for the operator on old replicas that are down, to append to a message."""
        view = self._members.view
        down = [node for node in nodes if not view.up[view.nodes.index(node)]]
        if not down:
            return ""
        if staying := [node for node in down if node_of(node) in layout.names]:
            return f": start {' and '.join(staying)}, or roll back with `sadik plan --revert`"
        removals = " and ".join(f"`sadik remove {node_of(node)}`" for node in down)
        return f": start {' and '.join(down)}, or abandon data that has no other replica with {removals}"

    # Cleanup.

    async def _clean_up(self, layout: Layout) -> float:
        """Remove the keys of which this node is no replica; returns the seconds until the next call.

        Each call is one pass. Until the cleanup of a layout is complete, and for ``ensure_cleaned_up``, it
        checks all keys, because buckets differ in their N. Otherwise it checks only the partitions that this
        node holds for no bucket.
        """
        late_until_ns = self._step_start.at_ns + int(_LATE_S * 1e9)
        began_ns = self._clock.monotonic_ns()
        view = self._members.view
        factors = sorted(self._buckets.replica_counts(), key=in_order)
        # By N, a mask of the partitions of which this node is not a replica.
        foreign_by_n = {n: (view.targets(n).primaries != view.me).all(axis=1) for n in factors}
        foreign_for_all = np.all([*foreign_by_n.values()], axis=0)
        # `ensure_cleaned_up` has asked for a second cleanup under this layout, which is not done yet.
        rescans = self._rescan_wanted_mark == layout.mark and self._rescan_done_mark != layout.mark
        scans_all = rescans or self._cleaned_mark != layout.mark
        is_done = True
        for n, is_foreign in foreign_by_n.items():
            foreign = np.flatnonzero(is_foreign if scans_all else foreign_for_all).tolist()
            if foreign:
                replicas_of = partial(view.preference, count=view.effective_n(n), copies=n)
                emptied = await self._cleanup.clean_up(n, foreign, replicas_of)
                if len(emptied) != len(foreign):
                    is_done = False
        if not is_done or self._members.state.layout.mark != layout.mark:
            return _RETRY_S
        if rescans:
            self._rescan_done_mark = layout.mark
        if self._cleaned_mark != layout.mark:
            # A request under the previous layout may write to a partition that this pass has already cleaned.
            # So only a pass that has begun after `_LATE_S` completes the cleanup.
            if began_ns < late_until_ns:
                return max(0, late_until_ns - self._clock.monotonic_ns()) / 1e9
            self._cleaned_mark = layout.mark
            self._persist(CLEANED_UP, layout.mark.to_bytes(8, "big"))
        return _REST_S


def _replicas(
    layout: Layout, change: CopiesChange, partitions: Sequence[int]
) -> tuple[dict[int, list[NodeId]], dict[int, list[NodeId]]]:
    """Return the old and the new replicas of some partitions."""
    before = layout.before
    assert before is not None, "fetching requires a previous layout"
    replicas, new_replicas = owners_of(before, change.before), owners_of(layout, change.copies)
    old = {row: [before.names[number] for number in replicas[row].tolist()] for row in partitions}
    new = {row: [layout.names[number] for number in new_replicas[row].tolist()] for row in partitions}
    return old, new


def _may_hold_write_quorum(
    sizes: QuorumSizes, own: str, unsynced: list[str], old: list[str], new: list[str]
) -> bool:
    """Return True if the unsynced old replicas may hold a write quorum that matters to a new replica.

    With local write quorums, a site's writes stay with that site's replicas. So another site matters only if
    it loses replicas, or if the new replica's own site had none.

    Args:
        own: The site of the new replica.
        unsynced, old, new: The sites of the unsynced replicas, of all old ones, and of all new ones.
    """
    # A negative `w` stands for a quorum that is counted by site, such as `w=local`. Otherwise every
    # acknowledged write is on at least `acknowledged_min` replicas.
    if sizes.w >= 0:
        return len(unsynced) >= sizes.acknowledged_min
    sites = site_quorums.sites_with_quorum(unsynced, old)
    return any(site == own or own not in old or new.count(site) < old.count(site) for site in sites)
