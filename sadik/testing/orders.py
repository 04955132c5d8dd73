"""The messages on the control socket of a test node. Each is one line of JSON."""

from __future__ import annotations

import msgspec


class ListenAddresses(msgspec.Struct, frozen=True):
    """A node's first message: the addresses on which it listens."""

    resp: str
    http: str
    peer: str
    resp_cluster: str


class FaultOrder(msgspec.Struct, frozen=True):
    """Tells a node which peers it may reach. The node answers with an empty line once that holds.

    Attributes:
        hidden: The nodes on the other sides of a network partition.
        sees: All other running nodes on the recipient's side.
        serves: Whether the node must also be able to meet the default quorums before it answers.
    """

    hidden: frozenset[str]
    sees: frozenset[str]
    serves: bool
