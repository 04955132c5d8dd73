"""Bucket findings for the overview: single-partition buckets, conversions, conflicts and oversized keys.

A *finding* is a health problem, as a tuple of level, text and advice. ``problems.py`` collects them. A
single-partition bucket has the property ``together``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from sadik.api.full_node import FullNode
from sadik.api.overview.report import TOGETHER_MAX, BucketShare, NodeReport
from sadik.features.access.users import GRANTS_MAX
from sadik.features.conversions.late_writes import LATE_PREFIX
from sadik.features.conversions.service import ConversionProgress
from sadik.features.keyspace.scattering import at_risk, is_scattered, together_command
from sadik.ids import NodeId, node_of
from sadik.plurals import counted, duration, plural
from sadik.shell import operand, quoted

LARGE_BYTES: Final = 1 << 30
"""A smaller bucket never counts as too large, however little the other nodes hold."""
NAMED_MAX: Final = 16
"""The most buckets that are named for one kind of finding."""

Findings = Iterator[tuple[str, str, str]]


class TogetherUsage(NamedTuple):
    """A bucket with the property ``together``: all its keys are in one partition.

    Attributes:
        share: The largest one of its replicas.
        outgrows: The reason why the bucket is too large for its nodes, or empty.
    """

    share: BucketShare
    nodes: list[str]
    outgrows: str

    def document(self) -> dict[str, Any]:
        return {
            "bucket": quote(self.share.bucket, safe=""),
            "partition": self.share.partition,
            "nodes": self.nodes,
            "keys": self.share.keys,
            "bytes": self.share.size,
            "outgrows": self.outgrows,
        }


def together_of(reports: Mapping[NodeId, NodeReport]) -> list[TogetherUsage]:
    """The largest buckets with the property ``together``, the largest first."""
    by_bucket: dict[bytes, dict[NodeId, BucketShare]] = {}
    for node, report in reports.items():
        for share in report.together:
            by_bucket.setdefault(share.bucket, {})[node] = share
    usages = [
        TogetherUsage(
            max(shares.values(), key=lambda share: share.size), sorted(shares), _outgrows(shares, reports)
        )
        for shares in by_bucket.values()
    ]
    return sorted(usages, key=lambda usage: (-usage.share.size, usage.share.bucket))[:TOGETHER_MAX]


def _outgrows(shares: Mapping[NodeId, BucketShare], reports: Mapping[NodeId, NodeReport]) -> str:
    for node, share in shares.items():
        free = reports[node].disk_free_bytes
        if free is not None and share.size > free:
            return f"it is larger than the free disk space on node {node_of(node)}"
    size, holders = max(share.size for share in shares.values()), {*map(node_of, shares)}
    others: dict[str, int] = {}
    for node, report in reports.items():
        if node_of(node) not in holders:
            others[node_of(node)] = others.get(node_of(node), 0) + report.status["stored_bytes"]
    if size >= LARGE_BYTES and others and size > 2 * sum(others.values()) / len(others):
        return "it is more than twice the average data size of the other nodes"
    return ""


def findings(node: FullNode, together: list[TogetherUsage]) -> Findings:
    """Warn of single-partition buckets that are too large, and of buckets that should be single-partition."""
    for usage in together:
        if usage.outgrows:
            yield (
                "warning",
                f"Bucket {quoted(usage.share.bucket)} is outgrowing its nodes: {usage.outgrows}",
                "Adding nodes does not help a bucket with together=true. Split its keys across several "
                "buckets, or give its nodes larger disks",
            )
    layout = node.members.state.layout
    scattered = [bucket.name for bucket in at_risk(node.buckets) if is_scattered(bucket, layout)]
    for number, name in enumerate(scattered[:NAMED_MAX], 1):
        more = len(scattered) - number if number == NAMED_MAX else 0
        yield (
            "warning",
            f"Bucket {quoted(name)} receives cross-partition scripts or transactions, which fail with "
            "CROSSSLOT or run without isolation"
            + (f". The same applies to {counted(more, 'more bucket')}" if more else ""),
            f"Run `{together_command(name)}`. If its applications need no isolation, set updates=spread",
        )


def conversion_findings(node: FullNode, reports: Mapping[NodeId, NodeReport]) -> Findings:
    """The progress of each conversion, and the writes that missed one. A blocked conversion is an error."""
    for name, bucket in node.buckets.by_name.items():
        if name.startswith(LATE_PREFIX) and not bucket.is_removed:
            source = name.removeprefix(LATE_PREFIX).rpartition(b".")[0]
            yield (
                "warning",
                f"Bucket {quoted(source)} became strongly consistent without a node that had the only copy "
                "of some writes. They are kept in a separate bucket",
                f"After `sadik hints --wait --all`, run `sadik export {operand(name)}`, "
                "import the keys that you need, and remove that bucket",
            )
    reported = {
        conversion.bucket: conversion for report in reports.values() for conversion in report.conversions
    }
    for name, bucket in node.buckets.converting.items():
        assert bucket.conversion is not None
        driver, progress = bucket.conversion.driver, reported.get(name, ConversionProgress(name))
        reason = progress.blocked_reason if driver in reports else f"{driver} cannot be reached"
        if reason and bucket.stops_writes:
            yield (
                "error",
                f"Bucket {quoted(name)} is rejecting {'requests' if bucket.stops_reads else 'writes'} "
                f"because its conversion by node {driver} is blocked: {reason}",
                "The conversion completes automatically once all nodes are up. Start any node that is down, "
                "or use `sadik replace` and `sadik remove`",
            )
        else:
            left = f", about {duration(progress.work.left_ms)} left" if progress.work.left_ms else ""
            yield (
                "warning",
                f"Bucket {quoted(name)} is being converted by node {driver}"
                + f": {progress.work.percent} %{left}" * (name in reported),
                "Keep all nodes up until it completes, or cancel it with "
                f"`sadik bucket cancel {operand(name)}`",
            )


def conflict_findings(node: FullNode) -> Findings:
    """Warn of buckets and users with fields that were reset, because changes conflicted."""
    buckets = [bucket for bucket in node.buckets.by_name.values() if bucket.timestamps.overruled]
    for bucket in buckets[:NAMED_MAX]:
        yield (
            "warning",
            f"Bucket {quoted(bucket.name)} had {', '.join(bucket.timestamps.overruled)} reset to the "
            "default, because concurrent changes of its properties conflicted",
            "Set the value again with `sadik bucket set`. To keep the default and clear this warning, set "
            "the default explicitly",
        )
    # Readers of the overview need not have the permission to list users.
    if count := len(node.users.overruled()):
        yield (
            "warning",
            f"{counted(count, 'user')} {plural(count, 'has', 'have')} lost permissions, because concurrent "
            f"changes together exceeded {GRANTS_MAX} bucket patterns",
            "Check the permissions in `sadik user list`, and set them again with `sadik user set`",
        )


def oversized_findings(reports: Mapping[NodeId, NodeReport]) -> Findings:
    """A finding for each key that a node cannot send to its other replicas."""
    for node, report in reports.items():
        for big in report.oversized:
            yield (
                "warning",
                f"Key {quoted(big.key)} in bucket {quoted(big.bucket)} has {big.size / (1 << 20):.0f} MiB "
                f"of siblings on node {node_of(node)}. This exceeds the message size limit, so the key "
                "cannot be repaired or rebalanced",
                f"Overwrite the siblings with a SET on node {node_of(node)}. To keep them, start all nodes "
                f"with a --set-bytes-max above {big.size // 2}",
            )
