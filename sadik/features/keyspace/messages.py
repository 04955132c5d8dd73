"""Messages about whole buckets and about all replicas of a key, and the results for clients.

The messages are MessagePack arrays.
"""

from __future__ import annotations

from typing import NamedTuple

from sadik.comms.messages import Packed, Unsigned
from sadik.features.consistent.report import PartitionOwnership, ReplicaState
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
