"""Cross-site replication lag: the writes that this node has not yet delivered to each other site."""

from __future__ import annotations

from typing import NamedTuple

from sadik.kernels import quorum
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.repair.hints.store import HintStore


class Backlog(NamedTuple):
    """The replication backlog towards one site.

    Attributes:
        writes: The writes in flight to the site plus the hints for it, counted once per replica.
        lag_ms: The age of the oldest of them.
    """

    writes: int = 0
    lag_ms: int = 0


def backlogs(batches: BatchCoordinator, hints: HintStore, wall_ms: int) -> dict[str, Backlog]:
    """Return the backlog of each other site of the layout. Cost: O(requests in flight)."""
    view, now_ns = batches.view, batches.now_ns()
    undelivered = [
        (target, summary.hints, wall_ms - summary.oldest_ms) for target, summary in hints.owners().items()
    ]
    # A request's index has four bytes per operation.
    undelivered += [
        (request.node, len(request.index) // 4, (now_ns - request.sent_ns) // 1_000_000)
        for request in batches.quorums.requests.values()
        if request.kind in (quorum.WRITE, quorum.HINT)
    ]
    # The first site of a view is this node's own.
    by_site = dict.fromkeys(sorted(view.site_names[1:]), Backlog())
    for node, writes, age_ms in undelivered:
        if (site := view.layout.zones.get(node, "")) in by_site:
            by_site[site] = Backlog(by_site[site].writes + writes, max(by_site[site].lag_ms, age_ms))
    return by_site
