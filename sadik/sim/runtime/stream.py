"""One end of a simulated TCP connection, as asyncio's protocols see it.

Bytes arrive in order, whole or in pieces, unless the connection breaks. Lost packets are sent again, so a
loss only costs time.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol, cast

from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.loop import Process, VirtualLoop
from sadik.sim.runtime.path import NetworkPath
from sadik.sim.runtime.scheduler import Handle

WINDOW_BYTES: Final = 128 * 1024
"""The TCP window: only undelivered bytes beyond it count as the transport's write buffer."""
_HIGH_WATER_BYTES: Final = 64 * 1024
_PIECE_S: Final = 0.1
"""A write that takes longer on its path arrives in pieces, so the receiver sees progress."""
_RETRANSMIT_S: Final = 0.2
"""Mean time until lost packets are sent again, once the path is open."""


class StreamNetwork(Protocol):
    """The parts of ``network.Network`` that a stream uses."""

    loop: VirtualLoop
    trace: EventLog
    rng: random.Random
    names: dict[str, str]
    unplugged: set[str]
    last_reply_s: dict[str, float]

    def path(self, sender: str, receiver: str) -> NetworkPath: ...

    def drop(self, stream: SimulatedStream) -> None: ...


class SimulatedStream:
    """One end of a connection, with the methods of ``asyncio.Transport``.

    Attributes:
        process: The process that has this end.
        local: Address of this end.
        remote: Address of the other end.
        other: The other end.
        is_gone: Whether this end has forgotten the connection.
    """

    def __init__(
        self,
        network: StreamNetwork,
        process: Process,
        number: int,
        local: tuple[str, int],
        remote: tuple[str, int],
    ) -> None:
        self.process = process
        self.local = local
        self.remote = remote
        self.other: SimulatedStream = self
        self.is_gone = False
        self._network = network
        self._loop = network.loop
        self._path = network.path(local[0], remote[0])
        names = network.names
        self._number = number
        self._sender = names.get(local[0], local[0])
        self._receiver = names.get(remote[0], remote[0])
        self._is_between_nodes = local[0] in names and remote[0] in names
        self._context = process.context
        self._arrival = Handle(self.arrive, (), process.context)
        self._protocol: Any = None
        # The pieces that this end has sent, with their arrival times. An empty piece is the FIN.
        self._in_flight: deque[tuple[float, bytes]] = deque()
        self._undelivered_bytes = 0
        self._last_arrival_s = 0.0
        self._high_water_bytes = _HIGH_WATER_BYTES
        self._reading = True
        self._paused_writing = self._closing = self._fin_sent = self._fin_seen = self._loss_reported = False

    # Opening.

    def open(self, factory: Callable[[], asyncio.BaseProtocol], when_s: float, context: Any) -> None:
        """Accept the connection at ``when_s``, with a new protocol in the listener's context."""
        self._context = self._arrival.context = context
        self._post(when_s, lambda: self.adopt(factory()))

    def adopt(self, protocol: asyncio.BaseProtocol) -> None:
        """Attach a protocol, and deliver the bytes that have already arrived."""
        self._protocol = protocol
        protocol.connection_made(cast("asyncio.Transport", self))
        if self.is_gone:
            self._report_lost(ConnectionResetError(104, "Connection reset by peer"))
        elif self.other._in_flight:
            self._post(self._loop.now_s, self.arrive)

    # The interface of ``asyncio.Transport``.

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return {"peername": self.remote, "sockname": self.local}.get(name, default)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        return cast("asyncio.BaseProtocol", self._protocol)

    def is_closing(self) -> bool:
        return self._closing

    def is_reading(self) -> bool:
        return self._reading

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high_water_bytes = _HIGH_WATER_BYTES if high is None else high

    def get_write_buffer_size(self) -> int:
        unheard_bytes = self._undelivered_bytes
        return unheard_bytes - WINDOW_BYTES if unheard_bytes > WINDOW_BYTES else 0

    def write(self, data: Any) -> None:
        if self._closing or self._fin_sent or not self.process.alive or not data:
            return
        raw = bytes(data)
        self._network.trace.sent(self._sender, self._receiver, self._number, raw, self._is_between_nodes)
        self._undelivered_bytes += len(raw)
        if len(raw) > 1 and self._path.tears_write():
            cut = 1 + int(self._network.rng.random() * (len(raw) - 1))
            self._send(raw[:cut])
            raw = raw[cut:]
        self._send(raw)
        if not self._paused_writing and self._undelivered_bytes > WINDOW_BYTES + self._high_water_bytes:
            self._paused_writing = True
            self._protocol.pause_writing()

    def write_eof(self) -> None:
        if not self._fin_sent and not self.is_gone:
            self._fin_sent = True
            self._send(b"")

    def writelines(self, pieces: Iterable[Any]) -> None:
        self.write(b"".join(pieces))

    def can_write_eof(self) -> bool:
        return True

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        if not self._reading:
            self._reading = True
            if self.other._in_flight:
                self._post(self._loop.now_s, self.arrive)

    def close(self) -> None:
        if self._closing or not self.process.alive:
            return
        self._closing = True
        self.write_eof()
        if not self.get_write_buffer_size():
            self._report_lost(None)

    def abort(self) -> None:
        if self.process.alive:
            self._closing = True
            self.vanish(silent=False)
            self._report_lost(None)

    # Delivery.

    def _send(self, data: bytes) -> None:
        if self.is_gone:
            return
        if len(data) > (most := self._path.conditions.bytes_per_s * _PIECE_S) + 1:
            for first in range(0, len(data), int(most) + 1):
                self._send(data[first : first + int(most) + 1])
            return
        arrival_s = self._path.arrival_s(self._loop.now_s, len(data))
        if arrival_s < self._last_arrival_s:
            arrival_s = self._last_arrival_s
        self._last_arrival_s = arrival_s
        self._in_flight.append((arrival_s, data))
        self._loop.schedule(self.other.process, arrival_s, self.other._arrival)

    def arrive(self) -> None:
        """Give the protocol all bytes that have arrived from the other end."""
        other = self.other
        pending = other._in_flight
        if self.is_gone:
            # TCP answers bytes for an unknown connection with a reset.
            if pending and not other.is_gone:
                self._send_reset()
            return
        if self._protocol is None or not self._reading or other._path.closed:
            return
        now_s = self._loop.now_s
        pieces: list[bytes] = []
        ended = False
        while pending and pending[0][0] <= now_s:
            data = pending.popleft()[1]
            if data:
                pieces.append(data)
            else:
                ended = True
        if pieces:
            data = b"".join(pieces)
            other._undelivered_bytes -= len(data)
            if other._paused_writing or other._closing:
                other._on_delivered()
            if self._closing:
                self._send_reset()
                return
            self._receive(data)
        if ended and not self._fin_seen:
            self._fin_seen = True
            if other._closing:
                self._network.drop(other)
            if not self._closing and not self._protocol.eof_received():
                self.close()
                if other._fin_seen:
                    self._network.drop(self)

    def _receive(self, data: bytes) -> None:
        self._protocol.data_received(data)

    # Faults.

    def discard_write_buffer(self) -> None:
        """Drop the bytes beyond the TCP window, which the kernel has not taken yet, and send the FIN."""
        room, pieces = WINDOW_BYTES, [*self._in_flight]
        self._in_flight.clear()
        for arrival_s, data in pieces:
            if data and room > 0:
                self._in_flight.append((arrival_s, data[:room]))
                room -= len(data)
        self._undelivered_bytes, self._fin_sent = min(self._undelivered_bytes, WINDOW_BYTES), False
        self.write_eof()

    def hand_to_kernel(self, kernel: Process) -> None:
        """Close the end of a dead process. The kernel still sends its bytes, and resets new input."""
        self.process, self._protocol = kernel, asyncio.Protocol()
        self._context = self._arrival.context = kernel.context
        self._closing = self._loss_reported = self._reading = True
        self.discard_write_buffer()
        # The arrivals that were scheduled for the process have ended with it.
        for arrival_s, _ in self.other._in_flight:
            self._post(arrival_s, self.arrive)

    def vanish(self, *, silent: bool) -> None:
        """Drop this end and its undelivered bytes. The other end gets a reset, unless ``silent``."""
        if self.is_gone:
            return
        self.is_gone = True
        self._in_flight.clear()
        self._undelivered_bytes = 0
        self._network.drop(self)
        if not silent:
            self._send_reset()

    def break_off(self, reason: str) -> None:
        """Drop this end, and give its protocol a ``ConnectionResetError``."""
        if not self.is_gone:
            self.vanish(silent=True)
            self._closing = True
            self._report_lost(ConnectionResetError(104, reason))

    def send_again(self) -> None:
        """Resend lost packets, because the path is open again or the other host is back."""
        if self.other.is_gone:
            if not self.is_gone and not self._loss_reported:
                self.other._send_reset()
        elif self._in_flight:
            when_s = self._loop.now_s + self._network.rng.expovariate(1 / _RETRANSMIT_S)
            self.other._post(when_s, self.other.arrive)

    def reschedule(self, retime: Callable[[float], float]) -> None:
        """Move the arrival times of the bytes in flight, because the path's bandwidth has changed."""
        self._last_arrival_s = retime(self._last_arrival_s)
        for index, (before_s, data) in enumerate(list(self._in_flight)):
            if (arrival_s := retime(before_s)) < before_s:
                self._in_flight[index] = arrival_s, data
                self._loop.schedule(self.other.process, arrival_s, self.other._arrival)

    def _send_reset(self) -> None:
        """Send a reset to the other end."""
        back = self._path
        if not back.closed and self.local[0] not in self._network.unplugged:
            self._loop.call_at(
                back.arrival_s(self._loop.now_s, 0),
                self.other._on_reset,
                context=self.other._context,
            )

    def _on_reset(self) -> None:
        if self.other._path.closed:
            return
        self.break_off("Connection reset by peer")

    def _on_delivered(self) -> None:
        """Resume writing or finish closing, now that the other end has received more bytes."""
        if not self.process.alive or self.is_gone:
            return
        if self._paused_writing and self._undelivered_bytes <= WINDOW_BYTES + self._high_water_bytes // 4:
            self._paused_writing = False
            self._loop.call_soon(self._protocol.resume_writing, context=self._context)
        if self._closing and not self.get_write_buffer_size():
            self._report_lost(None)

    def _report_lost(self, error: Exception | None) -> None:
        if not self._loss_reported and self._protocol is not None:
            self._loss_reported = True
            self._loop.call_soon(self._protocol.connection_lost, error, context=self._context)

    def _post(self, when_s: float, step: Callable[[], None]) -> None:
        self._loop.call_at(when_s, step, context=self._context)


class ServedStream(SimulatedStream):
    """A node's end of a client's connection, which records the time of each reply."""

    def write(self, data: Any) -> None:
        self._network.last_reply_s[self.remote[0]] = self._loop.now_s
        super().write(data)
