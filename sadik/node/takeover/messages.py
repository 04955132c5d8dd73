"""The *report*, or takeover view, that each node sends in its heartbeats (see ``agreement.py``).

Nodes demote each other in two *scopes*, each with its own epochs: the whole cluster, and one site
(``scopes.py``). The structs are encoded as arrays, so a new field must come last and have a default.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId

Marks = dict[bytes, tuple[NodeId, ...]]
"""By bucket, the primaries marked as stale: they may lack writes that a fallback site acknowledged."""


class SiteOrder(NamedTuple):
    """The sites, ordered by distance from one site. Merging takes the maximum."""

    version: Unsigned
    sites: tuple[str, ...]


NO_SITE_ORDER = SiteOrder(0, ())


def is_demoted_epoch(epoch: int) -> bool:
    return epoch % 2 == 1


class RoutingState(Packed, frozen=True):
    """The part of a report on which nodes must agree. Equal states yield the same coordinators.

    Attributes:
        epochs: A counter per node that only rises; 0 if missing. While it is odd, the node is demoted. Any
            node may make it odd, and only the node itself makes it even.
        layout: ``Layout.mark``, a number that identifies the layout and its rebalancing step.
        buckets: A digest of the buckets that do not choose their coordinators in the default way.
    """

    epochs: dict[NodeId, Unsigned]
    layout: Unsigned
    buckets: Unsigned

    def is_demoted(self, node: NodeId) -> bool:
        return is_demoted_epoch(self.epochs.get(node, 0))

    def has_same_metadata(self, other: RoutingState) -> bool:
        """Return True if both have the same layout and buckets."""
        return self.layout == other.layout and self.buckets == other.buckets


class ReportedView(Packed, frozen=True):
    """A node's report, the payload of a PING. It is sent on each data link after every change.

    Attributes:
        state: The sender's routing state in the scope of the whole cluster.
        is_drained: The sender has finished the updates that it began under an earlier routing state.
        reached: The nodes of the layout that the sender considers up, and whose replies are not overdue.
        hinted: The demoted or stale nodes for which the sender keeps hints.
        is_degraded: The sender accepts no writes, or is stopping.
        reason: Why the sender is demoted, as far as it knows.
        is_refilling: The sender has lost its data, and has not yet copied all of it back.
        fence, changes: ``FencedBackdating.fence`` and ``.changes``, which order new updates after the failed
            ones of earlier coordinators (``node/data/fence.py``).
        distances: The hops to nodes that the sender reaches only through other nodes (``reachability.py``).
        site_epochs: Each node's epoch in the scope of its own site (``scopes.py``). None if the sender runs
            version 0.4.0.
        site_order: The ``SiteOrder`` of the sender's site.
        is_starting: The sender has been demoted in the scope of its site ever since it started.
        is_busy: Requests have lately queued at the sender (``LoadMonitor.is_busy``). ``fitness.py`` uses
            this.
        marks: The stale marks that the sender has set (``site_failover.py``). None if it cannot take part in
            a failback.
        yielded: The buckets whose keys the sender leaves to another site, because it is stale itself.
        is_refilling_caches: Like ``is_refilling``, but only for caches without ``w=local``.
    """

    state: RoutingState
    is_drained: bool
    reached: tuple[NodeId, ...]
    hinted: tuple[NodeId, ...]
    is_degraded: bool
    reason: str
    is_refilling: bool = False
    fence: Unsigned = 0
    changes: Unsigned = 0
    distances: dict[NodeId, Unsigned] = msgspec.field(default_factory=dict)
    site_epochs: dict[NodeId, Unsigned] | None = None
    site_order: SiteOrder = NO_SITE_ORDER
    is_starting: bool = False
    is_busy: bool = False
    marks: Marks | None = None
    yielded: tuple[bytes, ...] = ()
    is_refilling_caches: bool = False

    @property
    def lacks_data(self) -> bool:
        return self.is_refilling or self.is_refilling_caches
