"""Rebalancing reports: the gossiped progress of each node, which decides when the layout may advance.

Each node reports the newest layout step under which it coordinates all requests, and the members to which it
has no link. ``node/rebalancing/service.py`` takes the next step once every node has applied the current one.
So connected nodes are at most one step apart, and their quorums intersect.

The others do not wait for a disconnected node, because it cannot take part in their quorums: when its link
comes back, it learns of the layout before any request. There is one exception. If the disconnected nodes are
a majority of some partition's replicas, they could serve requests among themselves, so the layout does not
advance.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec
import numpy as np

from sadik.decoding import DECODE_ERRORS
from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.members.copies import Copies, in_order, sites_of
from sadik.members.layout import Layout, owners_of
from sadik.members.plan import gains, owners_change
from sadik.members.records import NodeRecordTable


class RebalancingReport(msgspec.Struct, frozen=True, array_like=True):
    """A node's report on its own progress through a change of the layout.

    Attributes:
        incarnation, number: The node's incarnation, and a count within the incarnation. Of two reports the
            later one counts.
        mark: ``Layout.mark`` by which all of its requests are coordinated.
        unlinked: Members that it has no link to, sorted.
        is_whole: Whether the node has all data that the layout of ``mark`` gives it. For a settled layout it
            has no other data either.
    """

    node: NodeId
    incarnation: int
    number: int
    mark: int
    unlinked: tuple[NodeId, ...] = ()
    is_whole: bool = False


class CopiesChange(NamedTuple):
    """The N of some buckets after a layout change (``copies``), and before it."""

    copies: Copies
    before: Copies


_DECODER: Final = msgspec.msgpack.Decoder(list[RebalancingReport])


class RebalancingReports(NodeRecordTable[RebalancingReport]):
    """The last report of each node; shared by gossip."""

    name: Final = "moves"

    def __init__(self) -> None:
        super().__init__(_rank)

    def put(self, report: RebalancingReport) -> bool:
        """Store a report if it is later than the known one; returns True if it is."""
        return self._join([report])

    def is_whole(self, node: NodeId, mark: int) -> bool:
        """Whether a node has reported ``is_whole`` for this step of the layout, or for a later one."""
        report = self.get(node)
        return report is not None and report.mark >= mark and report.is_whole

    def merge(self, data: bytes) -> bool:
        """Merge another node's export; returns True if that was anything new.

        Raises:
            ProtocolError: Malformed data, or too many reports; nothing is changed.
        """
        try:
            reports = _DECODER.decode(data)
        except DECODE_ERRORS as error:
            raise ProtocolError(f"invalid rebalancing reports: {error}") from None
        return self._merge(reports, "rebalancing reports")


def _rank(report: RebalancingReport) -> tuple[int, int, bytes]:
    return report.incarnation, report.number, msgspec.msgpack.encode(report)


def waits_for(
    layout: Layout,
    reports: RebalancingReports,
    members: Collection[NodeId],
    changes: Collection[CopiesChange],
) -> str:
    """Return why the layout cannot take its next step, or ``""`` if enough nodes are ready.

    Args:
        members: All nodes that have not left the cluster. Nodes outside the layout count, because they may
            coordinate reads for clients, too.
        changes: The result of ``changes_of``.
    """
    by_node = {node: reports.get(node) for node in sorted(members)}
    applied = {node: report for node, report in by_node.items() if report and report.mark >= layout.mark}
    if not applied:
        return "no node has applied the layout yet"
    if not (late := [node for node in by_node if node not in applied]):
        return ""
    away = _connected_to(late, applied)
    if len(away) == len(by_node):
        return f"node {late[0]} has not applied layout {layout.version} yet"
    return missing_majority(layout, away, changes)


def _connected_to(nodes: Collection[NodeId], reports: Mapping[NodeId, RebalancingReport]) -> set[NodeId]:
    """These nodes, and all nodes that report a direct or indirect link to one of them."""
    connected = set(nodes)
    while more := {
        node
        for node, report in reports.items()
        if node not in connected and not connected <= {*report.unlinked}
    }:
        connected |= more
    return connected


def changes_of(layout: Layout, copies: Collection[Copies]) -> list[CopiesChange]:
    """Return the distinct pairs of new and old numbers of copies, for all buckets.

    Args:
        copies: The copies of every bucket.
    """
    changes = {CopiesChange(n, n) for n in {layout.replicas, *copies}}
    changes |= {CopiesChange(resized.after, resized.before) for resized in layout.resized}
    return sorted(changes, key=lambda change: (in_order(change.copies), in_order(change.before)))


def missing_majority(layout: Layout, away: Collection[NodeId], changes: Collection[CopiesChange]) -> str:
    """Describe a moving partition with most of its old or new replicas in ``away``; ``""`` for none."""
    for change in changes:
        changing = list(changing_partitions(layout, change))
        for side, copies in ((layout, change.copies), (layout.before, change.before)):
            if side is None or not side.nodes:
                continue
            is_away = np.array([name in away for name in side.names], dtype=np.bool_)
            replicas = owners_of(side, copies)
            lost = is_away[replicas[changing]].sum(axis=1) > replicas.shape[1] // 2
            if lost.any():
                partition, names = changing[int(lost.argmax())], ", ".join(sorted(away))
                return f"most replicas of partition {partition} are on nodes that are down: {names}"
    return ""


@lru_cache(maxsize=32)
def changing_partitions(layout: Layout, change: CopiesChange) -> tuple[int, ...]:
    """Partitions whose replicas are other nodes than before, ascending."""
    if layout.before is None:
        return ()
    return tuple(owners_change(layout.before, layout, change.copies, change.before))


@lru_cache(maxsize=32)
def incoming(layout: Layout, change: CopiesChange) -> Mapping[NodeId, Sequence[int]]:
    """Return for each node the partitions that it must fetch or compare, ascending, for one change of N.

    Afterwards the node has all data that a read quorum of the old replicas has. These are the partitions of
    which it is a new replica. If the number of replicas falls, in total or in a site, they are also those
    that it keeps, because a quorum of the remaining replicas need not intersect every old quorum.
    """
    before = layout.before
    if before is None:
        return {}
    now = _copies_by_site(layout, change.copies)
    if any(now.get(site, 0) < count for site, count in _copies_by_site(before, change.before).items()):
        before = Layout.empty(layout.partitions)
    return gains(before, layout, change.copies, change.before)


def _copies_by_site(layout: Layout, copies: Copies) -> dict[str, int]:
    """Number of a key's replicas in each site. Replicas that may be in any site are under an empty name."""
    if isinstance(copies, int):
        return {"": min(copies, len(layout.processes))}
    nodes = Counter(node.zone for node in layout.by_node.nodes)
    return {site: min(count, nodes[site]) for site, count in sites_of(copies).items()}
