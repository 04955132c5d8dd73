"""JSON documents about members, rebalancing, hints and anti-entropy."""

from __future__ import annotations

from typing import Literal, NotRequired, TypedDict

from sadik.api.http.documents.base import Hexadecimal
from sadik.api.http.documents.layout import Step

# Members.


class CanStop(TypedDict):
    """The answer for a node that may be stopped."""

    node: str
    can_stop: Literal[True]


class Process(TypedDict):
    """A member of the cluster, as the node that answers sees it: a node, or one process of a node.

    Attributes:
        shared_resp: Only for a further process: the node's address for Redis clients.
        shared_http: Only for a further process: the node's address for HTTP.
        passed_over: Only while the member is up and other replicas coordinate its keys: the reason.
    """

    node: str
    state: Literal["alive", "suspect", "dead", "left"]
    in_layout: bool
    incarnation: int
    actor: Hexadecimal
    peer: str
    resp: str
    http: str
    zone: str
    host: str
    capacity: int
    since_ms: int
    round_trip_ms: float
    shared_resp: NotRequired[str]
    shared_http: NotRequired[str]
    passed_over: NotRequired[str]


class Member(Process):
    """A node of the cluster. It is alive if all its processes are, and suspect if some are.

    Attributes:
        processes: Only for a node with several processes: each of them, with its own addresses.
    """

    processes: NotRequired[list[Process]]


class Members(TypedDict):
    """All members."""

    members: list[Member]


# Moves, hints and repair.


class NodeMoves(TypedDict):
    """Progress of one node.

    Attributes:
        surplus: Partitions that the layout no longer gives to the node, and whose data it still has to give
            back.
    """

    node: str
    up: bool
    partitions_total: int
    partitions_done: int
    keys: int
    bytes: int
    bytes_per_second: int
    surplus: int
    error: str


class Work(TypedDict):
    """A node's work on many keys, beside a move.

    Attributes:
        name: Such as conversion, refill, repair or Merkle trees.
        left_ms: An estimate from the speed so far; null at the start.
    """

    node: str
    name: str
    percent: int
    left_ms: int | None


class Moves(TypedDict):
    """The running move of data, or the last one.

    Attributes:
        step: Copying: new replicas get the data. Switching: reads go to the new replicas. Settled: the new
            layout alone counts.
        running: False once nothing moves, and nothing is left to give back.
        waits_for: The reason why the move waits, or empty.
        bytes_per_second_max: Limit of each node; 0 for none.
    """

    version: int
    base_version: int
    step: Step
    running: bool
    waits_for: str
    partitions_total: int
    partitions_done: int
    keys: int
    bytes: int
    bytes_total: int
    bytes_per_second: int
    left_ms: int | None
    bytes_per_second_max: int
    work: list[Work]
    nodes: list[NodeMoves]


class HintOwner(TypedDict):
    """Hints for one node."""

    owner: str
    hints: int | None
    bytes: int | None
    oldest_ms: int | None


class Hints(TypedDict):
    """Hints that the node keeps for others."""

    owners: list[HintOwner]
    stored: int
    delivered: int
    expired: int
    dropped: int
    bytes: int


class RepairStatus(TypedDict):
    """The running round of comparison with other replicas, or the last one.

    Attributes:
        peer: The node that is compared with, or empty.
        partitions_unbuilt: Partitions that could not be compared yet, because a Merkle tree was not built.
        complete: False while other replicas bring back data that the node's disk has lost.
    """

    running: bool
    peer: str
    partitions_total: int
    partitions_done: int
    partitions_unbuilt: int
    keys_compared: int
    keys_repaired: int
    bytes: int
    errors: list[str]
    complete: bool
