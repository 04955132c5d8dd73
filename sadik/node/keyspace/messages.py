"""The payloads of SCAN (``listing.py``) and PAUSE (``pauses.py``) calls. They are MessagePack arrays."""

from __future__ import annotations

from enum import Enum, IntEnum, auto

from msgspec.structs import replace

from sadik.comms.messages import Packed, Unsigned
from sadik.ids import NodeId
from sadik.node.usage import Usage


class ScanRequest(Packed, array_like=True, frozen=True):
    """Asks for about ``count`` existing keys of a bucket with ``after`` < digest <= ``stop``.

    ``partitions`` limits the keys to these partitions, uint16 each and ascending; empty for all. A node that
    does not know this field gives the keys of other partitions, too. With ``with_hidden``, a key is listed
    if it has any value other than a tombstone, even one that has expired or that a flush hides.
    """

    bucket: bytes
    after: bytes
    stop: bytes
    count: int
    partitions: bytes = b""
    with_hidden: bool = False


class ListingGaps(IntEnum):
    """The reason why a node's list may lack keys. If several apply, the greatest one is reported."""

    NONE = 0
    DAMAGED = 1
    """The node has found permanently corrupt records."""
    LOST = 2
    """The node lacks data that a repair, or a retry of the read, may still bring."""


class ScanReply(Packed, array_like=True, frozen=True):
    """The reply to a ``ScanRequest``: the keys, and the last digest that was read; ``b""`` at the end."""

    keys: list[bytes]
    last: bytes
    gaps: ListingGaps = ListingGaps.NONE


class PauseAction(Enum):
    """The action that a ``PauseRequest`` asks for. It is sent as the flags ``repairs`` and ``holds``."""

    REPAIR = auto()  # Run anti-entropy with all live nodes.
    HOLD = auto()  # Start or renew a hold: hold back the writes of the receiver's clients for one lease.
    RELEASE = auto()  # End the hold.


class PauseRequest(Packed, array_like=True, frozen=True):
    """Asks a node to hold a bucket's writes, to end that hold, or to run anti-entropy.

    Attributes:
        metadata: The bucket's metadata in the gossip format, which the receiver merges first; may be empty.
        holds, repairs: They encode ``action``. At most one is set.
        returning: In a failback, the stale nodes. A hold with ``metadata`` removes their stale marks.
        unpaused: In a failback, the nodes whose clients are not affected. They only wait for their requests
            in flight, and hold nothing back.
    """

    bucket: bytes
    metadata: bytes = b""
    holds: bool = False
    repairs: bool = False
    returning: tuple[NodeId, ...] = ()
    unpaused: tuple[NodeId, ...] = ()

    @property
    def action(self) -> PauseAction:
        if self.repairs:
            return PauseAction.REPAIR
        return PauseAction.HOLD if self.holds else PauseAction.RELEASE

    def with_action(self, action: PauseAction) -> PauseRequest:
        return replace(self, holds=action is PauseAction.HOLD, repairs=action is PauseAction.REPAIR)

    @property
    def is_failback(self) -> bool:
        return bool(self.returning)

    @property
    def ends_failback(self) -> bool:
        """True for the last hold of a failback, which is the only hold that carries metadata."""
        return self.is_failback and self.action is PauseAction.HOLD and bool(self.metadata)


class PauseReply(Packed, array_like=True, frozen=True):
    """The reply to a ``PauseRequest``, with the state of the node.

    Attributes:
        metadata: The node's metadata of the bucket, in the gossip format.
        actor: The node's actor id, which changes when it restarts or loses data.
        has_records: The node stores a record of the bucket.
        has_hints: The node keeps hints with version sets, of any bucket. Hints for members that are absent
            from the conversion do not count.
        usage: The node's usage, including that of this bucket. None from older releases.
        is_drained: After a hold: the node's requests have ended, and it keeps no hint for a running node. In
            a failback, only hints for the returning nodes count.
    """

    metadata: bytes
    actor: Unsigned
    has_records: bool
    has_hints: bool
    usage: Usage | None = None
    is_drained: bool = True
