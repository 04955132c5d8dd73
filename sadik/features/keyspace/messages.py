"""Messages about whole buckets and about all replicas of a key, and the results for clients.

The messages are MessagePack arrays.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from sadik.comms.messages import Packed, Unsigned
from sadik.features.consistent.report import PartitionOwnership, ReplicaState
from sadik.ids import NodeId
from sadik.node.buckets.quorum_names import Quorum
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


class CountRequest(Packed, array_like=True, frozen=True):
    """Asks for the number of a bucket's keys on one node."""

    bucket: bytes


class CountReply(Packed, array_like=True, frozen=True):
    """The number of keys. ``is_complete`` is False while the node knows that it has lost data."""

    keys: int
    is_complete: bool = True


class ExplainRequest(Packed, array_like=True, frozen=True):
    """Asks a node for its record of one key."""

    bucket: bytes
    key: bytes


class ExplainReply(Packed, array_like=True, frozen=True):
    """A node's record of a key.

    ``state`` is stored, absent, error or hinted. ``holds`` and ``exact`` are those of ``ReplicaView``.
    """

    state: str
    entries: list[tuple[int, int]]
    siblings: int
    size: int
    holds: str = ""
    exact: ReplicaState | None = None


class TruncateRequest(Packed, array_like=True, frozen=True):
    """One round of a flush (``flushing.py``).

    With a ``stamp``, the node hides all values up to it. With a ``holder``, the node begins or ends a hold of
    its clients' writes. With neither, it reports its highest timestamp.

    Attributes:
        unused: Empty.
        holder: Identifies the flush. Version 0.4.0 ignores this field and the following ones.
        holds: The hold begins.
        relay_to: The receiver passes the request on to this node.
    """

    bucket: bytes
    stamp: Unsigned = 0
    unused: bytes = b""
    holder: str = ""
    holds: bool = False
    relay_to: NodeId | None = None


class TruncateReply(Packed, array_like=True, frozen=True):
    """The greatest stamp that this node may hold in the bucket, or the stamp that was applied.

    Attributes:
        limit: The greatest stamp that the node would take now; 0 from a node that does not say.
        linked: The nodes that it reaches.
    """

    stamp: Unsigned
    limit: Unsigned = 0
    linked: tuple[NodeId, ...] = ()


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


class ReplicaView(NamedTuple):
    """One replica's state of a key, for explain."""

    node: str
    role: str
    """``primary``, ``fallback``, ``next`` or ``former``.

    A next replica gets writes, and no reads yet. A former replica is still a voter of an exact partition.
    """
    up: bool
    state: str
    """``stored``, ``absent`` or ``error``."""
    entries: list[tuple[int, int]]
    siblings: int
    bytes: int
    holds: str = ""
    """``string``, ``counter``, ``set``, ``hash`` or ``zset``; empty where there is no value."""
    exact: ReplicaState | None = None
    """None in a plain bucket, and if the replica does not answer."""


class KeyExplanation(NamedTuple):
    """The nodes that hold a key, each with the versions it has."""

    bucket: bytes
    key: bytes
    digest: str
    token: int
    partition: int
    n: int
    r: Quorum
    w: Quorum
    replicas: list[ReplicaView]
    exact: PartitionOwnership | None = None
