"""The messages between the replicas of strongly consistent buckets.

Poll -> PollReply       candidate to replica: pre-vote, or a request for a promise; also a plain query
Join, Round -> Confirm  leader to follower: invitation, then replication and acknowledgement
Compare -> Differences  candidate or follower to the source of a state transfer
NoLeader                replica to non-replica: route requests via another replica
End                     either side: close or reject a session

All have the frame kind ``EXACT``, so a node handles them in the order in which they were sent. A message's
request id identifies its *session*: one request with its reply, or all messages between a leader and one
follower (``sessions.py``).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from sadik.features.consistent.voting import Ballot, Copy, Position, Voters
from sadik.node.data.items import Item


class _StrongMessage(msgspec.Struct, array_like=True, frozen=True):
    """A MessagePack array that begins with the tag of its class."""


class Poll(_StrongMessage, tag=1, frozen=True):
    """Requests a replica's state of some partitions. With a ballot, the replica first promises it.

    Attributes:
        opened: A bitmap of the partitions that have ever served requests (``opened_partitions.py``), or
            empty. The receiver merges it into its own.
    """

    bucket: bytes
    partitions: list[int]
    ballot: Ballot | None = None
    opened: bytes = b""


class PollReply(_StrongMessage, tag=2, frozen=True):
    """The answer to ``Poll``, in the order of the partitions, with the sender's bitmap of opened ones."""

    copies: list[Copy]
    opened: bytes = b""


class Origin(NamedTuple):
    """The position from which a leader continued a partition, and the timestamp of its last change.

    The follower passes both to ``voting.is_unchanged``, to find out whether it needs a state transfer.
    """

    partition: int
    base: Position
    changed: int


class Join(_StrongMessage, tag=3, frozen=True):
    """A leader's invitation to follow its term. It counts as round number ``round`` of that term."""

    bucket: bytes
    round: int
    position: Position
    origins: list[Origin]


class Entry(NamedTuple):
    """One atomic change of a term's partitions, like an entry of Raft's log.

    Attributes:
        stamp: The timestamp of the term's position after this entry.
        packet: The version sets that replace the stored ones (``kernels.packets``); empty for none.
        removed: The digests of the records to remove.
        voters: The voters from this entry on; None if they do not change.
    """

    stamp: int
    packet: bytes
    removed: list[bytes]
    voters: Voters | None


class Round(_StrongMessage, tag=4, frozen=True):
    """The leader's next entries. A round without entries confirms the leadership for reads."""

    number: int
    entries: list[Entry]


class Confirm(_StrongMessage, tag=5, frozen=True):
    """A follower's acknowledgement of all rounds up to ``round``.

    It counts towards a majority only if ``is_caught_up``, which means that the follower's state transfer is
    complete.
    """

    round: int
    incarnation: int
    is_caught_up: bool
    is_full: bool = False
    """The replica has reached its memory limit."""


class Range(NamedTuple):
    """The records of a partition with ``after`` < digest <= ``last``.

    Attributes:
        hashes: 32 bytes for each of the sender's records: its digest, and then a hash of its version set.
    """

    partition: int
    after: bytes
    last: bytes
    hashes: bytes


class Compare(_StrongMessage, tag=6, frozen=True):
    """Requests the records that differ from the sender's, as one page of a state transfer.

    Attributes:
        positions: For each range, the position that the receiver's copy must still have. Empty if the sender
            is a follower of the receiver.
        is_salvaged: The sender accepts a copy that is not intact, because no better one is left.
        uncopied: All partitions that a follower has not copied yet, in the order in which it copies them.
            The leader uses them to split its term (``progress.split_groups``).
    """

    bucket: bytes
    ranges: list[Range]
    positions: list[Position]
    is_salvaged: bool = False
    uncopied: Sequence[int] = ()


class Difference(NamedTuple):
    """The writes and removals that make a range equal to the source's, up to the digest ``reached``.

    ``reached`` is below the range's ``last`` if the source's page ended first. The rest is asked for again.
    """

    reached: bytes
    items: list[Item]
    removed: list[bytes]


class Differences(_StrongMessage, tag=7, frozen=True):
    """The reply to ``Compare``, for a prefix of its ranges. Only the last range may be incomplete."""

    ranges: list[Difference]


class End(_StrongMessage, tag=8, frozen=True):
    """Closes a session, or rejects a request.

    Attributes:
        is_outbid: The sender has promised a higher ballot.
    """

    reason: str
    is_outbid: bool = False


class NoLeader(_StrongMessage, tag=9, frozen=True):
    """Tells a non-replica that the sender reaches no leader, so that it tries another replica."""

    bucket: bytes
    partitions: list[int]


Message = Poll | PollReply | Join | Round | Confirm | Compare | Differences | End | NoLeader
DECODER: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)
