"""The view that a node tells in its heartbeats, and the question for conflicts."""

from __future__ import annotations

import msgspec

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId

SiteOrder = tuple[Unsigned, tuple[str, ...]]
"""A version, and the sites by their distance from one site. The greater order wins."""
Marks = dict[bytes, tuple[NodeId, ...]]
"""By bucket, the primaries that may lack writes which another site has acknowledged in their place."""


class Terms(Packed, frozen=True):
    """The part of a view on which the nodes agree. Nodes with the same terms choose the same coordinators.

    Attributes:
        epochs: A number for each node, which only rises; 0 if it is missing. While it is odd, the node is
            passed over. Any node may make it odd, and only the node itself makes it even.
        layout: ``Layout.mark``.
        buckets: A digest of the buckets that choose their coordinators in another way than the default.
    """

    epochs: dict[NodeId, Unsigned]
    layout: Unsigned
    buckets: Unsigned

    def is_passed_over(self, node: NodeId) -> bool:
        return self.epochs.get(node, 0) % 2 == 1

    def has_facts_of(self, other: Terms) -> bool:
        """Whether both have the same layout and buckets."""
        return self.layout == other.layout and self.buckets == other.buckets


class ToldView(Packed, frozen=True):
    """The payload of a PING. A node sends it on each data link whenever it has changed.

    Attributes:
        is_drained: No update is under way at the sender that these terms may give to another node.
        reached: The nodes of the layout that are up for the sender, and not overdue.
        hinted: The demoted or stale nodes for which the sender keeps hints.
        is_degraded: The sender takes no writes, or stops.
        reason: Why the sender is passed over, as far as it knows.
        is_refilling: The sender has lost its data, and does not have all of it again yet.
        fence, changes: See ``node/data/fence.py``.
        distances: The hops to nodes that the sender reaches only through other nodes (``reachability.py``).
        site_epochs: Each node's epoch in the scope of its own site (``scopes.py``). None from version 0.4.0.
        site_order: That of the sender's site.
        is_starting: The sender has not returned in the scope of its site since its start.
        is_busy: ``LoadMonitor.is_busy``.
        marks: The sender's own (``stand_ins.py``). None if it cannot take part in a hand-over.
        yielded: The buckets whose keys the sender leaves to another site, because it is stale.
        refills_caches: Like ``is_refilling``, but only for caches without ``w=local``.
    """

    terms: Terms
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
