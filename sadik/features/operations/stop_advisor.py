"""Answers ``sadik can-stop``: gathers which processes are available, and explains why a stop must wait.

``stop_check.py`` decides whether a stop costs a quorum, and ``stop_claims.py`` tells which other nodes are
about to stop. A node may have several processes, each with its own ``NodeId``; the first has the node's name.
A node is *terminating* once its stop hook has announced that it will be stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from sadik.comms.peers import Peers
from sadik.errors import InvalidRequest
from sadik.features.operations.bucket_summaries import describe_bucket, sample_buckets
from sadik.features.operations.stop_check import Availability, UnsafeStop, losses
from sadik.features.operations.stop_claims import StopClaims
from sadik.features.processes import whole_nodes
from sadik.ids import NodeId, node_of
from sadik.members.membership import Membership
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.coordinator.routing_inputs import Topology

Overview = Mapping[str, Any]
"""The document of ``/v1/overview``: its ``time_ms``, and ``nodes`` with the ``report`` of each, or None."""

_LISTED_MAX: Final = 3
"""The maximum number of buckets, and of broken links, that the refusal of a stop lists."""
_REPORT_AGE_MAX_MS: Final = 3000
"""The maximum age of a node's report in the overview."""


class Impairments(NamedTuple):
    """The processes that cannot join quorums, and those that lack acknowledged writes, with the reasons."""

    down: dict[NodeId, str]
    behind: dict[NodeId, str]


class StopAdvisor:
    """Tells an operator or a stop hook whether a node may be stopped.

    Args:
        topology: Gives the broken links, and the *indirect* processes, to which only peers have a link.
    """

    def __init__(
        self,
        members: Membership,
        peers: Peers,
        buckets: BucketRegistry,
        stops: StopClaims,
        topology: Callable[[], Topology],
    ) -> None:
        self._members = members
        self._peers = peers
        self._buckets = buckets
        self._stops = stops
        self._topology = topology

    async def can_stop(
        self, node: str, overview: Overview, names_buckets: bool = True, *, is_terminating: bool = False
    ) -> dict[str, Any]:
        """Check whether a node may be stopped now, given a recent overview of the cluster.

        Args:
            node: The node to check; empty for this one.
            names_buckets: False for a user who may not read all buckets.
            is_terminating: ``node`` is this one, and stops after a success or a permanent refusal. The checks
                of other nodes then count it as stopping.
        Raises:
            InvalidRequest: The node is not a member.
            UnsafeStop: Some bucket would lose a quorum.
        """
        name = NodeId(node or node_of(self._members.me))
        if name not in self._members.present():
            raise InvalidRequest(f"node {name} is not a member of the cluster")
        check = partial(self._check_stop, name, overview, names_buckets)
        if is_terminating:
            refusal = await self._stops.acquire(check, terminating_nodes(overview))
        else:
            refusal = check(await self._stops.stopping(terminating_nodes(overview)))
        if refusal:
            raise refusal
        return {"node": name, "can_stop": True}

    def _check_stop(
        self, name: NodeId, overview: Overview, names_buckets: bool, stopping: Mapping[NodeId, str]
    ) -> UnsafeStop | None:
        """Return the reason why a node must not stop together with the processes ``stopping``, if any."""
        layout = self._members.view.layout
        availability, reasons = self._availability(overview)
        buckets = self._buckets_to_check().items()
        find_losses = partial(losses, name, layout, availability, buckets, also_stopping=stopping)
        lost = [
            f"{describe_bucket(self._buckets, bucket) if names_buckets else 'a bucket'} with {what}"
            for bucket, what in islice(find_losses(), _LISTED_MAX)
        ]
        if not lost:
            return None
        outcome = f"stopping {name} leaves {', '.join(lost)}"
        if layout.is_settled and not any(find_losses(only_temporary=True)):
            return UnsafeStop(f"{outcome}, even with all nodes up", is_permanent=True)
        reasons |= {process: stopping[process] for process in sorted(stopping) if process in availability.up}
        causes = self._temporary_causes(name, availability, reasons)
        # If the whole cluster is shutting down, no node will come back, so waiting would only delay each
        # stop.
        if self._are_all_terminating(overview):
            causes.append("all running nodes are terminating")
            return UnsafeStop("; ".join([outcome, *causes]), is_permanent=True)
        return UnsafeStop("; ".join([outcome, *causes]))

    def _member_entries(self) -> list[dict[str, Any]]:
        """Return the state of each process that has not left the cluster."""
        present = self._members.present()
        return [member for member in self._members.members() if member["node"] in present]

    def _availability(self, overview: Overview) -> tuple[Availability, dict[NodeId, str]]:
        """Return which processes can take part in quorums, and the reason for each one that falls short."""
        down, behind = impairments(self._member_entries(), overview, self._peers.limits.extra_ms())
        not_voting = non_voters(overview)
        view, topology, link_refusals = self._members.view, self._topology(), self._members.refusals()
        for process, is_up in zip(view.nodes, view.up, strict=True):
            if process in topology.indirect:
                if not self._peers.is_up(process):
                    down[process] = f"{process} cannot report to {self._members.me}"
            elif not is_up:
                down.setdefault(process, link_refusals.get(process, f"{process} is starting or stopping"))
        up = self._members.present() - down.keys()
        return Availability(up, behind, not_voting, topology.broken), not_voting | down | behind

    def _buckets_to_check(self) -> dict[bytes, BucketProperties]:
        # Buckets with the same properties have the same quorums, so one stands for all of them.
        buckets = {name: properties for properties, name in sample_buckets(self._buckets).items()}
        # A bucket whose N is being changed has its own replicas in the layout, so it is checked by name.
        for resized in self._members.view.layout.resized:
            buckets[resized.bucket] = self._buckets.get(resized.bucket).properties
        # Without any bucket, check the one that a first write would create.
        return buckets or {b"0": BucketProperties()}

    def _temporary_causes(
        self, name: NodeId, availability: Availability, reasons: Mapping[NodeId, str]
    ) -> list[str]:
        """List what the stop of ``name`` could wait for: other processes, links, and rebalancing."""
        others = [reason for process, reason in reasons.items() if name not in (process, node_of(process))]
        causes = list(dict.fromkeys(others))
        links = sorted(" and ".join(sorted(ends)) for ends in availability.broken_links)
        causes += [f"{ends} have no working link" for ends in links[:_LISTED_MAX]]
        if not self._members.view.layout.is_settled:
            causes.append("rebalancing is in progress")
        return causes

    def _are_all_terminating(self, overview: Overview) -> bool:
        alive = [NodeId(member["node"]) for member in self._member_entries() if member["state"] == "alive"]
        running_nodes = {node_of(process) for process in (*alive, *self._topology().indirect)}
        return running_nodes <= terminating_nodes(overview)


