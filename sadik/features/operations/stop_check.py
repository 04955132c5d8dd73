"""Checks whether stopping a node would cost some bucket its quorum in some partition.

``stop_advisor.py`` calls ``losses``, for example during a rolling restart. For each partition, each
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

A node may have several processes, each with its own ``NodeId``. All sets here hold processes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from sadik.errors import Unavailable
from sadik.ids import NodeId, node_of
from sadik.kernels import quorum
from sadik.members.layout import Layout
from sadik.members.view import NO_NODE, Targets, View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums import selection
from sadik.node.quorums.sizes import quorum_sizes_of

_Counts = npt.NDArray[np.int64]
_OUTSIDER: Final = NodeId("")
"""The name of an observer outside the layout, from whose view the quorums are counted."""


class UnsafeStop(Unavailable):
    """Stopping a node would cost a bucket a quorum.

    Attributes:
        is_permanent: Waiting cannot improve the outcome.
    """

    def __init__(self, message: str, *, is_permanent: bool = False) -> None:
        super().__init__(message)
        self.is_permanent = is_permanent


class Availability(NamedTuple):
    """The processes that can take part in quorums.

    Attributes:
        up: Those that can be reached, including the one that is to stop if it is running.
        behind: Those that answer, but lack acknowledged writes.
        not_voting: Further ones that lack writes of strongly consistent buckets.
        broken_links: The two ends of each link that is down or refused.
    """

    up: Collection[NodeId]
    behind: Collection[NodeId] = ()
    not_voting: Collection[NodeId] = ()
    broken_links: Collection[frozenset[NodeId]] = ()


class _Quorum(NamedTuple):
    """One requirement of a bucket, with the counts by partition before and after the stop."""

    before: _Counts
    after: _Counts
    needed: int


_Quorums = dict[str, _Quorum]
"""A bucket's requirements by the noun for what they count. The nouns depend only on bucket and layout."""


def losses(
    node: NodeId,
    layout: Layout,
    availability: Availability,
    buckets: Iterable[tuple[bytes, BucketProperties]],
    *,
    also_stopping: Collection[NodeId] = (),
    only_temporary: bool = False,
) -> Iterator[tuple[bytes, str]]:
    """Yield each bucket that would lose a quorum if ``node`` stopped, with a description of the loss.

    Args:
        node: A node with all its processes, or one of its additional processes.
        buckets: Names and properties. A name matters only where the layout changes the bucket's N.
        also_stopping: Other processes that stop at the same time. They matter only if ``node`` is up.
        only_temporary: Leave out the permanent losses.
    Cost: for each distinct set of reachable nodes, two views of the layout (1 ms each for 1024 partitions and
        5 nodes) and 0.1 ms for each bucket.
    """
    up = frozenset(availability.up)
    own_processes = {name for name in layout.all_nodes if node in (name, node_of(name))}
    # A node that is already down changes nothing by stopping. Otherwise the others stop with it: counting
    # them as down beforehand would hide a loss that they cause together with this node.
    all_stopping = own_processes if own_processes.isdisjoint(up) else own_processes.union(also_stopping)
    # For each remaining process, those that it has a working link to.
    reachable_sets = [
        up.difference(*(ends - {name} for ends in availability.broken_links if name in ends))
        for name in sorted(up - all_stopping)
    ]
    # A bucket is removed from this once it has been yielded, so that it is reported only once.
    unharmed = dict(buckets)
    # The counts if all other nodes were up and up to date. Waiting cannot improve on them.
    at_best: dict[bytes, _Quorums] = {}
    if only_temporary:
        at_best = dict(_quorums(layout, Availability(layout.all_nodes), own_processes, unharmed.items()))
    behind, not_voting = {*availability.behind} - own_processes, {*availability.not_voting} - own_processes
    for reachable in dict.fromkeys([up, *reachable_sets]):
        seen = Availability(reachable, behind, not_voting)
        for bucket, quorums in _quorums(layout, seen, all_stopping, list(unharmed.items())):
            if loss := _first_loss(quorums, at_best.get(bucket)):
                del unharmed[bucket]
                yield bucket, loss


def _quorums(
    layout: Layout,
    availability: Availability,
    stopping: set[NodeId],
    buckets: Iterable[tuple[bytes, BucketProperties]],
) -> Iterator[tuple[bytes, _Quorums]]:
    """Yield the requirements of each bucket, for a node that reaches exactly ``availability.up``."""
    view_before = View(0, layout, _OUTSIDER, {*availability.up})
    view_after = View(0, layout, _OUTSIDER, {*availability.up} - stopping)
    for name, properties in buckets:
        before, after = view_before.targets(properties.n, name), view_after.targets(properties.n, name)
        if after.n:
            lacking = {*availability.behind}
            if properties.consistent:
                lacking.update(availability.not_voting)
            yield name, _quorums_of(properties, before, after, lacking)


