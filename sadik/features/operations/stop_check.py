"""Checks whether stopping a node would cost some bucket its quorum in some partition.

``Administration.can_stop`` calls ``losses``, for example during a rolling restart. For each partition, each
requirement below is evaluated before and after the stop. It counts as a loss only if it is unmet afterwards,
and the stop makes it worse.

* **Requests** are counted as the coordinator counts them. Live fallbacks replace primaries that are down, and
  during rebalancing a write also needs its quorum among the new replicas.
* **Copies.** A replica that is still catching up answers, but lacks acknowledged writes. As many up-to-date
  replicas must remain as a request needs, but at most N - 1. The stopping node counts as up to date.
* **Sites.** With ``each``, every site must keep a majority. With ``local``, it must keep half of its replicas
  up to date, because a witness completes the quorum. A site with one replica is served by another site.
* **Strongly consistent buckets** need a majority of their primaries. A replica that cannot confirm writes
  does not count.
* **Links.** Each remaining node must keep these quorums among the nodes that it has a working link to.
* **Concurrent stops.** Other nodes that are about to stop (``stop_claims.py``) count as stopping with it.

A loss is *permanent* if it is no worse than with all nodes up and up to date, as with W=3 on three nodes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import numpy as np
import numpy.typing as npt

from sadik.errors import Unavailable
from sadik.features.processes import whole_nodes
from sadik.ids import NodeId, node_of
from sadik.kernels import quorum
from sadik.members.layout import Layout
from sadik.members.view import NO_NODE, Targets, View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums import selection
from sadik.node.quorums.sizes import quorum_sizes_of

_Counts = npt.NDArray[np.int64]
_NO_NODE: Final = NodeId("")
_REPORT_AGE_MAX_MS: Final = 3000
"""The maximum age of a node's report in the overview."""


class UnsafeStop(Unavailable):
    """Stopping a node would cost a bucket a quorum.

    Attributes:
        is_permanent: Waiting cannot improve the outcome.
    """

    def __init__(self, message: str, *, is_permanent: bool = False) -> None:
        super().__init__(message)
        self.is_permanent = is_permanent


class _Quorum(NamedTuple):
    """One requirement of a bucket, with the counts by partition before and after the stop.

    Attributes:
        what: The noun for the counted things, in the singular.
    """

    before: _Counts
    after: _Counts
    needed: int
    what: str


