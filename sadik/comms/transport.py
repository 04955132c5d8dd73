"""Values that links and their users share: messages, identities of nodes, statistics."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from sadik.hashing.address_hash import DEFAULT
from sadik.ids import NodeId
from sadik.kernels import frames

Frame: TypeAlias = frames.Frame
"""One received message; ``payload`` is the receiver's to keep."""


class Identity(NamedTuple):
    """A node as it introduces itself in a handshake.

    Attributes:
        cluster: The cluster's name. cluster_id: Its id, 32 hex digits; empty for a node that is not born yet.
        actor: This run of the node. directory: Its data directory, a random uint64 drawn when that was born.
        hash: The name of its cluster's hash. It does not count for a node that is not born yet.
    """

    cluster: str
    cluster_id: str
    node: NodeId
    actor: int
    directory: int
    hash: str = DEFAULT


@dataclass(frozen=True, slots=True)
class LinkStatistics:
    """One lane to one node.

    Frames, bytes and refused messages are counted since the start of the process. ``round_trip_ns`` is
    smoothed over handshakes and heartbeats, 0 before the first one.
    """

    node: NodeId
    lane: int
    up: bool
    queued_bytes: int
    frames_out: int
    frames_in: int
    bytes_out: int
    bytes_in: int
    round_trip_ns: int
    refused_full: int
    reconnects: int


@dataclass(slots=True)
class PortStatistics:
    """Connections to the listener since the start of the process.

    Attributes:
        accepted: All of them. welcomed: Those that became links.
        refused: Strangers that were given a reason. broken: Streams that were not the protocol, of links,
            too.
        timed_out: Strangers that took too long. displaced: Strangers that had to make room for newer ones.
    """

    accepted: int = 0
    welcomed: int = 0
    refused: int = 0
    broken: int = 0
    timed_out: int = 0
    displaced: int = 0
