"""The messages of eviction. The reply to each request is empty."""

from __future__ import annotations

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId
from sadik.node.barrier import Probe
from sadik.node.data.items import BucketName, Digest, key_bytes
from sadik.storage.engine import DIGEST_BYTES


class Bury(Packed, frozen=True, tag=0):
    """Tells a replica to merge the tombstones of some keys, and to remove their elements.

    Attributes:
        lot: The sender's number for these tombstones; 0 if no ``Forget`` will follow.
        nominated: Keys that the receiver coordinates, and should evict if they still have a TTL.
    """

    bucket: BucketName
    lot: Unsigned
    items: list[tuple[Digest, bytes, bytes]]
    nominated: tuple[bytes, ...] = ()

    def __post_init__(self) -> None:
        prefix = bytes((len(self.bucket),)) + self.bucket
        for _, name, _ in self.items:
            if not name.startswith(prefix) or key_bytes(name) != len(name):
                raise ValueError("a name is not that of a key of the bucket")


class Exclusion(Packed, frozen=True, tag=6):
    """Some caches forget their tombstones without a node, as of a stamp. As an order it asks for consent."""

    node: NodeId
    stamp: Unsigned
    buckets: tuple[BucketName, ...]


class Settle(Packed, frozen=True, tag=1):
    """Asks a node to reply once its writes are on disk, and its messages have arrived."""

    layout: Unsigned
    stamp: Unsigned
    exclusion: Exclusion | None = None


class Forget(Packed, frozen=True, tag=3):
    """Tells a replica to remove the tombstones of some lots (``EvictionTombstones``).

    Attributes:
        stamp: That of the ``Settle`` which all nodes have answered. With 0 the tombstones stay.
    """

    lots: list[Unsigned]
    stamp: Unsigned


class Used(Packed, frozen=True, tag=4):
    """Clients of the sender have used the keys with these digests."""

    digests: bytes

    def __post_init__(self) -> None:
        if len(self.digests) % DIGEST_BYTES:
            raise ValueError(f"a digest has {DIGEST_BYTES} bytes")


class Past(Packed, frozen=True, tag=5):
    """The flushes and evictions that a node may have missed. It precedes any answer to a read.

    Attributes:
        facts: ``BucketRegistry.export`` of the caches, with their floors.
        stamp: That of the latest ``Forget``.
        complete: Nodes that have settled that stamp and have lost no data of caches. Version 0.4.0 omits it.
    """

    facts: bytes
    stamp: Unsigned
    exclusion: Exclusion | None = None
    complete: tuple[NodeId, ...] | None = None


class EvictRequest(Packed, frozen=True):
    """The payload of EVICT: one step of an eviction."""

    order: Bury | Settle | Probe | Exclusion


class Notice(Packed, frozen=True):
    """The payload of CACHE, which has no reply."""

    news: Forget | Used | Past
