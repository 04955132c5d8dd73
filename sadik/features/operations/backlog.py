"""The writes that this node still owes to each other site."""

from __future__ import annotations

from typing import NamedTuple

from sadik.kernels import quorum
from sadik.node.coordinator.batches import Batches
from sadik.node.repair.hints import HintStore


class Backlog(NamedTuple):
    """The writes in flight to a site and the hints for it, one per replica, and the oldest one's age."""

    writes: int = 0
    lag_ms: int = 0


def backlogs(batches: Batches, hints: HintStore, wall_ms: int) -> dict[str, Backlog]:
    """Return the backlog of each other site of the layout. Cost: O(requests in flight)."""
    view, now_ns = batches.view, batches.now_ns()
    owed = [(owner, one.hints, wall_ms - one.oldest_ms) for owner, one in hints.owners().items()]
    owed += [
        (one.node, len(one.index) // 4, (now_ns - one.sent_ns) // 1_000_000)
        for one in batches.quorums.asked.values()
        if one.what in (quorum.WRITE, quorum.HINT)
    ]
    found = dict.fromkeys(sorted(view.site_names[1:]), Backlog())
    for node, writes, age_ms in owed:
        if (site := view.layout.zones.get(node, "")) in found:
            found[site] = Backlog(found[site].writes + writes, max(found[site].lag_ms, age_ms))
    return found
