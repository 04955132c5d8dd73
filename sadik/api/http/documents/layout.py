"""JSON documents about the layout and the plan of its next version."""

from typing import Literal, NotRequired, TypedDict

from sadik.api.http.documents.base import Base64, Positive

Step = Literal["copying", "switching", "settled"]

_Replacing = TypedDict("_Replacing", {"with": NotRequired[str]})


class StagedChange(_Replacing):
    """A planned change of the layout.

    Attributes:
        node: Empty for the action `placement`.
        with: The node that replaces ``node``.
    """

    action: Literal["join", "leave", "weight", "replace", "placement"]
    node: str
    capacity: NotRequired[Positive]
    placement: NotRequired[str]
    vnodes: NotRequired[Positive]


class LayoutNode(TypedDict):
    """A node of the layout.

    Attributes:
        partitions: Number of partitions that the node holds.
        first: Number of partitions for which it is the first replica.
        share: The node's fraction of all replicas, 0 to 1.
        tokens: Number of its tokens, if the placement is `tokens`.
    """

    node: str
    host: str
    zone: str
    peer: str
    resp: str
    http: str
    capacity: int
    up: bool
    partitions: int
    first: int
    share: float
    tokens: NotRequired[Positive]


class Layout(TypedDict):
    """The nodes that hold each partition.

    Attributes:
        assignment: Node indexes as little-endian uint16, ``width`` per partition.
    """

    version: int
    partitions: int
    replicas: int
    placement: str
    vnodes: NotRequired[Positive]
    width: int
    step: Step
    nodes: list[LayoutNode]
    assignment: Base64
    staged: list[StagedChange]


class Tokens(TypedDict):
    """The ring of the placement `tokens`. It is empty for other placements.

    Attributes:
        tokens: Ascending, uint64 little-endian.
        owners: For each token, the index of its node in ``nodes``, as little-endian uint16.
    """

    version: int
    placement: str
    vnodes: NotRequired[Positive]
    nodes: list[str]
    tokens: Base64
    owners: Base64


class Loss(TypedDict):
    """The chance, 0 to 1, that `dead` nodes chosen at random hold all replicas of some partition."""

    dead: int
    chance: float


class Losses(TypedDict):
    """The chance of a loss before and after a commit."""

    before: Loss
    after: Loss


class PlanNode(TypedDict):
    """Number of partitions of a node before and after a commit, and of those that it receives."""

    node: str
    before: int
    after: int
    receives: int
    bytes: int


class Plan(TypedDict):
    """Effects of a commit of the planned changes.

    Attributes:
        duration_ms: An estimate from the latest transfer rate.
        under_way: The rebalancing that must finish before a commit, or empty.
    """

    version: int
    name: str
    base_version: int
    changes: list[StagedChange]
    nodes: list[PlanNode]
    moves: int
    bytes: int
    loss: Losses
    violations: list[str]
    warnings: NotRequired[list[str]]
    refusal: str | None
    duration_ms: int
    under_way: str
