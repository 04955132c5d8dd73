"""Admission control: a window of requests in flight, and a queue for the others.

``admission_control.py`` and the RESP batcher use it. The queue is on the client's node, because only that
node sees a client disconnect. While a node is busy and replies are late, the window holds as many requests as
have completed within the target latency (Little's law). Admitted requests therefore stay fast, whatever the
offered load.

Normally the queue is FIFO and rejects nothing, however long clients wait. If many of them time out, FIFO
would serve only requests that are about to time out, so the queue starts *load shedding*: it serves the
newest requests first (adaptive LIFO), and rejects those that have waited for the target latency. A rejection
costs much less than the reconnect that follows a timeout.

A *departure* is a client that gave up on a queued request. The work of that request is *abandoned*.

This module is compiled (``request_queue.pxd``).
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Hashable
from typing import Any, Final, Protocol

from sadik.commands.core.error_replies import refusal
from sadik.commands.core.values import Failure
from sadik.config import NodeConfig
from sadik.env.clock import monotonic_ns
from sadik.errors import Overloaded
from sadik.ids import NodeId
from sadik.node.load import LoadMonitor

_ABANDONED_SHARE: Final = 0.25
"""Shedding begins when more than this share of the recent work was abandoned."""
_DEPARTURES_MIN: Final = 3
_WAITING_PER_DEPARTURE: Final = 8
"""Shedding also needs more departures than the minimum, plus one per this many waiting clients."""
_RECENT_NS: Final = 1_000_000_000
"""The abandoned share is measured over about this time, or over the queueing delay if that is longer."""
_SHEDDING_TIMEOUT_NS: Final = 1_000_000_000
"""Shedding ends after this time without a refusal."""
_SHEDDING_MAX_NS: Final = 5_000_000_000
"""Shedding ends after this time at the latest, as rejected clients cannot show if they would wait."""
_OVERLOADED: Final = refusal(
    Overloaded(
        "the node is overloaded, and is shedding requests because many clients are timing out; "
        "nothing was done"
    )
)
_POLL_S: Final = 0.02
_STUCK_TARGETS: Final = 5
"""A request leaves the window after this many target latencies, so that a fault does not block the queue."""
_LINK_SHARES: Final = 8
"""About this many windows, also those of other nodes, fill the send queue of one link."""


class QueueOwner(Protocol):
    """Runs or refuses the requests of a queue."""

    def admit_from(self, queue: RequestQueue) -> None:
        """Call ``queue.take`` soon, because the queue may have a request that can run."""

    def has_left(self, request: Any, since_ns: int, /) -> bool:
        """True if the client of a request that has waited since ``since_ns`` has given up."""

    def work_of(self, request: Any, /) -> int:
        """The size of a request, in any unit. A pipeline outweighs a single command."""

    def refuse(self, request: Any, reply: Failure, /) -> None: ...


class RequestQueue:
    """The window and the queue of one class of requests.

    Args:
        node: The node that runs the requests; None for this one.
        busy_count, uncongested_count: The window size on top of the recent completions, with and without
            congestion.

    Attributes:
        waiting: The arrival time of each waiting request, the oldest first.
    """

    def __init__(
        self,
        owner: QueueOwner,
        load: LoadMonitor,
        config: NodeConfig,
        node: NodeId | None,
        busy_count: int,
        uncongested_count: int,
    ) -> None:
        self.waiting: OrderedDict[Any, int] = OrderedDict()
        self._load, self._clock, self._node = load, load.clock, node
        self._busy_count, self._uncongested_count = busy_count, max(busy_count, uncongested_count)
        self._bytes_max = config.peers.peer_queue_bytes_max // _LINK_SHARES
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        # The start time, count and bytes of each entry in flight, the oldest first.
        self._in_flight_entries: dict[Hashable, tuple[int, int, int]] = {}
        self._count = self._bytes = self._decayed_ns = 0
        self._shedding_until_ns = self._triggered_ns = self._dequeued_ns = 0
        # Decaying sums: the work that was admitted or abandoned, the abandoned work, and its clients.
        self._dequeued = self._abandoned = self._departures = 0.0
        self._completed, self._shed = 0.0, 0
        # The fraction of ``busy_count`` in effect, because a slow node may need seconds for that many
        # requests. It drops after a late reply, and grows as in TCP's slow start.
        self._share = 1.0
        self._is_due = self._is_polling = False

    def is_open(self) -> bool:
        """True if a new request need not wait."""
        return not self.waiting and self.has_room()

    def has_room(self) -> bool:
        """True if the window can take another request. Also evicts stuck requests from it."""
        if self._count < self._busy_count * self._share and self._bytes < self._bytes_max:
            return True
        load, now_ns = self._load, monotonic_ns(self._clock)
        age_ns, target_ns = 0, load.target_ns
        while self._in_flight_entries:
            oldest = next(iter(self._in_flight_entries))
            age_ns = now_ns - self._in_flight_entries[oldest][0]
            if age_ns < _STUCK_TARGETS * target_ns:
                break
            self._remove(oldest, now_ns)
        self._decay(now_ns)
        is_late = age_ns > target_ns or bool(self.waiting)
        is_congested = is_late and (load.is_busy or self._node in load.busy_peers)
        window = self._completed + (
            self._busy_count * self._share if is_congested else self._uncongested_count
        )
        return self._count < window and self._bytes < self._bytes_max

    def enter(self, entry: Hashable, count: int, size: int) -> None:
        """Add ``count`` requests of ``size`` bytes to the window."""
        self._in_flight_entries[entry] = monotonic_ns(self._clock), count, size
        self._count += count
        self._bytes += size

    def leave(self, entry: Hashable) -> None:
        if entry in self._in_flight_entries:
            now_ns = monotonic_ns(self._clock)
            self._decay(now_ns)
            self._completed += self._remove(entry, now_ns)
        if self.waiting:
            self.admit_soon()

    def _remove(self, entry: Hashable, now_ns: int) -> int:
        begun_ns, count, size = self._in_flight_entries.pop(entry)
        lateness = max(1.0, (now_ns - begun_ns) / (2.0 * self._load.target_ns))
        self._share = min(self._share + count / self._busy_count, 1 / lateness**3)
        self._count -= count
        self._bytes -= size
        return count

    def _decay(self, now_ns: int) -> None:
        """Age the count of completions, so that it covers about one target latency."""
        elapsed_ns = now_ns - self._decayed_ns
        if elapsed_ns > 1_000_000:
            self._completed /= 1 + elapsed_ns / self._load.target_ns
            self._decayed_ns = now_ns

    def add(self, request: Hashable) -> None:
        """Queue a request. A request that is already queued keeps its position."""
        self.waiting.setdefault(request, monotonic_ns(self._clock))
        if not self._is_polling:
            self._is_polling = True
            self._loop.call_later(_POLL_S, self._poll)

    def take(self) -> Any:
        """Dequeue the next request that may run. None if the queue is empty or the window is full."""
        now_ns = monotonic_ns(self._clock)
        while self.waiting:
            if self.shed(next(iter(self.waiting)), now_ns):
                continue
            if not self.has_room():
                break
            request = next(reversed(self.waiting) if now_ns < self._shedding_until_ns else iter(self.waiting))
            if not self.shed(request, now_ns):
                self._load.note_queueing(now_ns - self.waiting[request])
                self._dequeue(request, now_ns)
                return request
        return None

    def shed(self, request: Hashable, now_ns: int) -> bool:
        """Refuse a request if its client has left, or if it is late while shedding. Returns True if so."""
        since_ns = self.waiting[request]
        is_old = now_ns - since_ns >= self._load.target_ns and now_ns < self._shedding_until_ns
        if self._owner.has_left(request, since_ns):
            self.note_abandoned(self._dequeue(request, now_ns))
        elif is_old:
            del self.waiting[request]
            self._shedding_until_ns = min(
                now_ns + _SHEDDING_TIMEOUT_NS, self._triggered_ns + _SHEDDING_MAX_NS
            )
        else:
            return False
        if not self._shed:
            self._loop.call_soon(self._report_shed)
        self._shed += 1
        self._owner.refuse(request, _OVERLOADED)
        return True

    def _dequeue(self, request: Hashable, now_ns: int) -> int:
        """Remove a waiting request, and return its work."""
        recent_ns = max(_RECENT_NS, now_ns - self.waiting.pop(request))
        kept = max(0.0, 1 - (now_ns - self._dequeued_ns) / recent_ns)
        work = self._owner.work_of(request)
        self._dequeued, self._dequeued_ns = kept * self._dequeued + work, now_ns
        self._abandoned *= kept
        self._departures *= kept
        return work

    def note_abandoned(self, work: int) -> None:
        """Count a request that has queued, and whose client has timed out before or after its admission."""
        self._abandoned += work
        self._departures += 1
        are_many = self._departures > _DEPARTURES_MIN + len(self.waiting) / _WAITING_PER_DEPARTURE
        if are_many and self._abandoned > _ABANDONED_SHARE * self._dequeued:
            self._triggered_ns = monotonic_ns(self._clock)
            self._shedding_until_ns = self._triggered_ns + _SHEDDING_TIMEOUT_NS

    def _report_shed(self) -> None:
        count, self._shed = self._shed, 0
        self._load.note_shed(count)
        if monotonic_ns(self._clock) < self._shedding_until_ns:
            self._load.note_shedding(self._shedding_until_ns)

    def admit_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._admit_due)

    def _admit_due(self) -> None:
        self._is_due = False
        if self.waiting:
            self._owner.admit_from(self)

    def _poll(self) -> None:
        self._is_polling = bool(self.waiting)
        if self._is_polling:
            self._loop.call_later(_POLL_S, self._poll)
            self._owner.admit_from(self)
