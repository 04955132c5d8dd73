"""Value types that links and their users share: messages, node identities and statistics.

The plug-in interface for byte streams is in ``transports.py``.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from sadik.hashing.address_hash import DEFAULT
from sadik.ids import NodeId
from sadik.kernels import frames

Frame: TypeAlias = frames.Frame
"""One received message. The receiver may keep its ``payload``."""


class Identity(NamedTuple):
    """A node as it introduces itself in a handshake.

    Attributes:
        cluster: The cluster's name.
        cluster_id: The cluster's id, 32 hex digits; empty for a node that has not joined yet.
        actor: The id of this run of the node, which changes with each restart.
        directory: The random uint64 id of its data directory.
        hash: The name of its cluster's hash function. It is ignored for a node that has not joined yet.
    """

    cluster: str
    cluster_id: str
    node: NodeId
    actor: int
    directory: int
    hash: str = DEFAULT


@dataclass(frozen=True, slots=True)
class LinkStatistics:
    """The counters of one lane to one node.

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
        accepted: All accepted connections.
        welcomed: Those that became links.
        refused: Handshakes that ended with REFUSE.
        broken: Connections of any kind that violated the protocol.
        timed_out: Handshakes that took too long.
        displaced: Handshakes that were closed to make way for newer ones.
    """

    accepted: int = 0
    welcomed: int = 0
    refused: int = 0
    broken: int = 0
    timed_out: int = 0
    displaced: int = 0
