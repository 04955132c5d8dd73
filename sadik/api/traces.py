"""Records the requests of a node's clients as lines of CSV, for ``sadik record``.

While no trace is recorded, requests never reach this code. A *tap* is a hook that reports a server's requests
for the duration of a trace. For example, it shadows a method of the server with an instance attribute, and
deletes the attribute when the trace ends.

A trace stays in memory until the operator's command fetches it. The node writes no file.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, ExitStack
from typing import Annotated, Final, Literal, NamedTuple, TypedDict

import msgspec

from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.errors import InvalidRequest

log = logging.getLogger("sadik.trace")

HEADER: Final = b"timestamp,key,key_size,value_size,client_id,operation,ttl,site\n"
"""The columns of Twitter's public cache traces, and the zone of the node that was asked."""
BYTES_MAX: Final = 256 << 20
TIME_MS_MAX: Final = 24 * 3_600_000
PIECE_BYTES: Final = 1 << 20
UNREAD_S: Final = 30.0
"""A trace that is not read for this time is dropped, because its ``sadik record`` has died."""

EndReason = Literal["", "time", "bytes", "processor time", "error"]


class TraceOrder(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The limits of a trace. The first one that is reached ends it.

    Attributes:
        salt: The secret of the hashes of keys, as 32 hexadecimal digits. All nodes of a trace need the same.
        processor_ms_max: The CPU time that the node may spend on the trace.
    """

    salt: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$", max_length=32)]
    time_ms_max: Annotated[int, msgspec.Meta(ge=1, le=TIME_MS_MAX)] = 60_000
    bytes_max: Annotated[int, msgspec.Meta(ge=1, le=BYTES_MAX)] = 64 << 20
    processor_ms_max: Annotated[int, msgspec.Meta(ge=1, le=TIME_MS_MAX)] = 5000


class TracePiece(TypedDict):
    """The state of a trace, and some of its lines.

    Attributes:
        trace: Its name, for further requests.
        lines: CSV without a header, in reply order. The last line may continue in the next piece.
        bytes: The size of all lines so far.
        ended: The limit that has ended the trace; empty while it is recording.
        until_us: The Unix time at which it has ended, or the present time.
        processor_ms: The CPU time that the node has spent on the trace.
    """

    trace: str
    lines: str
    bytes: int
    ended: EndReason
    until_us: int
    processor_ms: float


class TracedRequest(NamedTuple):
    """One key of a command or of an HTTP request.

    Attributes:
        arrived_ns: Monotonic time.
        client: Tells the connections of one node apart.
        operation: A word of ``docs/study/traces.md``, such as ``get``.
        ttl_s: 0 without a time to live.
    """

    arrived_ns: int
    client: str
    bucket: bytes
    key: bytes
    operation: str
    value_bytes: int = 0
    ttl_s: int = 0


Note = Callable[[Iterable[TracedRequest]], None]
Tap = Callable[[Note], AbstractContextManager[object]]
"""A hook that passes a server's requests to a trace while its context is open."""


class TraceBuffer:
    """The lines of one trace, within its limits.

    Args:
        on_end: Called once, when the trace ends.
    """

    def __init__(
        self, name: str, order: TraceOrder, node: str, zone: str, clock: Clock, on_end: Callable[[], object]
    ) -> None:
        self.name = name
        self._order = order
        self._node, self._zone = node, zone
        self._clock = clock
        self._on_end = on_end
        self._hash = hashlib.blake2b(key=bytes.fromhex(order.salt), digest_size=8)
        self._began_ns = clock.monotonic_ns()
        # Times count on from here, so a jump of the wall clock does not reorder the lines.
        self._offset_ns = clock.wall_ms() * 1_000_000 - self._began_ns
        self._ended: EndReason = ""
        self._ended_ns = 0
        self._spent_ns = 0
        self._bytes = 0
        self._unread = bytearray()

    def note(self, requests: Iterable[TracedRequest]) -> None:
        """Add a line for each request. An error ends the trace, and never reaches a client.

        Args:
            requests: A generator, so that its work counts against the limit on CPU time.
        """
        if self._ended:
            return
        began_ns = self._clock.monotonic_ns()
        try:
            end = self._add(requests, began_ns + self._order.processor_ms_max * 1_000_000 - self._spent_ns)
        except Exception:
            log.exception("trace recording stopped after an internal error")
            end = "error"
        self._spent_ns += self._clock.monotonic_ns() - began_ns
        if end:
            self.end(end)

    def _add(self, requests: Iterable[TracedRequest], deadline_ns: int) -> EndReason:
        """Add lines until a limit is reached; returns that limit."""
        now_ns, last_ns, timestamp = self._clock.monotonic_ns, -1, ""
        for arrived_ns, client, bucket, key, operation, value_bytes, ttl_s in requests:
            if now_ns() >= deadline_ns:
                return "processor time"
            if arrived_ns < self._began_ns:
                continue
            hashed = self._hash.copy()
            hashed.update(b"%c%b%b" % (len(bucket), bucket, key))
            if arrived_ns != last_ns:
                seconds, rest_us = divmod((arrived_ns + self._offset_ns) // 1000, 1_000_000)
                last_ns, timestamp = arrived_ns, f"{seconds}.{rest_us:06}"
            line = (
                f"{timestamp},{hashed.hexdigest()},{len(key)},{value_bytes},"
                f"{self._node}:{client},{operation},{ttl_s},{self._zone}\n"
            ).encode()
            if self._bytes + len(line) > self._order.bytes_max:
                return "bytes"
            self._bytes += len(line)
            self._unread += line
        # Commands without keys take time, too.
        return "processor time" if now_ns() >= deadline_ns else ""

    def end(self, reason: EndReason) -> None:
        """Stop recording. If called repeatedly, the first reason is kept."""
        if not self._ended:
            self._ended, self._ended_ns = reason, self._clock.monotonic_ns()
            self._on_end()

    def piece(self, offset: int) -> TracePiece:
        """Return the lines from the byte ``offset`` on, and drop the data before it.

        Raises:
            InvalidRequest: The trace does not have this byte, or no longer.
        """
        first = self._bytes - len(self._unread)
        if not first <= offset <= self._bytes:
            raise InvalidRequest(f"offset must be between {first} and {self._bytes}, not {offset}")
        del self._unread[: offset - first]
        until_ns = self._ended_ns if self._ended else self._clock.monotonic_ns()
        return {
            "trace": self.name,
            "lines": self._unread[:PIECE_BYTES].decode(),
            "bytes": self._bytes,
            "ended": self._ended,
            "until_us": (until_ns + self._offset_ns) // 1000,
            "processor_ms": self._spent_ns / 1e6,
        }


class Tracer:
    """The trace of one process. There is at most one at a time.

    Attributes:
        taps: The hooks of the servers whose requests are traced.
    """

    def __init__(self, node: str, zone: str, clock: Clock, entropy: Entropy) -> None:
        self.taps: list[Tap] = []
        self._node, self._zone = node, zone
        self._clock = clock
        self._entropy = entropy
        self._trace: TraceBuffer | None = None
        self._running = ExitStack()
        self._unread: asyncio.TimerHandle | None = None

    def begin(self, order: TraceOrder) -> TracePiece:
        """Begin a trace.

        Raises:
            InvalidRequest: Another trace is being recorded.
        """
        if self._trace is not None:
            raise InvalidRequest(
                f"node {self._node} is already recording a trace (idle traces expire after {UNREAD_S:.0f} s)"
            )
        name = self._entropy.random_bytes(8).hex()
        trace = self._trace = TraceBuffer(
            name, order, self._node, self._zone, self._clock, self._running.close
        )
        timer = asyncio.get_running_loop().call_later(order.time_ms_max / 1000, trace.end, "time")
        self._running.callback(timer.cancel)
        for tap in self.taps:
            self._running.enter_context(tap(trace.note))
        return self.read(name, 0)

    def read(self, name: str, offset: int) -> TracePiece:
        """Read the lines of the named trace from ``offset`` on.

        Raises:
            InvalidRequest: There is no such trace, or no such offset.
        """
        if self._trace is None or self._trace.name != name:
            raise InvalidRequest(
                f"node {self._node} has no trace {name[:32]!r} (traces expire on restart, or after "
                f"{UNREAD_S:.0f} s idle)"
            )
        if self._unread is not None:
            self._unread.cancel()
        self._unread = asyncio.get_running_loop().call_later(UNREAD_S, self.stop)
        return self._trace.piece(offset)

    def drop(self, name: str) -> None:
        """Stop the trace if it has this name."""
        if self._trace is not None and self._trace.name == name:
            self.stop()

    def stop(self) -> None:
        """End the trace, and forget its lines."""
        if self._trace is not None and self._unread is not None:
            self._trace.end("time")
            self._unread.cancel()
            self._trace = self._unread = None
