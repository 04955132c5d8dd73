"""The messages between the replicas of exact buckets.

All are of the kind EXACT, so a node takes them in the order in which they were sent. The request id of a
message names its *session*: one question with its answer, or all messages between an owner and one follower.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from sadik.features.consistent.voting import Ballot, Copy, Position, Voters
from sadik.node.data.items import Item


class _ExactMessage(msgspec.Struct, array_like=True, frozen=True):
    """A MessagePack array that begins with the number of its class."""


class Ask(_ExactMessage, tag=1, frozen=True):
    """Asks for a replica's state of some partitions. With a ballot, the replica first promises to it.

    Attributes:
        opened: The sender's ``HardState.opened``, or nothing. The receiver adds it to its own.
    """

    bucket: bytes
    partitions: list[int]
    ballot: Ballot | None = None
    opened: bytes = b""


class Copies(_ExactMessage, tag=2, frozen=True):
    """The answer to ``Ask``, in the order of the partitions, with the sender's ``HardState.opened``."""

    copies: list[Copy]
    opened: bytes = b""


class Origin(NamedTuple):
    """The position from which an owner has continued a partition, and the stamp of the last change."""

    partition: int
    base: Position
    changed: int


class Join(_ExactMessage, tag=3, frozen=True):
    """The owner makes the receiver a follower. The message counts as the ``round`` of its term."""

    bucket: bytes
    round: int
    position: Position
    origins: list[Origin]


class Entry(NamedTuple):
    """One change of a term's partitions, which counts whole or not at all.

    Attributes:
        packet: The version sets that replace the stored ones (``kernels.packets``); empty for none.
        removed: The digests of records that go.
        voters: The voters from this entry on; None if they stay.
    """

    stamp: int
    packet: bytes
    removed: list[bytes]
    voters: Voters | None


class Round(_ExactMessage, tag=4, frozen=True):
    """The owner's next entries. A round without entries confirms reads."""

    number: int
    entries: list[Entry]


class Confirm(_ExactMessage, tag=5, frozen=True):
    """A follower's acknowledgement of all rounds up to ``round``. It counts only if ``is_whole``."""

    round: int
    incarnation: int
    is_whole: bool
    is_full: bool = False
    """The replica has reached its limit of memory."""


class Range(NamedTuple):
    """The records of a partition with ``after`` < digest <= ``last``, each as its digest and its hash."""

    partition: int
    after: bytes
    last: bytes
    fingerprints: bytes


class Compare(_ExactMessage, tag=6, frozen=True):
    """Asks for the records that differ.

    Attributes:
        positions: The position that the receiver must have in each range. Empty if the sender follows the
            receiver.
        is_salvaged: The sender takes a copy that is not sound, because no better one is left.
        left: All partitions that a follower has not copied yet, in its order.
    """

    bucket: bytes
    ranges: list[Range]
    positions: list[Position]
    is_salvaged: bool = False
    left: Sequence[int] = ()


class Difference(NamedTuple):
    """The writes and removals that make a range equal to the source's, up to the digest ``reached``."""

    reached: bytes
    items: list[Item]
    removed: list[bytes]


class Differences(_ExactMessage, tag=7, frozen=True):
    """The answer to ``Compare`` for its first ranges. Only the last one may end early."""

    ranges: list[Difference]


class End(_ExactMessage, tag=8, frozen=True):
    """The sender ends a session, or refuses a question.

    Attributes:
        is_outbid: The sender has promised to a higher ballot.
    """

    reason: str
    is_outbid: bool = False


class NoOwner(_ExactMessage, tag=9, frozen=True):
    """A replica reaches no owner of some partitions. Nodes that are no replicas should ask another one."""

    bucket: bytes
    partitions: list[int]


Message = Ask | Copies | Join | Round | Confirm | Compare | Differences | End | NoOwner
DECODER: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)
