"""The records of a history that tell of the inside of a cluster, which no client sees."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Message:
    """One frame between nodes, or one write between a client and a node.

    Attributes:
        kind: The frame's, such as ``SETS`` or ``SETS reply``; ``request`` or ``answer`` for a client.
        size: Bytes of the payload, before compression.
        keys, text: Its keys and its content, shortened for people.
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
        values: Those that are no deletes. Several are siblings.
        text: The clock and the values, shortened for people.
    """

    node: str
    key: bytes
    at_ms: float
    values: tuple[bytes, ...] = ()
    text: str = ""


@dataclass(slots=True)
class Suspicion:
    """``node`` was down in the eyes of ``by``, which had no link to it.

    Attributes:
        counted_ms: When ``by`` reckoned with it again: after it had heard its gossip over the new link.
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
    """``node`` stored what others knew of a key in the place of a record that it could not read."""

    node: str
    key: bytes
    at_ms: float


@dataclass(slots=True)
class Bound:
    """The highest that a quantity with a limit has been; ``node`` is empty for one of the run."""

    name: str
    value: float
    limit: float
    node: str = ""
