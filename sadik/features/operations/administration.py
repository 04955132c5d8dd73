"""Operator commands: members, layout, hints and repair, through any node of the cluster.

The HTTP API calls ``Administration``. Each method returns a JSON-compatible document, which the API serves
and the command line displays.

A layout change takes three calls: ``stage`` collects changes, ``plan`` previews their effect, and ``commit``
has a majority agree on the new layout, after which rebalancing begins. A plan can have these findings:

| finding | meaning | commit |
|---|---|---|
| ``refusal`` | the layout is impossible, or a bucket would have no replicas | refused |
| ``shortages`` | a node lacks the memory or disk for its new data | refused unless forced |
| scattered buckets | see below | refused unless forced; allowed if they are scattered already |
| ``violations`` | unmet placement constraints, and nodes that rebalancing will wait for | allowed |

``force`` lifts one refusal: that a bucket would lose its last site, if all its nodes are down.

The plan's document lists shortages and scattered buckets as ``warnings``. Cross-partition transactions are
isolated only while one node holds all keys of their bucket, and the bucket is *scattered* if none does
(``keyspace/scattering.py``).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

import msgspec

from sadik.comms.peers import Peers
from sadik.errors import InvalidRequest, Unavailable
from sadik.features.capacity import layout_shortages
from sadik.features.keyspace.scattering import at_risk, is_scattered, warning
from sadik.features.operations.bucket_summaries import describe_bucket, sample_buckets
from sadik.features.operations.rebalancing import RebalancingOverview
from sadik.features.operations.status_documents import StatusDocuments
from sadik.features.operations.stop_advisor import StopAdvisor
from sadik.features.processes import whole_nodes
from sadik.features.processes.local_processes import LocalProcesses
from sadik.ids import NodeId, node_of, process_name
from sadik.members.copies import sites_of
from sadik.members.layout_change import LayoutChange, changed_placement
from sadik.members.membership import Membership
from sadik.members.node_changes import abandon_rebalancing
from sadik.members.placements import Placement, tokens
from sadik.members.plan import LayoutPlan
from sadik.members.rebalancing_reports import changes_of, missing_majority
from sadik.node.buckets.registry import Bucket, BucketRegistry
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.node.repair.hints.store import HintStore

log = logging.getLogger("sadik.administration")

_SHORTAGE_ADVICE: Final = "free up space or add a node, or commit with --force"


class Administration:
    """Commands of an operator, carried out by this node for the whole cluster.

    Attributes:
        cut_sites: Simulates or heals a network partition between the sites of a demo cluster.
        processes: The other processes of this node. The methods for hints, repair and leaving affect only
            this process.
    """

    def __init__(
        self,
        *,
        members: Membership,
        documents: StatusDocuments,
        peers: Peers,
        buckets: BucketRegistry,
        hints: HintStore,
        anti_entropy: AntiEntropy,
        rebalancing: RebalancingOverview,
        stop_advisor: StopAdvisor,
        wait_hints: Callable[[float], Awaitable[bool]],
        sync_layout: Callable[[], Awaitable[None]],
        demoted: Callable[[], Mapping[NodeId, str]],
        cut_sites: Callable[[list[str]], dict[str, Any]],
        timeout_ms: int,
    ) -> None:
        self.cut_sites = cut_sites
        self._members = members
        self._demoted = demoted
        self._documents = documents
        self._peers = peers
        self._buckets = buckets
        self._hints = hints
        self._anti_entropy = anti_entropy
        self._rebalancing = rebalancing
        self.can_stop = stop_advisor.can_stop
        self.moves = rebalancing.document
        self.moves_of = rebalancing.document_of
        self.limit_rebalancing = rebalancing.limit
        self._wait_hints = wait_hints
        self._sync_layout = sync_layout
        self._timeout_ms = timeout_ms
        self.processes = LocalProcesses(members, peers, timeout_ms)

    # Members and layout.

    def members(self) -> dict[str, Any]:
        """All members that this node knows of."""
        return {"members": whole_nodes.members(self.member_entries())}

    def member_entries(self) -> list[dict[str, Any]]:
        """Return an entry per process of the cluster. That of a live, demoted process has the reason."""
        reasons, entries = self._demoted(), [dict(member) for member in self._members.members()]
        for entry in entries:
            if entry["state"] == "alive" and entry["node"] in reasons:
                entry["passed_over"] = reasons[entry["node"]]
        return entries

    def layout(self) -> dict[str, Any]:
        """The layout and its staged changes."""
        return self._documents.layout()

    async def tokens(self) -> dict[str, Any]:
        """All tokens of the layout; none unless its placement is ``tokens``."""
        layout = self._members.state.layout
        await self._members.compute(partial(tokens.ring_of, layout))
        return tokens.as_document(layout)

    async def plan(self, names_buckets: bool = True) -> dict[str, Any]:
        """Return the effects of committing the staged changes now. ``duration_ms`` is an estimate.

        Args:
            names_buckets: False for a user who may not read all buckets.
        """
        plan = self._with_site_refusal(await self._plan(), names_buckets=names_buckets)
        largest_transfer = plan.partition_bytes * max(plan.receives.values(), default=0)
        warnings = [f"{shortage}: {_SHORTAGE_ADVICE}" for shortage in plan.shortages]
        warnings += [
            warning(bucket.name if names_buckets else None) for bucket in self._scattered_after(plan)
        ]
        return {
            **plan.as_document(),
            **({"warnings": warnings} if warnings else {}),
            "duration_ms": self._rebalancing.takes_ms(largest_transfer),
            "under_way": await self._in_flight(),
        }

    def _scattered_after(self, plan: LayoutPlan) -> list[Bucket]:
        """Return the buckets with cross-partition transactions that are scattered in a plan's layout."""
        if not plan.changes:
            return []
        # A strongly consistent bucket is scattered in any layout, so the plan changes nothing for it.
        buckets = [bucket for bucket in at_risk(self._buckets) if not bucket.is_strong]
        return [bucket for bucket in buckets if is_scattered(bucket, plan.after)]

    async def _in_flight(self) -> str:
        """Describe the rebalancing that blocks the next commit, and what it waits for; empty if none."""
        layout = self._members.state.layout
        if layout.is_settled:
            return ""
        text = f"rebalancing for layout {layout.version} is still in progress"
        reason = (await self.moves())["waits_for"]
        return f"{text}. Blocked: {reason}" if reason else text

    async def stage(self, change: Mapping[str, Any]) -> dict[str, Any]:
        """Stage a change for the next commit.

        The change is ``{"action", "node", "capacity"?, "with"?}``, or ``{"action": "placement", "placement"?,
        "vnodes"?}``. Returns the resulting plan.

        Raises:
            InvalidRequest: The change is malformed, or does not fit the layout.
            Unavailable: As ``Membership.stage``.
        """
        is_placement = change.get("action") == "placement"
        fields = {"placement", "vnodes"} if is_placement else {"node", "capacity", "with"}
        if unknown := sorted(set(change) - {"action", *fields}):
            raise InvalidRequest(
                f"unknown field {unknown[0]!r} in a change of the {'placement' if is_placement else 'layout'}"
            )
        if is_placement:
            self._members.stage(LayoutChange.of_placement(self._placement(change)))
            return await self.plan()
        try:
            # ``LayoutChange`` is decoded from an array: action, node, capacity, host, zone and other node.
            staged = msgspec.convert(
                (
                    change.get("action"),
                    change.get("node"),
                    change.get("capacity") or 0,
                    "",
                    "",
                    change.get("with") or "",
                ),
                LayoutChange,
            )
        except msgspec.ValidationError as error:
            raise InvalidRequest(f"invalid layout change: {error}") from None
        self._members.stage(msgspec.structs.replace(staged, processes=self._joining_process_count(staged)))
        return await self.plan()

    def _placement(self, change: Mapping[str, Any]) -> Placement:
        """Return the placement that a change asks for. Without a name, keep the staged or current one."""
        name, vnodes, state = change.get("placement"), change.get("vnodes"), self._members.state
        if name is None and vnodes is None:
            raise InvalidRequest("a placement change requires 'placement' or 'vnodes'")
        if name is None:
            name = changed_placement(state.layout, state.staged).name
        return Placement.chosen(name, vnodes)

    def _joining_process_count(self, change: LayoutChange) -> int:
        """Estimate the number of processes of a joining node. The node corrects it afterwards."""
        if change.action not in ("join", "replace"):
            return 1
        node, count = change.other or change.node, 1
        states = {member["node"]: member["state"] for member in self._members.members()}
        # Count the consecutive processes that are members in the same state as the first one.
        while node in states and states.get(process_name(node, count + 1)) == states[node]:
            count += 1
        return count

    async def revert(self, force: bool = False) -> dict[str, Any]:
        """Drop the staged changes. If there are none, abandon a rebalancing that is still copying.

        Args:
            force: Also end a rebalancing without the nodes that are down, in either of its steps.
        Raises:
            QuorumMissed, Unavailable: As ``commit``.
        """
        members = self._members
        # Without ``force``, one call does only one of the two, so dropping changes never ends a rebalancing.
        abandons = force or not members.state.staged
        if members.state.staged:
            members.revert()
        if abandons and not members.state.layout.is_settled:
            lost = members.absent() if force else ()
            await abandon_rebalancing(members, self._buckets.replica_counts(), lost, self._timeout_ms)
            await self._sync_layout()
        return await self.plan()

    async def commit(self, version: int, *, force: bool, plan_name: str = "") -> dict[str, Any]:
        """Commit the staged changes as layout ``version``, which starts rebalancing.

        Args:
            plan_name: The name of the plan that the operator has seen; empty accepts any plan.
        Raises:
            InvalidRequest: The changes were planned for another version, the plan has changed since, the last
                rebalancing is not finished, a node lacks the capacity for its new data, or a bucket needs
                ``together`` or would have no replicas.
            QuorumMissed: Too few nodes of the current layout agree.
        """
        plan = await self._plan()
        if version != plan.version:
            raise InvalidRequest(
                f"stale plan: expected layout version {plan.version}, got {version}; review the plan again"
            )
        if plan_name not in ("", plan.name):
            raise InvalidRequest(
                f"the plan has changed from {plan_name} to {plan.name}; review the plan again"
            )
        if plan.changes and (in_flight := await self._in_flight()):
            raise InvalidRequest(f"{in_flight}. Commit after it has finished")
        if refusal := self._with_site_refusal(plan, force=force).refusal:
            raise InvalidRequest(refusal)
        if plan.shortages and not force:
            raise InvalidRequest(f"{plan.shortages[0]}: {_SHORTAGE_ADVICE}")
        for bucket in self._scattered_after(plan):
            if not force and not is_scattered(bucket, self._members.state.layout):
                raise InvalidRequest(f"{warning(bucket.name)}. Then commit again")
        await self._members.commit(plan, force=force)
        log.info("layout %d: %s", plan.version, plan.in_words())
        # Sync before replying, because a power cut must not bring back the previous layout.
        await self._sync_layout()
        return self.layout()

    def remove(self, node: str) -> dict[str, Any]:
        """Remove a node that is permanently down from the cluster's members.

        If the node is still in the previous layout, during rebalancing, the data that no other node has is
        given up.

        Raises:
            InvalidRequest: The node is not a member, is up, or is in the current layout.
        """
        other_processes = sorted(
            name for name in self._members.present() - {NodeId(node)} if node_of(name) == node
        )
        if up := [name for name in other_processes if name == self._members.me or self._peers.is_up(name)]:
            raise InvalidRequest(
                f"process {up[0]} is up: only a node that is permanently down can be removed"
            )
        # Remove the node's first process first. If that is allowed, the whole node has left the layout.
        for name in (NodeId(node), *other_processes):
            self._members.remove(name)
        return self.members()

    async def leave(self) -> dict[str, Any]:
        """Leave the cluster permanently. This node must no longer be in the layout.

        Raises:
            InvalidRequest: The node is in the layout, or has hints that no node would accept once it has
                left.
            Unavailable: No other node could be informed yet.
        """
        self.check_leave()
        await self._members.leave()
        return self.members()

    def check_leave(self) -> None:
        """Raise ``InvalidRequest`` if this process may not leave the cluster yet."""
        layout, node = self._members.state.layout, node_of(self._members.me)
        if node in layout.names:
            raise InvalidRequest(
                f"node {node} is still in the layout: run `sadik leave` and commit the plan first"
            )
        if node in layout.all_nodes:
            raise InvalidRequest(f"the data of node {node} is still being copied to other nodes")
        if hint_count := self._hints.statistics().present:
            raise InvalidRequest(
                f"node {node} still stores {hint_count} hints for other nodes: run `sadik hints --wait`"
            )

    async def _plan(self) -> LayoutPlan:
        """Plan the staged changes, and add ``shortages``, and ``violations`` for nodes that are down."""
        together = {name: bucket.properties for name, bucket in self._buckets.together.items()}
        statistics = await self._rebalancing.statistics_by_process(together)
        partition_bytes = max(reply.partition_bytes for reply in statistics.values())
        await self._members.plan_ahead()
        plan = self._members.plan(partition_bytes)
        usages = {process: reply.usage for process, reply in statistics.items() if reply.usage is not None}
        # Each single-partition bucket, with its data on each process that has reported its usage.
        together_data = []
        for name, properties in together.items():
            holders = [process for process in usages if name in statistics[process].buckets]
            together_data.append(
                (properties, {process: statistics[process].buckets[name] for process in holders})
            )
        return self._with_waits(replace(plan, shortages=layout_shortages(plan, usages, together_data)))

    def _with_waits(self, plan: LayoutPlan) -> LayoutPlan:
        """Add to a plan's ``violations`` how its rebalancing would wait for the nodes that are down."""
        view = self._members.view
        down = {node for node, up in zip(view.nodes, view.up, strict=True) if not up}
        if plan.refusal or not down:
            return plan
        changes = changes_of(plan.after, self._buckets.replica_counts())
        waits = [
            f"node {node} is down, and gets its data once it is back"
            for node in sorted({*map(node_of, down)} & set(plan.receives))
        ]
        if reason := missing_majority(plan.after, down, changes):
            waits.append(f"rebalancing must wait until some of the nodes that are down return: {reason}")
        return replace(plan, violations=[*plan.violations, *sorted(waits)])

    def _with_site_refusal(
        self, plan: LayoutPlan, *, names_buckets: bool = True, force: bool = False
    ) -> LayoutPlan:
        """Return the plan, with a refusal if it removes the last site of a bucket.

        Args:
            force: Give up the buckets whose nodes are all down. Their data cannot be moved first.
        """
        view = self._members.view
        zones = view.layout.zones
        remaining = {node.zone for node in plan.after.nodes}
        # The sites that have nodes now, or with ``force`` live ones. ``remaining`` are those after the plan.
        present = {zones[node] for node, up in zip(view.nodes, view.up, strict=True) if up or not force}
        if plan.refusal or present <= remaining:
            return plan
        for properties, bucket in sample_buckets(self._buckets).items():
            # Only an N that is given per site, as a string, ties a bucket to sites.
            sites = {*sites_of(properties.n)} if isinstance(properties.n, str) else set()
            if sites & present and not sites & remaining:
                subject = (
                    f"{describe_bucket(self._buckets, bucket)} (n={properties.n})"
                    if names_buckets
                    else "a bucket"
                )
                advice = "first move it to a remaining site with `sadik bucket set NAME -n`, or remove it"
                return replace(plan, refusal=f"{subject} would have no replicas: {advice}")
        return plan

    # Hints and repair.

    def hints(self) -> dict[str, Any]:
        """Return statistics on the hints that this node stores, by the node that they are for."""
        statistics = self._hints.statistics()
        return {
            "owners": [
                {
                    "owner": owner,
                    "hints": share.hints,
                    "bytes": share.bytes,
                    "oldest_ms": share.oldest_ms,
                }
                for owner, share in sorted(self._hints.owners().items())
            ],
            "stored": statistics.stored,
            "delivered": statistics.delivered,
            "expired": statistics.expired,
            "dropped": statistics.dropped,
            "bytes": statistics.bytes,
        }

    async def wait_hints(self, timeout_ms: int) -> dict[str, Any]:
        """Return once every present hint is delivered, expired or dropped.

        Raises:
            Unavailable: Hints remain after ``timeout_ms``.
        """
        if not await self._wait_hints(timeout_ms / 1000):
            raise Unavailable(f"some hints are still undelivered after {timeout_ms} ms")
        return self.hints()

    def repair(self, partition: int | None) -> dict[str, Any]:
        """Start anti-entropy now, for one partition or for all partitions of this node.

        Raises:
            InvalidRequest: There is no such partition.
        """
        if partition is not None and not 0 <= partition < self._members.view.layout.partitions:
            raise InvalidRequest(f"partition {partition} does not exist")
        self._anti_entropy.repair(partition)
        return self.repair_status()

    def repair_status(self) -> dict[str, Any]:
        """Return the progress of the current anti-entropy round, or the statistics of the last one."""
        statistics = self._anti_entropy.statistics()
        return {
            "running": statistics.running,
            "peer": statistics.peer,
            "partitions_total": statistics.round.partitions_total,
            "partitions_done": statistics.round.partitions_done,
            "partitions_unbuilt": statistics.round.unbuilt,
            "keys_compared": statistics.round.keys_compared,
            "keys_repaired": statistics.round.keys_repaired,
            "bytes": statistics.round.bytes_sent + statistics.round.bytes_received,
            "errors": list(statistics.errors),
            "complete": self._anti_entropy.is_complete,
        }
