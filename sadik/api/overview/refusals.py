"""Finds the states in which writes are refused, or go to the wrong cluster, although all nodes are up."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from sadik.api.full_node import FullNode
from sadik.api.overview.buckets import NAMED_MAX, Findings
from sadik.api.overview.report import NodeReport
from sadik.features.access.quotas import Quota
from sadik.ids import NodeId, node_of
from sadik.node.buckets import registry
from sadik.plurals import counted, plural
from sadik.shell import quoted


def cluster_refusals(node: FullNode, full_quotas: Sequence[Quota]) -> Findings:
    """Report a missing layout, and the limits of the whole cluster that are reached."""
    if not node.members.state.layout.nodes:
        members = " ".join(sorted({*map(node_of, node.members.present())}))
        yield (
            "error",
            "No key can be read or written: the cluster has no layout yet",
            f"Start all nodes. Then run `sadik join {members}` and `sadik commit` at the node that founded "
            "the cluster",
        )
    if len(node.buckets.by_name) >= registry.BUCKETS_MAX:
        yield (
            "error",
            "Writes to new buckets are rejected: the cluster has its maximum of "
            f"{counted(registry.BUCKETS_MAX, 'bucket')}",
            "Use the existing buckets",
        )
    for quota in [quota for quota in full_quotas if quota.what == "bucket"][:NAMED_MAX]:
        yield (
            "error",
            f"Bucket {quoted(quota.key[1:])} is rejecting writes that add data: it holds "
            f"{quota.held} bytes, and its quota is {quota.bytes_max}",
            "Delete keys, or raise the bucket's bytes_max",
        )
    # Readers of the overview need not have the permission to list users.
    if count := sum(quota.what == "user" for quota in full_quotas):
        yield (
            "error",
            f"{counted(count, 'user')} cannot add data: {plural(count, 'its', 'their')} storage quota is "
            "reached",
            "`sadik user list` shows the quotas. Delete keys, or raise the user's bytes_max",
        )


def node_refusals(reports: Mapping[NodeId, NodeReport], clock_offset_max_ms: int) -> Findings:
    """Report nodes whose clock has gone back, whose log has lost records, or that another cluster dials."""
    for process, report in reports.items():
        name = node_of(process)
        if report.clock_ahead_ms > clock_offset_max_ms:
            yield (
                "error",
                f"Node {name} is rejecting writes: its clock is {report.clock_ahead_ms} ms behind its own "
                "latest timestamp",
                "Its clock has jumped backwards. Correct the clock and restart the node",
            )
        if report.has_unknown_losses:
            yield (
                "warning",
                f"Node {name} has lost records whose keys are unknown, so it returns CORRUPT for keys that "
                "it cannot find",
                "Run `sadik repair --all`. If no other replica has the data, start the node once with "
                "--accept-loss",
            )
        if callers := sorted({node_of(NodeId(caller)) for caller in report.foreign_callers}):
            yield (
                "error",
                f"Node {name} is also a member of another cluster, from which {', '.join(callers)} "
                f"{plural(len(callers), 'keeps', 'keep')} trying to connect. Its writes are not replicated "
                "to that cluster",
                f"If {name} has lost its disk and founded this cluster by mistake, stop its clients, save "
                "new keys with `sadik export`, and restart it with an empty directory and --seed-node. "
                "Otherwise remove it from the other cluster",
            )
