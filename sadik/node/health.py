"""Degraded nodes, which leave the coordination to other replicas.

A node is degraded if its disk takes no writes, its memory is full, its clock is off, or it is about to stop
(``node/takeover/handing_over.py``).

A degraded node still works as a replica as far as it can, and the other replicas make the quorum. But the
writes that it coordinates fail. So it steps aside (``node/takeover``), and tells the other nodes. A write is
tried at another replica only if the refusal has done nothing, because a write with an unknown outcome might
be done twice.

A degraded node coordinates if no other replica can.
"""

from __future__ import annotations

from typing import Final

from sadik.env.listeners import Listeners
from sadik.errors import (
    ClockError,
    CorruptRecord,
    Misrouted,
    QuotaReached,
    SadikError,
    StorageError,
    TooManyRequests,
    Unavailable,
)
from sadik.ids import NodeId
from sadik.members.health import MemberHealth
from sadik.node.data.store import Store

UNREAD: Final = "nothing was read"
"""The end of the error text of a read without a quorum. Another coordinator would fail, too.
"""
STOPS: Final = "the node stops"
"""The reason that a stopping node's status gives for being degraded."""
_DISK_CHECK_NS: Final = 1_000_000_000
"""The time between two checks of a disk that has refused a write."""
_REQUEST_ERRORS: Final = (CorruptRecord, Misrouted, QuotaReached, TooManyRequests)
"""Refusals that say nothing about the node. Another node would refuse, too, and Misrouted is repeated anyway.
"""


class NodeHealth:
    """Finds out whether this node is degraded.

    Attributes:
        degraded: The nodes that are up and passed over, for any reason. Each change makes a new set.
        troubled: The nodes that say that they are degraded.
        trouble: The error with which this node refuses writes, if it is degraded itself.
        is_stopping: This node is degraded for good.
        node: This node.
        member_health: The clock offsets of the members.
        on_change: Called when this node has become degraded or well.
    """

    def __init__(
        self,
        node: NodeId,
        store: Store,
        clock_offset_max_ms: int,
        member_health: MemberHealth,
    ) -> None:
        self.degraded: frozenset[NodeId] = frozenset()
        self.troubled: frozenset[NodeId] = frozenset()
        self.trouble: SadikError | None = None
        self.is_stopping = False
        self.member_health = member_health
        self.on_change: Listeners[[]] = Listeners()
        self.node = node
        self.clock = store.clock
        self._store = store
        self._offset_max_ms = clock_offset_max_ms
        self._seen = False, False
        self._checked_ns = 0
        self._last: StorageError | None = None

    @property
    def reason(self) -> str:
        """The reason why this node is degraded, or ``""``."""
        return str(self.trouble or (STOPS if self.is_stopping else ""))

    def look(self) -> None:
        """Find out whether this node is degraded now. This takes some microseconds."""
        now_ns = self.clock.monotonic_ns()
        self.trouble = self._clock_trouble() or self._disk_trouble(now_ns) or self._memory_trouble()
        seen = self.trouble is not None, self.is_stopping
        if seen != self._seen:
            self._seen = seen
            self.on_change()

    def note_stop(self) -> None:
        """This node is about to stop."""
        self.is_stopping = True
        self.look()

    def _clock_trouble(self) -> ClockError | None:
        ahead_ms = self.member_health.ahead_ms(self.node)
        if abs(ahead_ms) <= self._offset_max_ms:
            return None
        side = "ahead of" if ahead_ms > 0 else "behind"
        return ClockError(
            f"the clock of node {self.node} is {abs(ahead_ms)} ms {side} those of the other nodes, "
            f"{self._offset_max_ms} ms are allowed; nothing was done"
        )

    def _memory_trouble(self) -> StorageError | None:
        memory = self._store.memory
        return memory.error() if memory.is_full else None

    def _disk_trouble(self, now_ns: int) -> StorageError | None:
        """The latest refusal of the disk, until a write succeeds or the engine says that one would."""
        found = self._store.refusal
        if found is None:
            return None
        if found is not self._last:
            self._last, self._checked_ns = found, now_ns
        elif now_ns - self._checked_ns > _DISK_CHECK_NS:
            self._checked_ns = now_ns
            engine = self._store.engine
            if engine.has_room() and engine.statistics().writable:
                self._store.refusal = None
        return self._store.refusal


def is_refusal(error: BaseException) -> bool:
    """Whether a coordinator has done nothing, for a reason that need not hold for another replica."""
    return (
        isinstance(error, Unavailable | StorageError)
        and not isinstance(error, _REQUEST_ERRORS)
        and not error.maybe_applied
        and not str(error).endswith(UNREAD)
    )
