"""The client's connection pool for one node, with the node's latency and recent failures.

``Cluster`` keeps one ``Pool`` per node. Every request in flight takes one of ``in_flight_max`` *slots*.
Further requests wait for a slot in the order of their arrival.

This module is compiled (``pool.pxd``).
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from sadik.client.connection import Connection, Handshake, Lost, NotReached, PendingRequest
from sadik.client.limits import Limits
from sadik.client.shared_loop import enter_task
from sadik.env.names import HostNames
from sadik.env.tracebacks import copy_error
from sadik.errors import InvalidRequest
from sadik.settings import Address

_BACKOFF_S: Final = 0.2
_BACKOFF_MAX_S: Final = 10.0
_SMOOTHING: Final = 0.2
_CLIENT_CLOSED: Final = "the client is closed"
_PIPELINE_MAX: Final = 256
_UNMEASURED_LATENCY_S: Final = 1e-6
"""The assumed latency of an unmeasured node. It is above 0, so load still ranks two such nodes."""
_BATCH_DISCOUNT: Final = 4
"""A read joins this turn's pipeline to a node unless another node is this many times as fast."""


class Pool:
    """A pool of at most ``connections_max`` connections to one node, opened on demand.

    Attributes:
        in_flight: Requests that are not answered yet.
        failures: The number of consecutive times that the node was unreachable or did not respond.
        latency_s: The smoothed latency of reads; 0 if the node has not answered any lately.
        site: The node's site; empty if it is unknown, or the cluster has only one.
    """

    def __init__(self, address: Address, greeting: Handshake, limits: Limits, names: HostNames) -> None:
        self.address = address
        self.in_flight = 0
        self.failures = 0
        self.latency_s = 0.0
        self._greeting = greeting
        self._limits = limits
        self._names = names
        self._attempt_timeout_s = limits.attempt_timeout_ms / 1000
        self._connections: list[Connection] = []
        # The callers that wait for a slot, and the number of those that have one but have not sent yet.
        self._queued: deque[asyncio.Future[None]] = deque()
        self._granted = 0
        self._opening: asyncio.Task[None] | None = None
        self._backoff_until = 0.0
        self._retired = False
        self.site = ""
        self._heard_at = self._busy_since = 0.0
        # The connections of this turn's pipelined reads and writes.
        self._shared: dict[bool, Connection] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf

    @property
    def connections(self) -> int:
        return len(self._connections)

    # The node's health.

    def should_avoid(self, now: float) -> bool:
        """Whether to prefer other nodes: this one is in backoff after a failure, or has stopped replying."""
        return now < self._backoff_until or (
            self.in_flight > 0 and now - max(self._heard_at, self._busy_since) >= self._attempt_timeout_s
        )

    def read_cost(self) -> float:
        """The node's latency, weighted by this client's load on it. Reads go to the lowest cost.

        A node runs the reads of a pipeline as one batch. So the load is the number of busy connections, and
        one more read in this turn's pipeline costs little.
        """
        latency_s = self.latency_s + _UNMEASURED_LATENCY_S
        if not self.in_flight:
            return latency_s
        if self._current_pipeline(False) is not None:
            return latency_s / _BATCH_DISCOUNT
        busy = 0
        for connection in self._connections:
            busy += bool(connection.requests)
        return latency_s * (1 + busy)

    def _is_silent(self, connection: Connection, now: float) -> bool:
        return now - connection.waits_since() >= self._attempt_timeout_s

    def decay_latency(self) -> None:
        """Halve the measured latency, so that a node that was slow once is tried again."""
        self.latency_s /= 2

    def _on_failure(self) -> None:
        self.failures += 1
        pause = min(_BACKOFF_S * 2 ** min(self.failures - 1, 10), _BACKOFF_MAX_S)
        self._backoff_until = asyncio.get_running_loop().time() + pause

    # Requests.

    async def exchange(
        self, requests: Sequence[bytes], *, until: float, writes: bool, pipelined: bool = False
    ) -> list[object]:
        """Send requests, and return a reply or ``Lost`` for each, in order.

        Reads are abandoned if the node is silent for ``attempt_timeout_ms``. Writes cannot be retried, so
        they wait until the deadline.

        Args:
            until: When to give up at the latest, by the event loop's clock.
            pipelined: The node runs such requests in one batch, so those of a turn share a connection.
        Raises:
            InvalidRequest: The node refuses the log-in or the bucket.
        """
        answers: list[asyncio.Future[object]] = []
        reason = ""
        for request in requests:
            connection = self._ready_connection(writes, pipelined) if self._has_slot() else None
            if connection is None:
                await enter_task()
                # Only a task may catch TimeoutError: in a caller's thread, signal handlers raise it too.
                try:
                    async with asyncio.timeout_at(until):
                        if not answers:
                            await self._open_enough(1 if pipelined else len(requests))
                        connection = await self._wait_for_connection(writes, pipelined)
                except NotReached as error:
                    reason = str(error)
                    break
                except TimeoutError:
                    reason = f"timed out waiting for a connection to {self.address}"
                    break
            answers.append(self._send(connection, request, until, writes, pipelined))
        replies: list[object] = []
        has_failed = False
        for answer in answers:
            reply = await answer
            if isinstance(reply, Lost):
                reply, has_failed = Lost(f"{self.address} {reply.reason}", reply.sent), True
            replies.append(reply)
        if has_failed:
            self._on_failure()
        while len(replies) < len(requests):
            replies.append(Lost(reason, sent=False))
        return replies

    def _send(
        self, connection: Connection, request: bytes, until: float, writes: bool, pipelined: bool
    ) -> asyncio.Future[object]:
        """Send a request. It has a slot until its reply comes, even if its caller stops waiting."""
        answer = connection.ask(request, until, writes)
        if connection.closed:
            return answer
        pending = connection.requests[-1]
        if not self.in_flight:
            self._busy_since = pending.sent_at
        self.in_flight += 1
        if pipelined:
            self._shared[writes] = connection
        self._wake_at(self._due(pending, connection))
        return answer

    def _on_reply(self, request: PendingRequest, now: float) -> None:
        self.in_flight -= 1
        self.failures, self._backoff_until, self._heard_at = 0, 0.0, now
        if not request.writes:
            self.latency_s += (now - request.sent_at - self.latency_s) * (
                _SMOOTHING if self.latency_s else 1.0
            )
        self._grant_slots()

    # Timeouts.

    def _due(self, request: PendingRequest, connection: Connection) -> float:
        """The time at which a request times out. Any input on the connection extends that of a read."""
        if request.writes:
            return request.until
        return min(request.until, max(request.sent_at, connection.heard_at) + self._attempt_timeout_s)

    def _wake_at(self, due: float) -> None:
        """Make the timer that all requests share fire no later than ``due``."""
        if due < self._timer_due:
            previous, timer = self._timer, asyncio.get_running_loop().call_at(due, self._end_overdue)
            self._timer, self._timer_due = timer, due
            if previous is not None:
                previous.cancel()

    def _end_overdue(self) -> None:
        now, self._timer_due = max(asyncio.get_running_loop().time(), self._timer_due), math.inf
        for connection in self._connections:
            for request in connection.requests:
                if request.answer.done():
                    continue
                if (due := self._due(request, connection)) <= now:
                    request.answer.set_result(Lost("did not respond", sent=True))
                else:
                    self._wake_at(due)

    # Slots.

    def _has_slot(self) -> bool:
        return self.in_flight + self._granted < self._limits.in_flight_max

    def _grant_slots(self) -> None:
        while self._queued and self._has_slot():
            if not (slot := self._queued.popleft()).done():
                slot.set_result(None)
                self._granted += 1

    # Connections.

    def _current_pipeline(self, writes: bool) -> Connection | None:
        """The connection with this turn's pipelined reads or writes, if it has room for another."""
        # A pipeline has requests in flight.
        shared = self._shared.get(writes) if self.in_flight else None
        return (
            shared if shared is not None and 0 < shared.unsent < _PIPELINE_MAX and shared.has_room() else None
        )

    def _ready_connection(self, writes: bool, pipelined: bool) -> Connection | None:
        """Return this turn's pipeline or an idle connection, if there is one."""
        if pipelined and (shared := self._current_pipeline(writes)) is not None:
            return shared
        for connection in self._connections:
            if not connection.requests:
                return connection
        return None

    async def _open_enough(self, count: int) -> None:
        """Open connections for ``count`` more requests, up to the limit. At least one must be open.

        Raises:
            NotReached, InvalidRequest: No connection could be opened.
        """
        wanted = min(self._limits.connections_max, len(self._connections) + count)
        if len(self._connections) >= wanted:
            return
        if self._retired:
            raise NotReached(f"the connection pool for {self.address} is closed")
        # One task opens connections for all callers. A caller that gives up does not cancel it.
        if self._opening is None or self._opening.done():
            self._opening = asyncio.get_running_loop().create_task(self._open(wanted))
            self._opening.add_done_callback(self._on_opened)
        opening = self._opening
        # A direct await would raise CancelledError in the caller when close() cancels the task.
        await asyncio.wait([opening])
        if opening.cancelled():
            raise NotReached(f"the connection pool for {self.address} is closed")
        error = opening.exception()
        if error is not None and not (self._connections and isinstance(error, NotReached | InvalidRequest)):
            raise copy_error(error) from error

    async def _open(self, wanted: int) -> None:
        try:
            for _ in range(wanted - len(self._connections)):
                opened = await Connection.open(
                    self.address, self._greeting, self._limits, self._on_closed, self._names
                )
                if opened.closed:
                    raise NotReached(f"{self.address} closed the connection")
                opened.on_reply = self._on_reply
                self._connections.append(opened)
                self._heard_at = opened.heard_at
        except NotReached:
            self._on_failure()
            raise

    def _on_opened(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            # This marks the error as retrieved. Callers that still wait get it from the task.
            task.exception()

    def _on_closed(self, connection: Connection) -> None:
        if connection in self._connections:
            self._connections.remove(connection)
            self.in_flight = sum(other.pending for other in self._connections)
            self._grant_slots()

    async def _wait_for_connection(self, writes: bool, pipelined: bool) -> Connection:
        """Wait for a slot and for room on a connection. The caller must then send without awaiting anything.

        Raises:
            NotReached: No connection is open, or all slots are taken and the node is silent.
        """
        loop = asyncio.get_running_loop()
        slot: asyncio.Future[None] = loop.create_future()
        self._queued.append(slot)
        self._grant_slots()
        try:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._attempt_timeout_s):
                        await asyncio.shield(slot)
                        ready = self._ready_connection(writes, pipelined) or await self._writable_connection()
                        self._granted -= 1
                        return ready
                if all(self._is_silent(connection, loop.time()) for connection in self._connections):
                    raise NotReached(f"{self.address} did not respond")
        except BaseException:
            if not slot.cancel():
                self._granted -= 1
                self._grant_slots()
            raise

    async def _writable_connection(self) -> Connection:
        """The least loaded connection, preferring those that are not silent."""
        now = asyncio.get_running_loop().time()
        while self._connections:
            connection = min(
                self._connections, key=lambda candidate: (self._is_silent(candidate, now), candidate.pending)
            )
            await connection.writable()
            if not connection.closed:
                return connection
        raise NotReached(f"{self.address} closed the connection")

    # Maintenance and closing.

    def close_unused(self) -> None:
        """Close the connections that are silent for too long, and the idle ones of a retired pool."""
        silence = self._limits.timeout_ms / 1000
        now = asyncio.get_running_loop().time()
        for connection in list(self._connections):
            if now - connection.waits_since() >= silence and now >= connection.awaited_until():
                connection.abort("has been silent for too long")
            elif self._retired and not connection.pending:
                connection.abort(_CLIENT_CLOSED)

    def retire(self) -> None:
        """Open no more connections, because the node has left the layout. Pending requests still finish."""
        self._retired = True
        self.close_unused()

    async def close(self) -> None:
        """Close all connections. Pending requests get ``Lost``."""
        self._retired = True
        if self._timer is not None:
            self._timer.cancel()
        if self._opening is not None:
            self._opening.cancel()
            await asyncio.wait([self._opening])
        for connection in list(self._connections):
            connection.abort(_CLIENT_CLOSED)
