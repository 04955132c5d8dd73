"""Detects that this node is degraded, so that it can leave coordination to other replicas.

- A node is *degraded* if its disk rejects writes, its memory is full, its clock is off, or it is about to
  stop (``node/takeover/graceful_shutdown.py``). Only the node itself can tell, and it reports that to its
  peers.
- A node is *demoted* if the cluster has moved the coordination of its keys to other replicas
  (``node/takeover``). Its peers demote it if it does not respond, and it demotes itself if it is degraded.

A degraded node still serves as a replica as far as it can, and the other replicas make up the quorum. But the
writes that it coordinates fail, so it coordinates only the keys that no other replica can.

The node calls ``NodeHealth.check`` at every timer tick, and after a failed write. A failed write is retried
at another replica only if it certainly had no effect (``may_retry_elsewhere``), because a write with an
unknown outcome might be applied twice.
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

NOTHING_WAS_READ: Final = "nothing was read"
"""The suffix of the error message of a read without a quorum. Another coordinator would fail, too.

The message is the only sign of this in an error from another node, so its text must not change.
"""
STOPPING_REASON: Final = "the node stops"
"""The reason that a stopping node's status gives for being degraded."""
_DISK_CHECK_NS: Final = 1_000_000_000
"""The time between two checks of a disk that has refused a write."""
_REQUEST_ERRORS: Final = (CorruptRecord, Misrouted, QuotaReached, TooManyRequests)
"""Errors that concern one request or record, and do not mean that its coordinator is degraded."""


class NodeHealth:
    """Tracks whether this node is degraded, and which other nodes are.

    Attributes:
        demoted_nodes: The nodes that are demoted, for any reason. ``node/takeover`` assigns a new set at each
            change, so callers may compare it by identity.
        degraded_nodes: The nodes that report themselves as degraded. ``node/takeover`` sets this, too.
        write_error: The error with which this node rejects writes because of its clock, disk or memory. It is
            None on a healthy node, and on one that is degraded only because it stops.
        is_stopping: This node is shutting down, and stays degraded.
        node: This node.
        member_health: The clock offsets of the members.
        on_change: Called when this node has become degraded, or has recovered.
    """

    def __init__(
        self,
        node: NodeId,
        store: Store,
        clock_offset_max_ms: int,
        member_health: MemberHealth,
    ) -> None:
        self.demoted_nodes: frozenset[NodeId] = frozenset()
        self.degraded_nodes: frozenset[NodeId] = frozenset()
        self.write_error: SadikError | None = None
        self.is_stopping = False
        self.member_health = member_health
        self.on_change: Listeners[[]] = Listeners()
        self.node = node
        self.clock = store.clock
        self._store = store
        self._offset_max_ms = clock_offset_max_ms
        # Whether there was a write error, and whether the node was stopping, at the last ``on_change``.
        self._reported_state = False, False
        self._disk_checked_ns = 0
        self._last_disk_error: StorageError | None = None

    @property
    def reason(self) -> str:
        """The reason why this node is degraded, or ``""``."""
        return str(self.write_error or (STOPPING_REASON if self.is_stopping else ""))

    def check(self) -> None:
        """Check the clock, disk and memory, and call ``on_change`` on a change. This takes microseconds."""
        now_ns = self.clock.monotonic_ns()
        self.write_error = self._clock_problem() or self._disk_problem(now_ns) or self._memory_problem()
        state = self.write_error is not None, self.is_stopping
        if state != self._reported_state:
            self._reported_state = state
            self.on_change()

    def mark_stopping(self) -> None:
        """Mark this node as about to stop."""
        self.is_stopping = True
        self.check()

    def _clock_problem(self) -> ClockError | None:
        ahead_ms = self.member_health.ahead_ms(self.node)
        if abs(ahead_ms) <= self._offset_max_ms:
            return None
        side = "ahead of" if ahead_ms > 0 else "behind"
        return ClockError(
            f"the clock of node {self.node} is {abs(ahead_ms)} ms {side} those of the other nodes, "
            f"{self._offset_max_ms} ms are allowed; nothing was done"
        )

    def _memory_problem(self) -> StorageError | None:
        memory = self._store.memory
        return memory.error() if memory.is_full else None

    def _disk_problem(self, now_ns: int) -> StorageError | None:
        """Return the disk's latest write error, until a write succeeds or the engine is writable again."""
        error = self._store.write_error
        if error is None:
            return None
        # A degraded node may get no further write that would clear the error, so it polls the engine. Each
        # new error restarts the wait.
        if error is not self._last_disk_error:
            self._last_disk_error, self._disk_checked_ns = error, now_ns
        elif now_ns - self._disk_checked_ns > _DISK_CHECK_NS:
            self._disk_checked_ns = now_ns
            engine = self._store.engine
            if engine.has_room() and engine.statistics().writable:
                self._store.write_error = None
        return self._store.write_error


def may_retry_elsewhere(error: BaseException) -> bool:
    """Return True if a coordinator's error had no effect, and another replica might succeed instead."""
    return (
        isinstance(error, Unavailable | StorageError)
        and not isinstance(error, _REQUEST_ERRORS)
        and not error.maybe_applied
        and not str(error).endswith(NOTHING_WAS_READ)
    )
