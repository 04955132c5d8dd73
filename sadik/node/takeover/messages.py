"""The takeover view that each node reports in its heartbeats. ``agreement.py`` describes the protocol.

It is not the ``View`` of ``members/view.py``, which holds the layout and the live nodes. The structs are
encoded as arrays, so a new field must come last and have a default.
"""

from __future__ import annotations

import msgspec

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId

SiteOrder = tuple[Unsigned, tuple[str, ...]]
"""A version number, and the sites ordered by distance from one site. Merging takes the maximum."""
Marks = dict[bytes, tuple[NodeId, ...]]
"""By bucket, the primaries marked as stale: they may lack writes that a fallback site acknowledged."""


class RoutingState(Packed, frozen=True):
    """The part of a view on which nodes must agree. Equal states yield the same coordinators.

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
        return self.epochs.get(node, 0) % 2 == 1

    def has_same_metadata(self, other: RoutingState) -> bool:
        """Whether both have the same layout and buckets."""
        return self.layout == other.layout and self.buckets == other.buckets


class ReportedView(Packed, frozen=True):
    """A node's takeover view, the payload of a PING. It is sent on each data link after every change.

    Attributes:
        state: The sender's routing state in the scope of the whole cluster.
        is_drained: The sender has no update in flight whose key that state may give to another node.
        reached: The nodes of the layout that the sender considers up, and whose replies are not overdue.
        hinted: The demoted or stale nodes for which the sender keeps hints.
        is_degraded: The sender accepts no writes, or is stopping.
        reason: Why the sender is demoted, as far as it knows.
        is_refilling: The sender has lost its data, and has not yet copied all of it back.
        fence, changes: A timestamp above all versions at the last change of coordinators, and the number of
            recent changes. They order new updates after failed ones (``node/data/fence.py``).
        distances: The hops to nodes that the sender reaches only through other nodes (``reachability.py``).
        site_epochs: Each node's epoch in the scope of its own site (``scopes.py``). None if the sender runs
            version 0.4.0.
        site_order: The ``SiteOrder`` of the sender's site.
        is_starting: The sender has been demoted in the scope of its site ever since it started.
        is_busy: Requests have lately queued at the sender (``LoadMonitor.is_busy``). ``fitness.py`` uses
            this.
        marks: The sender's own stale marks (``site_failover.py``). None if it cannot take part in a failback.
        yielded: The buckets whose keys the sender leaves to another site, because it is stale itself.
        refills_caches: Like ``is_refilling``, but only for caches without ``w=local``.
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
    site_order: SiteOrder = (0, ())
    is_starting: bool = False
    is_busy: bool = False
    marks: Marks | None = None
    yielded: tuple[bytes, ...] = ()
    refills_caches: bool = False

    @property
    def lacks_data(self) -> bool:
        return self.is_refilling or self.refills_caches