def absences(
    members: Iterable[Mapping[str, Any]], overview: Mapping[str, Any], extra_ms: int = 0
) -> tuple[dict[NodeId, str], dict[NodeId, str]]:
    """Return the nodes that cannot join quorums, and those that lack acknowledged writes, with reasons.

    Args:
        members: The present state of each process.
        overview: The document of ``/v1/overview``.
        extra_ms: The time that slow links add to the age of its reports.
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
    return down, behind


def non_voters(overview: Mapping[str, Any]) -> dict[NodeId, str]:
    """Return the nodes that cannot confirm writes in a strongly consistent partition, with reasons."""
    return {
        process["node"]: f"{process['node']} is not up to date in a strongly consistent bucket"
        for process in whole_nodes.processes(overview["nodes"])
        if process["report"] and process["report"].get("exact", {}).get("behind")
    }


def terminating_nodes(overview: Mapping[str, Any]) -> set[NodeId]:
    """The nodes whose stop hooks have announced that they will be stopped."""
    return {node["node"] for node in overview["nodes"] if (node["report"] or {}).get("is_terminating")}


def losses(
    node: NodeId,
    layout: Layout,
    up: Collection[NodeId],
    behind: Collection[NodeId],
    buckets: Iterable[tuple[bytes, BucketProperties]],
    not_voting: Collection[NodeId] = (),
    broken: Collection[frozenset[NodeId]] = (),
    *,
    also_stopping: Collection[NodeId] = (),
    only_temporary: bool = False,
) -> Iterator[tuple[bytes, str]]:
    """Yield each bucket that would lose a quorum if ``node`` stopped, with a description of the loss.

    Args:
        node: A node with all its processes, or one of its additional processes.
        up: The nodes that can be reached, including ``node`` if it is running.
        behind: Nodes that lack acknowledged writes.
        buckets: Names and properties. A name matters only where the layout changes the bucket's N.
        not_voting: Further nodes that lack writes of strongly consistent buckets.
        broken: The two ends of each link that is down or refused.
        also_stopping: Other processes that stop at the same time. They matter only if ``node`` is up.
        only_temporary: Leave out the permanent losses.
    Cost: for each distinct set of reachable nodes, two views of the layout (1 ms each for 1024 partitions and
        5 nodes) and 0.1 ms for each bucket.
    """
    stopping = {name for name in layout.all_nodes if node in (name, node_of(name))}
    # ``gone`` are the processes that count as stopped afterwards. A node that is already down changes nothing
    # by stopping. Otherwise the others stop with it: counting them as down beforehand would hide a loss that
    # they cause together with this node.
    gone = stopping if stopping.isdisjoint(up) else stopping.union(also_stopping)
    # For each remaining node, the nodes that it has a working link to.
    reachable = [
        frozenset(up).difference(*(ends - {name} for ends in broken if name in ends))
        for name in sorted({*up} - gone)
    ]
    # A bucket is removed from this once it has been yielded, so that it is reported only once.
    unharmed = dict(buckets)
    # The counts if all other nodes were up and up to date. Waiting cannot improve on them.
    at_best = dict(
        _quorums(stopping, layout, layout.all_nodes, (), unharmed.items() if only_temporary else ())
    )
    behind, not_voting = {*behind} - stopping, {*not_voting} - stopping
    for nodes in dict.fromkeys([frozenset(up), *reachable]):
        for bucket, quorums in _quorums(gone, layout, nodes, behind, [*unharmed.items()], not_voting):
            best = (
                [requirement.after for requirement in at_best[bucket]]
                if only_temporary
                else [None] * len(quorums)
            )
            if reason := next(filter(None, map(_describe_loss, quorums, best)), ""):
                del unharmed[bucket]
                yield bucket, reason


def _quorums(
    stopping: set[NodeId],
    layout: Layout,
    up: Collection[NodeId],
    behind: Collection[NodeId],
    buckets: Iterable[tuple[bytes, BucketProperties]],
    not_voting: Collection[NodeId] = (),
) -> Iterator[tuple[bytes, list[_Quorum]]]:
    """Yield the requirements of each bucket, for a node that reaches exactly the nodes ``up``."""
    view_before, view_after = (View(0, layout, _NO_NODE, nodes) for nodes in ({*up}, {*up} - stopping))
    up_to_date_eventual, of_strong = (
        [_up_to_date(view, lacking) for view in (view_before, view_after)]
        for lacking in (behind, {*behind, *not_voting})
    )
    for name, properties in buckets:
        current_before, current_after = of_strong if properties.consistent else up_to_date_eventual
        before, after = view_before.targets(properties.n, name), view_after.targets(properties.n, name)
        if not after.n:
            continue
        quorum_sizes = quorum_sizes_of(properties, None, after.n)
        needs, sites = (quorum_sizes.r, quorum_sizes.w), len(set(view_before.sites))
        # R and W are numbers or these two symbols. ``LOCAL`` stands for a majority in the largest site.
        by_name = {quorum.LOCAL: int(_by_site(after, True).max()) // 2 + 1, quorum.EACH: after.n // 2 + 1}
        replicas_needed = max(by_name.get(need, need) for need in needs)
        copies = current_before[before.primaries].sum(axis=1), current_after[after.primaries].sum(axis=1)
        # A requirement that does not apply to this bucket needs 0, and so is always met.
        requirements = [
            _Quorum(_answering(before), _answering(after), replicas_needed, "live replica"),
            _Quorum(
                _live(before), _live(after), max(quorum_sizes.pr, quorum_sizes.pw), "live primary replica"
            ),
            _Quorum(
                _sites_with_majority(before),
                _sites_with_majority(after),
                sites * (quorum.EACH in needs),
                "answering site",
            ),
            _Quorum(
                _sites_with_half(before, current_before),
                _sites_with_half(after, current_after),
                sites * (quorum.LOCAL in needs and sites > 1),
                "up-to-date site",
            ),
            _Quorum(*copies, max(1, min(replicas_needed, after.n - 1)), "up-to-date replica"),
        ]
        if before.also and after.also:
            # During rebalancing, ``also`` has the new replicas.
            quorum_sizes = quorum_sizes_of(properties, None, after.also.n)
            requirements += [
                _Quorum(_answering(before.also), _answering(after.also), quorum_sizes.w, "live new replica"),
                _Quorum(_live(before.also), _live(after.also), quorum_sizes.pw, "live new primary replica"),
            ]
        yield name, requirements


def _up_to_date(view: View, lacking: Collection[NodeId]) -> npt.NDArray[np.bool_]:
    """Return a mask, by node number, of the nodes that are up and have all writes."""
    return np.array([is_up and name not in lacking for name, is_up in zip(view.nodes, view.up, strict=True)])


def _answering(targets: Targets) -> _Counts:
    """Return by partition the number of nodes that would answer, including fallbacks."""
    count: _Counts = (selection.reachable(targets) != NO_NODE).sum(axis=1)
    return count


def _by_site(targets: Targets, is_counted: selection.Mask | bool) -> _Counts:
    """Return by site and partition the number of primaries for which ``is_counted`` is true."""
    held = selection.sites_of(targets, targets.primaries)
    return np.array([((held == site) & is_counted).sum(axis=1) for site in set(targets.sites)])


def _sites_with_majority(targets: Targets) -> _Counts:
    """By partition, the number of sites that have a live majority of their replicas, or no replica."""
    held, answering = (
        selection.sites_of(targets, nodes) for nodes in (targets.primaries, selection.reachable(targets))
    )
    copies = _by_site(targets, True)
    # A primary counts if it answers itself, or if a fallback in the same site does.
    count: _Counts = (_by_site(targets, held == answering) >= copies // 2 + (copies > 0)).sum(axis=0)
    return count


def _sites_with_half(targets: Targets, is_up_to_date: selection.Mask) -> _Counts:
    """By partition, the number of sites with half of their primaries up to date, or with at most one."""
    copies = _by_site(targets, True)
    count: _Counts = ((2 * _by_site(targets, is_up_to_date[targets.primaries]) >= copies) | (copies < 2)).sum(
        axis=0
    )
    return count


def _live(targets: Targets) -> _Counts:
    return targets.live_primaries.astype(np.int64)


def _describe_loss(requirement: _Quorum, best: _Counts | None) -> str:
    """Describe a lost quorum, as in "1 live replica (it needs 2)"; empty if no partition loses one.

    Args:
        best: If given, only partitions that end up below these counts lose a quorum.
    """
    before, after, needed, what = requirement
    lost = (after < needed) & (after < (before if best is None else np.minimum(before, best)))
    if not lost.any():
        return ""
    left = after[lost].min()
    where = "" if lost.all() else f" in {lost.sum()} of {len(after)} partitions"
    return f"{left} {what}{'' if left == 1 else 's'}{where} (it needs {needed})"
