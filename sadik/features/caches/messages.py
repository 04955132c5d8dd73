"""The messages of the eviction protocol, which ``protocol.py`` describes.

An ``EvictRequest`` has an empty reply, or an error. A ``Notice`` has no reply. All of them share one series
of tags, in which 2 is taken by the barrier's ``Probe``.
"""

from __future__ import annotations

from typing import Final

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId
from sadik.node.barrier import Probe
from sadik.node.data.items import BucketName, Digest, key_bytes
from sadik.storage.engine import DIGEST_BYTES

NO_LOT: Final = 0
"""The ``DeleteKeys.lot`` of tombstones for which no ``Purge`` will follow."""
KEEP_TOMBSTONES: Final = 0
"""The ``Purge.stamp`` that abandons its lots: the receiver stops tracking them, and purges nothing."""


class DeleteKeys(Packed, frozen=True, tag=0):
    """Tells a replica to merge the tombstones of some keys, and to remove their elements.

    With ``nominated``, the message has no tombstones and asks a coordinator for a conditional eviction
    instead.

    Attributes:
        lot: The sender's id for this group of tombstones, or ``NO_LOT``.
        items: The digest, the record name and the tombstone of each key.
        nominated: Keys, not record names, that the receiver coordinates, and should evict if they still have
        a TTL.
    """

    bucket: BucketName
    lot: Unsigned
    items: list[tuple[Digest, bytes, bytes]]
    nominated: tuple[bytes, ...] = ()

    def __post_init__(self) -> None:
        # A record's name begins with its bucket's, and is longer than ``key_bytes`` only for an element.
        prefix = bytes((len(self.bucket),)) + self.bucket
        for _, name, _ in self.items:
            if not name.startswith(prefix) or key_bytes(name) != len(name):
                raise ValueError("a tombstone's key does not belong to the bucket")


class Exclusion(Packed, frozen=True, tag=6):
    """States that the caches ``buckets`` purge their tombstones without ``node``, as of the time ``stamp``.

    Sent alone as a request, it asks the receiver to consent (``exclusion.py``).
    """

    node: NodeId
    stamp: Unsigned
    buckets: tuple[BucketName, ...]


class PreparePurge(Packed, frozen=True, tag=1):
    """Asks a node to reply once its writes are on disk, and the messages that it sent have arrived.

    Attributes:
        layout: Identifies the sender's layout. A receiver with another layout refuses.
        stamp: The timestamp of this round, which the receiver persists.
        exclusion: The unreachable node that the round leaves out, if any.
    """

    layout: Unsigned
    stamp: Unsigned
    exclusion: Exclusion | None = None


class Purge(Packed, frozen=True, tag=3):
    """Tells a replica to purge some lots, or groups, of tombstones (``EvictionTombstones``).

    Attributes:
        stamp: The timestamp of the ``PreparePurge`` that all nodes have answered, or ``KEEP_TOMBSTONES``.
    """

    lots: list[Unsigned]
    stamp: Unsigned


class AccessReport(Packed, frozen=True, tag=4):
    """Clients of the sender have used the keys with these digests."""

    digests: bytes

    def __post_init__(self) -> None:
        if len(self.digests) % DIGEST_BYTES:
            raise ValueError(f"invalid digest list: its length is not a multiple of {DIGEST_BYTES} bytes")


class EvictionHistory(Packed, frozen=True, tag=5):
    """Tells a node about the flushes and evictions that it may have missed.

    It is sent when a connection comes up, so it precedes any answer to a read.

    Attributes:
        metadata: The metadata of the caches (``BucketRegistry.export``), including their flush timestamps.
        stamp: The timestamp of the latest ``Purge``.
        exclusion: The exclusion that is in force, if any.
        complete: Nodes that have prepared the latest purge round, and have lost no data of caches. A receiver
            with an old disk drops its copy only if these nodes can refill it. Older releases omit the field.
    """

    metadata: bytes
    stamp: Unsigned
    exclusion: Exclusion | None = None
    complete: tuple[NodeId, ...] | None = None


class EvictRequest(Packed, frozen=True):
    """The payload of EVICT: one step of an eviction."""

    message: DeleteKeys | PreparePurge | Probe | Exclusion


class Notice(Packed, frozen=True):
    """The payload of CACHE, which has no reply."""

    message: Purge | AccessReport | EvictionHistory
