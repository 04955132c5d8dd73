"""The payloads of SCAN (``listing.py``) and PAUSE (``pauses.py``) calls. They are MessagePack arrays."""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId
from sadik.node.usage import Usage


class ScanRequest(Packed, array_like=True, frozen=True):
    """Asks for about ``count`` existing keys of a bucket with ``after`` < digest <= ``stop``.

    ``partitions`` limits the keys to these partitions, uint16 each and ascending; empty for all. A node that
    does not know this field gives the keys of other partitions, too. With ``with_hidden`` every key is listed
    that has more than tombstones, even if this replica does not show it.
    """

    bucket: bytes
    after: bytes
    stop: bytes
    count: int
    partitions: bytes = b""
    with_hidden: bool = False


class ListingGaps(IntEnum):
    """The reason why a node's list may lack keys. A greater reason includes the smaller ones."""

    NONE = 0
    DAMAGED = 1
    """The node has found permanently corrupt records."""
    LOST = 2
    """The node lacks data that a repair, or another try of its disk, may still bring."""


class ScanReply(Packed, array_like=True, frozen=True):
    """The reply to a ``ScanRequest``: the keys, and the last digest that was read; ``b""`` at the end."""

    keys: list[bytes]
    last: bytes
    gaps: ListingGaps = ListingGaps.NONE


class PauseRequest(Packed, array_like=True, frozen=True):
    """Asks a node to hold a bucket's writes, to end that hold, or to run anti-entropy.

    ``pauses.py`` lists the combinations of fields that are in use.

    Attributes:
        metadata: The bucket's metadata in the gossip format, which the receiver merges first; may be empty.
        holds: The receiver must hold back the writes of its clients. A request with neither ``holds`` nor
            ``repairs`` ends the hold.
        repairs: The receiver must run a round of anti-entropy.
        returning: In a failback, the stale nodes. A hold with ``metadata`` removes their stale marks.
        spared: In a failback, the nodes whose clients are not affected. They only wait for their requests in
            flight, and hold nothing back.
    """

    bucket: bytes
    metadata: bytes = b""
    holds: bool = False
    repairs: bool = False
    returning: tuple[NodeId, ...] = ()
    spared: tuple[NodeId, ...] = ()


class PauseReply(Packed, array_like=True, frozen=True):
    """The reply to a ``PauseRequest``, with the state of the node.

    Attributes:
        metadata: The node's metadata of the bucket, in the gossip format.
        actor: The node's actor id, which changes when it restarts or loses data.
        has_records: The node stores a record of the bucket.
        has_hints: The node keeps hints with version sets, of any bucket. Hints for members that are absent
            from the conversion do not count.
        usage: The node's usage, including that of this bucket. None from earlier versions.
        is_drained: After a hold: the node's requests have ended, and it keeps no hint for a running node. In
            a failback, only hints for the returning nodes count.
    """

    metadata: bytes
    actor: Unsigned
    has_records: bool
    has_hints: bool
    usage: Usage | None = None
    is_drained: bool = True


class BucketPage(NamedTuple):
    """A page of a bucket's keys in digest order; ``cursor`` is 0 at the end (and to start)."""

    keys: list[bytes]
    cursor: int
