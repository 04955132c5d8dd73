"""The client's connection pool for one node, with the node's latency and recent failures.

``Cluster`` keeps one ``Pool`` per node. Every request in flight takes one *slot* of a semaphore, which
enforces ``in_flight_max``.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from sadik.client.connection import Connection, Handshake, Lost, NotReached
from sadik.client.limits import Limits
from sadik.env.names import HostNames
from sadik.env.tracebacks import copy_error
from sadik.errors import InvalidRequest
from sadik.settings import Address

_BACKOFF_S: Final = 0.2
_BACKOFF_MAX_S: Final = 10.0
_SMOOTHING: Final = 0.2
_CLIENT_CLOSED: Final = "the client is closed"
_PIPELINE_MAX: Final = 256


class _Call:
    """The requests of one ``exchange``. ``unanswered`` maps request indexes to their connections."""

    __slots__ = ("ended", "replies", "started", "unanswered", "until", "writes")

    def __init__(self, started: float, until: float, writes: bool) -> None:
        self.started, self.until, self.writes = started, until, writes
        self.replies: list[object] = []
        self.unanswered: dict[int, Connection] = {}
        self.ended: asyncio.Future[None] | None = None

    def end(self) -> None:
        if self.ended is not None and not self.ended.done():
            self.ended.set_result(None)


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
        self._slots = asyncio.Semaphore(limits.in_flight_max)
        self._opening: asyncio.Task[None] | None = None
        self._backoff_until = 0.0
        self._retired = False
        self.site = ""
        self._heard_at = self._busy_since = 0.0
        # The connections of this turn's pipelined reads and writes.
        self._shared: dict[bool, Connection] = {}
        self._calls: dict[_Call, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf

    @property
    def connections(self) -> int:
        return len(self._connections)

    # The node's health.

    def shunned(self, now: float) -> bool:
        """Whether to prefer other nodes: this one is in backoff after a failure, or has stopped replying."""
        return now < self._backoff_until or (
            self.in_flight > 0 and now - max(self._heard_at, self._busy_since) >= self._attempt_timeout_s
        )

    def _is_silent(self, connection: Connection, now: float) -> bool:
        return now - connection.waits_since() >= self._attempt_timeout_s

    def fade(self) -> None:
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
        loop = asyncio.get_running_loop()
        call, reason = _Call(loop.time(), until, writes), ""
        try:
            for request in requests:
                connection = self._ready_connection(writes, pipelined)
                if connection is None or self._slots.locked():
                    async with asyncio.timeout_at(until):
                        if not call.replies:
                            await self._open_enough(1 if pipelined else len(requests))
                        connection = await self._reserve_connection(writes, pipelined)
                    call.started = loop.time()
                else:
                    await self._slots.acquire()
                self._send(call, connection, request, loop.time())
                if pipelined:
                    self._shared[writes] = connection
        except NotReached as error:
            reason = str(error)
        except TimeoutError:
            reason = f"timed out waiting for a connection to {self.address}"
        if call.unanswered:
            call.ended, self._calls[call] = loop.create_future(), None
            self._wake_at(until if writes else min(until, call.started + self._attempt_timeout_s))
            try:
                await call.ended
            finally:
                del self._calls[call]
        for number in call.unanswered:
            call.replies[number] = Lost(f"{self.address} did not respond", sent=True)
        if Lost in map(type, call.replies):
            self._on_failure()
        return call.replies + [Lost(reason, sent=False) for _ in requests[len(call.replies) :]]

    def _send(self, call: _Call, connection: Connection, request: bytes, now: float) -> None:
        """Send a request whose slot is taken. The reply frees the slot, even if no caller waits any more."""
        if not self.in_flight:
            self._busy_since = now
        self.in_flight += 1
        number = len(call.replies)
        call.replies.append(None)
        call.unanswered[number] = connection
        connection.send(request, partial(self._on_reply, call, number, now), call.until)

    def _on_reply(self, call: _Call, number: int, sent_at: float, reply: object) -> None:
        self.in_flight -= 1
        self._slots.release()
        connection = call.unanswered.pop(number)
        if isinstance(reply, Lost):
            reply = Lost(f"{self.address} {reply.reason}", reply.sent)
        else:
            self.failures, self._backoff_until, self._heard_at = 0, 0.0, connection.heard_at
            if not call.writes:
                took = connection.heard_at - sent_at
                self.latency_s += (took - self.latency_s) * (_SMOOTHING if self.latency_s else 1.0)
        call.replies[number] = reply
        if not call.unanswered:
            call.end()

    def _wake_at(self, due: float) -> None:
        """Make the timer that all calls share fire no later than ``due``."""
        if due < self._timer_due:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_due = asyncio.get_running_loop().call_at(due, self._end_overdue), due

    def _end_overdue(self) -> None:
        now, self._timer_due = max(asyncio.get_running_loop().time(), self._timer_due), math.inf
        for call in self._calls:
            due = call.until
            if call.unanswered and not call.writes:
                heard_at = min(connection.heard_at for connection in call.unanswered.values())
                due = min(due, max(call.started, heard_at) + self._attempt_timeout_s)
            if due <= now:
                call.end()
            else:
                self._wake_at(due)

    # Connections.

    def _ready_connection(self, writes: bool, pipelined: bool) -> Connection | None:
        """Return this turn's pipeline or an idle connection, if there is one."""
        shared = self._shared.get(writes) if pipelined else None
        if shared is not None and 0 < shared.unsent < _PIPELINE_MAX and shared.has_room():
            return shared
        for connection in self._connections:
            if not connection.pending:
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

    async def _reserve_connection(self, writes: bool, pipelined: bool) -> Connection:
        """Take a slot, and return a connection for one more request.

        Raises:
            NotReached: No connection is open, or all slots are taken and the node is silent.
        """
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._attempt_timeout_s):
                    await self._slots.acquire()
                    return self._ready_connection(writes, pipelined) or await self._writable_connection()
            now = asyncio.get_running_loop().time()
            if all(self._is_silent(connection, now) for connection in self._connections):
                raise NotReached(f"{self.address} did not respond")

    async def _writable_connection(self) -> Connection:
        """The least loaded connection, preferring those that are not silent.

        Frees the slot if none is open.
        """
        now = asyncio.get_running_loop().time()
        try:
            while self._connections:
                connection = min(
                    self._connections,
                    key=lambda candidate: (self._is_silent(candidate, now), candidate.pending),
                )
                await connection.writable()
                if not connection.closed:
                    return connection
            raise NotReached(f"{self.address} closed the connection")
        except BaseException:
            self._slots.release()
            raise

    # Maintenance and closing.

    def tend(self) -> None:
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
        self.tend()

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