def _quorums_of(
    properties: BucketProperties, before: Targets, after: Targets, lacking: Collection[NodeId]
) -> _Quorums:
    """Return the requirements of one bucket, given the processes that lack some of its writes."""
    sizes = quorum_sizes_of(properties, None, after.n)
    r_and_w, site_count = (sizes.r, sizes.w), len(set(before.sites))
    replicas_needed = max(_replies_for(need, after) for need in r_and_w)
    quorums: _Quorums = {}

    def require(noun: str, count: Callable[[Targets], _Counts], needed: int) -> None:
        quorums[noun] = _Quorum(count(before), count(after), needed)

    require("live replica", _answering, replicas_needed)
    require("live primary replica", _live, max(sizes.pr, sizes.pw))
    if quorum.EACH in r_and_w:
        require("answering site", _sites_with_majority, site_count)
    if quorum.LOCAL in r_and_w and site_count > 1:
        require("up-to-date site", lambda targets: _sites_with_half(targets, lacking), site_count)
    copies_needed = max(1, min(replicas_needed, after.n - 1))
    require("up-to-date replica", lambda targets: _up_to_date(targets, lacking).sum(axis=1), copies_needed)
    if before.also and after.also:
        # During rebalancing, ``also`` has the new replicas.
        sizes = quorum_sizes_of(properties, None, after.also.n)
        needed = _replies_for(sizes.w, after.also)
        quorums["live new replica"] = _Quorum(_answering(before.also), _answering(after.also), needed)
        quorums["live new primary replica"] = _Quorum(_live(before.also), _live(after.also), sizes.pw)
    return quorums


def _replies_for(need: int, targets: Targets) -> int:
    """Return R or W as a number. ``LOCAL`` is a majority of the largest site, and ``EACH`` one of all."""
    if need == quorum.LOCAL:
        return int(_copies_by_site(targets).max()) // 2 + 1
    return targets.n // 2 + 1 if need == quorum.EACH else need


def _up_to_date(targets: Targets, lacking: Collection[NodeId]) -> selection.Mask:
    """Return a mask of the primaries that are up and have all writes."""
    is_up_to_date = np.array(targets.up, dtype=np.bool_) & ~selection.mask_of(targets.nodes, lacking)
    return is_up_to_date[targets.primaries]


def _answering(targets: Targets) -> _Counts:
    """Return by partition the number of nodes that would answer, including fallbacks."""
    count: _Counts = (selection.reachable(targets) != NO_NODE).sum(axis=1)
    return count


def _count_by_site(targets: Targets, is_counted: selection.Mask) -> _Counts:
    """Return by site and partition the number of primaries for which ``is_counted`` is true."""
    primary_sites = selection.sites_of(targets, targets.primaries)
    return np.array([((primary_sites == site) & is_counted).sum(axis=1) for site in set(targets.sites)])


def _copies_by_site(targets: Targets) -> _Counts:
    return _count_by_site(targets, np.ones(targets.primaries.shape, dtype=np.bool_))


def _sites_with_majority(targets: Targets) -> _Counts:
    """By partition, the number of sites that have a live majority of their replicas, or no replica."""
    # A primary counts if it answers itself, or if a fallback in the same site does.
    primary_sites = selection.sites_of(targets, targets.primaries)
    contacted_sites = selection.sites_of(targets, selection.reachable(targets))
    copies, live = _copies_by_site(targets), _count_by_site(targets, primary_sites == contacted_sites)
    count: _Counts = ((2 * live > copies) | (copies == 0)).sum(axis=0)
    return count


def _sites_with_half(targets: Targets, lacking: Collection[NodeId]) -> _Counts:
    """By partition, the number of sites with half of their primaries up to date, or with at most one."""
    copies, up_to_date = _copies_by_site(targets), _count_by_site(targets, _up_to_date(targets, lacking))
    count: _Counts = ((2 * up_to_date >= copies) | (copies <= 1)).sum(axis=0)
    return count


def _live(targets: Targets) -> _Counts:
    return targets.live_primaries.astype(np.int64)


def _first_loss(quorums: _Quorums, at_best: _Quorums | None) -> str:
    """Describe the first lost quorum, as in "1 live replica (it needs 2)"; empty if no partition loses one.

    Args:
        at_best: If given, only partitions that end up below its counts lose a quorum.
    """
    for noun, (before, after, needed) in quorums.items():
        is_lost = (after < needed) & (after < before)
        if at_best is not None:
            is_lost &= after < at_best[noun].after
        if is_lost.any():
            left = after[is_lost].min()
            where = "" if is_lost.all() else f" in {is_lost.sum()} of {len(after)} partitions"
            return f"{left} {noun}{'' if left == 1 else 's'}{where} (it needs {needed})"
    return ""
