"""Messages that list a bucket or pause its writes. They are MessagePack arrays."""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId
from sadik.node.room import Usage


class ScanRequest(Packed, array_like=True, frozen=True):
    """Asks for about ``count`` existing keys of a bucket with ``after`` < digest <= ``stop``.

    ``partitions`` limits the keys to these partitions, uint16 each and ascending; empty for all. A node that
    does not know this field gives the keys of other partitions, too. With ``with_hidden`` every key is listed
    that has more than tombstones, even if this replica does not show it.
    """

    bucket: bytes
    after: bytes
    stop: bytes
    count: int
    partitions: bytes = b""
    with_hidden: bool = False


class ListingGaps(IntEnum):
    """The reason why a node's list may lack keys. A greater reason includes the smaller ones."""

    NONE = 0
    DAMAGED = 1
    """The node has met records that it will never read again."""
    LOST = 2
    """The node lacks data that a repair, or another try of its disk, may still bring."""


class ScanReply(Packed, array_like=True, frozen=True):
    """Keys, and the digest looked at last; ``b""`` when the end was reached."""

    keys: list[bytes]
    last: bytes
    gaps: ListingGaps = ListingGaps.NONE


class PauseRequest(Packed, array_like=True, frozen=True):
    """Asks a node to pause a bucket's writes, or to merge its facts and end the pause.

    Attributes:
        facts: Facts of the bucket in the format of gossip, which the node merges first; ``b""`` for none.
        holds: The node is to hold back the writes of its clients. A plain request ends that.
        repairs: The node is to run a round of anti-entropy.
        returning: In a failback, the stale nodes. A hold with ``facts`` gives them their keys back.
        spared: The nodes that only wait for their requests in flight, and hold nothing back.
    """

    bucket: bytes
    facts: bytes = b""
    holds: bool = False
    repairs: bool = False
    returning: tuple[NodeId, ...] = ()
    spared: tuple[NodeId, ...] = ()


class PauseReply(Packed, array_like=True, frozen=True):
    """The reply to a ``PauseRequest``, with the state of the node.

    Attributes:
        actor: It changes when the node restarts or loses data.
        has_records: The node stores a record of the bucket.
        has_hints: The node keeps hints, of any bucket, and not only for a conversion's absent members.
        usage: With the data of the bucket. None from earlier versions.
        is_drained: After a hold: the node's requests have ended, and it keeps no hint for a running node.
    """

    facts: bytes
    actor: Unsigned
    has_records: bool
    has_hints: bool
    usage: Usage | None = None
    is_drained: bool = True


class BucketPage(NamedTuple):
    """A page of a bucket's keys in digest order; ``cursor`` is 0 at the end (and to start)."""

    keys: list[bytes]
    cursor: int
