"""JSON documents about members, rebalancing, hints and anti-entropy."""

from typing import Literal, NotRequired, TypedDict

from sadik.api.http.documents.base import Hexadecimal
from sadik.api.http.documents.layout import Step

# Members.


class CanStop(TypedDict):
    """The response for a node that may be stopped."""

    node: str
    can_stop: Literal[True]


class Process(TypedDict):
    """A member of the cluster, as the contacted node sees it: a node, or one process of a node.

    Attributes:
        shared_resp: Only for an additional process: the node's address for Redis clients.
        shared_http: Only for an additional process: the node's address for HTTP.
        passed_over: The reason for the demotion, if the member is up but demoted.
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
        surplus: Partitions that are no longer assigned to the node, and whose data it must still hand off.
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
    """A node's bulk background work, other than rebalancing.

    Attributes:
        name: Such as conversion, refill, repair or Merkle trees.
        left_ms: An estimate from the speed so far; null at the start.
    """

    node: str
    name: str
    percent: int
    left_ms: int | None


class Moves(TypedDict):
    """The current or last rebalancing.

    Attributes:
        step: Copying: new replicas get the data. Switching: reads go to the new replicas. Settled: only the
            new layout is in effect.
        running: False once all data is copied, and former replicas have handed theirs off.
        waits_for: The reason why rebalancing is blocked, or empty.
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
    """The hints that the node stores for other nodes."""

    owners: list[HintOwner]
    stored: int
    delivered: int
    expired: int
    dropped: int
    bytes: int


class RepairStatus(TypedDict):
    """The current or last round of anti-entropy.

    Attributes:
        peer: The peer of the current exchange, or empty.
        partitions_unbuilt: Partitions that could not be compared yet, because a Merkle tree was not built.
        complete: False while the node is being refilled after a data loss.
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
