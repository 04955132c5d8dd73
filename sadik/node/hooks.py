"""The interfaces through which features extend the core.

A feature receives the core's services in its constructor. The core calls it through these hooks:

| hook | registered with | called |
|---|---|---|
| ``Feature`` | ``Node.add_features`` | on lifecycle and cluster events |
| ``Retention`` | ``Node.add_retention`` | before a hint is used, and to tell purged from lost data |
| ``BucketProtocol`` | ``BatchCoordinator.set_protocol`` | for strongly consistent buckets |
| ``WriteObserver`` (``data/observer.py``) | ``Store.set_observer`` | once per stored batch |
| a subclass of ``Collector`` | ``Node._make_collector`` | to collect the garbage of the feature's records |

Like the core's own services, it may also serve messages (``Peers``), gossip a table
(``Membership.share``), run workers (``Node.add_workers``), and subscribe to the ``Listeners`` of a service.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.background import WorkProgress


class Feature:
    """A service on top of the core. It overrides the events that concern it."""

    def on_view(self, view: View) -> None:
        """Handle a change of the layout or of the live nodes."""

    def on_bucket(self, name: bytes) -> None:
        """Handle a change of a bucket's properties or state."""

    def on_tick(self, now_ns: int) -> None:
        """Do periodic work. The first tick comes when the node starts."""

    def on_old_disk(self, *, is_backup: bool) -> None:
        """Record that the disk may lack acknowledged writes. The node then runs an fsync, and starts.

        Args:
            is_backup: The directory was restored from a backup. Otherwise the operator has started the node
                with ``--accept-old-copy``, without which an outdated directory stops it.
        """

    def before_accepting_loss(self) -> None:
        """Record that the log has lost a region, because ``Engine.in_doubt`` is about to end.

        The node then runs an fsync. A ``StorageError`` postpones the end to a later round of anti-entropy.
        """

    def work_in_progress(self) -> list[WorkProgress]:
        """Return the long-running work that operators should see."""
        return []

    async def drain(self, timeout_ms: int) -> None:
        """Finish the work that only this node knows of, before it stops coordinating."""

    def stop(self) -> None:
        """Cancel timers and tasks, because the node is closing."""


class Retention(Protocol):
    """A feature that purges tombstones by itself, as caches do for evicted keys.

    The core purges a tombstone only after proving that all replicas have it (``node/purging``). It must know
    of any other purging, or it would deliver a hint that resurrects a key, or take a purged key for a lost
    one.
    """

    def purged(self) -> Mapping[bytes, int]:
        """Return, by bucket, the timestamp below which tombstones may have been purged."""

    def is_void(self, owner: NodeId, name: bytes) -> bool:
        """Return True if a hinted value must not be used, because its tombstone may be gone.

        Args:
            owner: The node for which the hint is stored.
            name: The record's encoded bucket and key.
        """