def impairments(members: Iterable[Mapping[str, Any]], overview: Overview, extra_ms: int = 0) -> Impairments:
    """Return the processes that are down or behind, by their states and their reports.

    Args:
        members: The present state of each process.
        extra_ms: The time that slow links add to the age of the reports.
    """
    down: dict[NodeId, str] = {}
    behind: dict[NodeId, str] = {}
    reports = {
        process["node"]: process["report"]
        for process in whole_nodes.processes(overview["nodes"])
        if process["report"]
    }
    hinted = {node_of(owner["owner"]) for report in reports.values() for owner in report["hints"]["owners"]}
    for member in members:
        name = member["node"]
        report = reports.get(name)
        if member["state"] != "alive":
            down[name] = f"{name} is down"
        elif report is None:
            down[name] = f"{name} has not reported yet"
        elif not report["status"]["writable"]:
            down[name] = f"{name} refuses writes"
        elif node_of(name) in hinted:
            behind[name] = f"{name} is still receiving hints"
        elif not report["repair"].get("complete", True):
            behind[name] = f"{name} has lost data, which the other replicas are restoring"
        elif overview["time_ms"] - member["since_ms"] < _REPORT_AGE_MAX_MS + extra_ms:
            # Other nodes may have stored hints for it after their reports.
            behind[name] = f"{name} has only just come back"
    return Impairments(down, behind)


def non_voters(overview: Overview) -> dict[NodeId, str]:
    """Return the processes that cannot confirm writes in a strongly consistent partition, with reasons."""
    return {
        process["node"]: f"{process['node']} is not up to date in a strongly consistent bucket"
        for process in whole_nodes.processes(overview["nodes"])
        if process["report"] and process["report"].get("exact", {}).get("behind")
    }


def terminating_nodes(overview: Overview) -> set[NodeId]:
    """The nodes whose stop hooks have announced that they will be stopped."""
    return {node["node"] for node in overview["nodes"] if (node["report"] or {}).get("is_terminating")}
