"""The messages for counting, flushing and explaining, and the results of an explain request.

The messages are MessagePack arrays.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from sadik.comms.messages import Packed, Unsigned
from sadik.features.consistent.report import PartitionLeadership, ReplicaState
from sadik.ids import NodeId
from sadik.node.buckets.quorum_names import Quorum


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

    ``ReplicaView`` describes the fields. There, ``size`` is named ``bytes``.
    """

    state: str
    entries: list[tuple[int, int]]
    siblings: int
    size: int
    holds: str = ""
    exact: ReplicaState | None = None


class FlushRound(Enum):
    """The rounds of a flush, in their order. They are not sent: ``TruncateRequest.round`` derives them."""

    HOLD = auto()
    QUERY = auto()
    APPLY = auto()
    RELEASE = auto()


class TruncateRequest(Packed, array_like=True, frozen=True):
    """One round of a flush (``flushing.py``).

    The round follows from the fields that are set, so use the four constructors.

    Attributes:
        unused: Empty. It keeps the positions of the later fields.
        holder: Identifies the flush. The oldest supported version ignores this field and the following ones.
        holds: True pauses writes, and False resumes them.
        relay_to: The receiver forwards the request to this node.
    """

    bucket: bytes
    stamp: Unsigned = 0
    unused: bytes = b""
    holder: str = ""
    holds: bool = False
    relay_to: NodeId | None = None

    @property
    def round(self) -> FlushRound:
        if self.holds:
            return FlushRound.HOLD
        if self.holder:
            return FlushRound.RELEASE
        return FlushRound.APPLY if self.stamp else FlushRound.QUERY

    @classmethod
    def hold(cls, bucket: bytes, holder: str) -> TruncateRequest:
        """Pause the writes of the node's clients."""
        return cls(bucket, holder=holder, holds=True)

    @classmethod
    def query(cls, bucket: bytes) -> TruncateRequest:
        """Report the highest timestamp that the node may have in the bucket."""
        return cls(bucket)

    @classmethod
    def apply(cls, bucket: bytes, flushed_at: int) -> TruncateRequest:
        """Store a flush timestamp, which hides all values up to it."""
        return cls(bucket, stamp=flushed_at)

    @classmethod
    def release(cls, bucket: bytes, holder: str) -> TruncateRequest:
        """Resume the writes that ``hold`` has paused."""
        return cls(bucket, holder=holder, holds=False)


class TruncateReply(Packed, array_like=True, frozen=True):
    """The reply to one round of a flush.

    Attributes:
        stamp: The highest timestamp that the node may hold in the bucket, or the flush timestamp that it has
            applied.
        limit: The highest timestamp that the node's clock would accept now; 0 from an older release.
        linked: The nodes that the node is connected to.
    """

    stamp: Unsigned
    limit: Unsigned = 0
    linked: tuple[NodeId, ...] = ()


class ReplicaView(NamedTuple):
    """One replica's state of a key, in the result of an explain request.

    ``entries`` is the vector clock of its version set, as pairs of actor and timestamp.
    """

    node: str
    role: str
    """``primary``, ``fallback``, ``next`` or ``former``.

    A next replica is a new one during rebalancing: it gets writes, but no reads yet. A former replica is
    still a voter of a strongly consistent partition.
    """
    up: bool
    state: str
    """``stored``, ``absent``, ``hinted`` or ``error``."""
    entries: list[tuple[int, int]]
    siblings: int
    bytes: int
    holds: str = ""
    """The data type, such as ``string``, ``counter`` or ``zset``; empty where there is no value."""
    exact: ReplicaState | None = None
    """None in an eventually consistent bucket, and if the replica does not answer."""


class KeyExplanation(NamedTuple):
    """The nodes that hold a key, each with its versions. ``exact`` is set if it is strongly consistent."""

    bucket: bytes
    key: bytes
    digest: str
    token: int
    partition: int
    n: int
    r: Quorum
    w: Quorum
    replicas: list[ReplicaView]
    exact: PartitionLeadership | None = None
