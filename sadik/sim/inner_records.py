"""History records of the events inside a cluster, which no client sees."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Message:
    """One frame between nodes, or one write between a client and a node, or between simulated programs.

    Attributes:
        kind: The frame's, such as ``SETS`` or ``SETS reply``; ``request`` or ``answer`` for a client, and
            ``program`` for a program.
        size: Bytes of the payload, before compression.
        keys, text: Its keys and its content, abbreviated for display.
        arrived_ms: When the receiver got the last byte; -1 if it never did.
    """

    sender: str
    receiver: str
    kind: str
    sent_ms: float
    size: int = 0
    keys: tuple[str, ...] = ()
    text: str = ""
    arrived_ms: float = -1


@dataclass(slots=True)
class Holding:
    """The versions of a key that a node holds from ``at_ms`` on.

    Attributes:
        values: The values without tombstones. Several values are siblings.
        text: The vector clock and the values, abbreviated for display.
    """

    node: str
    key: bytes
    at_ms: float
    values: tuple[bytes, ...] = ()
    text: str = ""


@dataclass(slots=True)
class Suspicion:
    """A period in which the node ``by`` had no link to ``node``, and considered it down.

    Attributes:
        counted_ms: When ``by`` considered ``node`` up again, after gossip over the new link.
    """

    by: str
    node: str
    start_ms: float
    end_ms: float = -1
    counted_ms: float = -1


@dataclass(slots=True)
class MemberSeen:
    """The state of the member ``node``, as the node ``by`` saw it at ``at_ms``."""

    by: str
    node: str
    at_ms: float
    incarnation: int
    state: str = "alive"


@dataclass(slots=True)
class Mended:
    """A repair: ``node`` has replaced an unreadable record with the versions of other replicas."""

    node: str
    key: bytes
    at_ms: float


@dataclass(slots=True)
class Bound:
    """The peak of a limited quantity. ``node`` is empty if the limit is for the whole run."""

    name: str
    value: float
    limit: float
    node: str = ""
