"""Runs the coroutine of a blocking call in the caller's thread, so most calls need no thread switch.

1. The caller takes the lock of the ``SharedLoop``, and starts the coroutine.
2. If that sends a request on an idle connection, the caller *borrows* the connection: the loop stops
   reading its socket. The caller writes the request, waits for the socket without the lock, and reads
   the reply.
3. The caller resumes the coroutine, which usually returns.

A coroutine that needs anything else, such as a new connection, a retry or more time, continues as a task
of the loop. So only the loop handles timeouts and failures.

The loop reclaims a socket only when it wakes, so consecutive calls do not register it again each time.

This module is compiled (``blocking_calls.pxd``).
"""

from __future__ import annotations

import os
import select
import threading
from asyncio import _get_running_loop, _set_running_loop
from collections.abc import Coroutine
from os import getpid
from os import read as os_read
from os import write as os_write
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol

from sadik.errors import InvalidRequest, Unavailable

if TYPE_CHECKING:
    from asyncio import Transport

    class Connection(Protocol):
        """What a call needs of a ``connection.Connection``."""

        tcp_transport: Transport
        transport: Transport
        requests: Any

        def take_unsent(self) -> bytes: ...
        def data_received(self, data: bytes) -> None: ...
        def abort(self, reason: str) -> None: ...


FORKED: Final = "the client was opened before a fork; create a new client in this process"
_BORROW_S: Final = 0.02
"""How long a caller waits for its reply before the loop takes over."""
_READ_BYTES: Final = 64 * 1024


class _Socket:
    """The socket of a connection, while the loop does not read it.

    Attributes:
        until: The time at which its borrower stops waiting for it.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.is_borrowed, self.until = False, 0.0
        self._protocol: Any = connection.tcp_transport.get_protocol()
        """The connection, or the TLS layer below it."""
        self._descriptor = connection.tcp_transport.get_extra_info("socket").fileno()
        self._poll = select.poll()
        self._poll.register(self._descriptor, select.POLLIN)

    def write(self, data: bytes) -> bytes:
        """Write as much as possible without the transport, and return the rest.

        asyncio's transport would treat a signal handler's exception as a socket error.
        """
        if self._protocol is not self.connection:
            return data
        try:
            return data[os_write(self._descriptor, data) :]
        except (BlockingIOError, ConnectionError):
            return data

    def wait(self, timeout_s: float) -> bool:
        """Whether input arrives within this time. Needs no lock."""
        return bool(self._poll.poll(timeout_s * 1000))

    def read(self) -> bool:
        """Pass the input to the protocol, as the loop would. Returns False if the connection has ended."""
        # The descriptor of a closed socket may belong to another file by now.
        if self.connection.tcp_transport.is_closing():
            return False
        try:
            if self._protocol is self.connection:
                if size := len(data := os_read(self._descriptor, _READ_BYTES)):
                    self._protocol.data_received(data)
            elif size := os.readv(self._descriptor, [self._protocol.get_buffer(-1)]):
                self._protocol.buffer_updated(size)
        except BlockingIOError:
            return True
        except OSError as error:
            if error.errno is None:
                # A signal handler has raised it.
                raise
            self.connection.abort(f"was lost: {error}")
            return False
        if not size:
            self.connection.abort("closed the connection")
        return size > 0


class _Call:
    """A blocking call.

    Attributes:
        socket: The socket that it has borrowed, if any.
        writes: It has queued a write.
    """

    def __init__(self) -> None:
        self.socket: _Socket | None = None
        self.writes = False


class BlockingCalls:
    """The blocking calls of one ``SharedLoop``, and the sockets that they have taken from it."""

    def __init__(self, loop: Any, lock: threading.RLock) -> None:
        self._loop, self._lock, self._process = loop, lock, getpid()
        self._sockets: dict[Connection, _Socket] = {}
        self._starting: _Call | None = None
        """The call whose coroutine runs its first step now."""

    def run(self, work: Coroutine[Any, Any, object]) -> Any:
        """Run a coroutine, and return its result."""
        if getpid() != self._process:
            work.close()
            raise InvalidRequest(FORKED)
        call, outer_loop = _Call(), _get_running_loop()
        try:
            _set_running_loop(self._loop)
            return self._run(call, work)
        except StopIteration as end:
            return end.value
        except (AttributeError, InvalidRequest, RuntimeError):
            if not self._loop.is_stopped:
                raise
            # Another thread or a signal handler has closed the loop and its transports under this call.
            raise Unavailable("the client was closed during the call", maybe_applied=call.writes) from None
        finally:
            _set_running_loop(outer_loop)
            if call.socket is not None:
                # An interrupt may have come between reading and parsing, so later replies cannot be trusted.
                with self._lock:
                    call.socket.connection.abort("was closed after an interrupt")
                    self._give_back(call)

    def _run(self, call: _Call, work: Coroutine[Any, Any, object]) -> Any:
        """The steps of the module's docstring. Raises ``StopIteration`` if the coroutine never waits."""
        with self._lock:
            awaited = self._start(call, work)
            if (socket := call.socket) is None:
                return self._loop.run_as_task(work, awaited)
        while True:
            has_input = socket.wait(max(socket.until - monotonic(), 0.0))
            with self._lock:
                # Only the loop reads a shared connection. A signal here could lose the replies of others.
                is_alone = len(socket.connection.requests) == 1 and not awaited.done()
                has_read = has_input and is_alone and socket.read()
                is_answered = awaited.done()
                if is_answered or not has_read or monotonic() >= socket.until:
                    self._give_back(call)
                    try:
                        awaited = work.send(None) if is_answered else awaited
                    except StopIteration as end:
                        return end.value
                    return self._loop.run_as_task(work, awaited)

    def _start(self, call: _Call, work: Coroutine[Any, Any, object]) -> Any:
        """Run a coroutine until it waits, and send its request. Returns what it waits for."""
        outer_call, self._starting = self._starting, call
        try:
            awaited = work.send(None)
        finally:
            self._starting = outer_call
        if call.socket is not None:
            # If the node has closed the idle connection, a write must stay unsent, so that it can be retried.
            if call.writes and call.socket.wait(0):
                call.socket.read()
            connection = call.socket.connection
            if (data := connection.take_unsent()) and (rest := call.socket.write(data)):
                connection.transport.write(rest)
        return awaited

    def borrow(self, connection: Connection, until: float, writes: bool) -> bool:
        """Called before a request is queued. Returns whether its caller borrows the connection to send it."""
        call, socket = self._starting, self._sockets.get(connection)
        if socket is not None and socket.is_borrowed:
            # The borrower may be stuck in a signal handler, so the loop must wake to reclaim the socket.
            self._loop.call_at(socket.until, self.reclaim_sockets)
        if call is None or not self._loop.in_caller_thread:
            return False
        call.writes = writes
        if connection.requests or call.socket is not None:
            return False
        if socket is None:
            if connection.tcp_transport.is_closing():
                return False
            call.socket = self._sockets[connection] = _Socket(connection)
            connection.tcp_transport.pause_reading()
        elif socket.is_borrowed:
            return False
        else:
            call.socket = socket
        call.socket.is_borrowed, call.socket.until = True, min(until, monotonic() + _BORROW_S)
        return True

    def _give_back(self, call: _Call) -> None:
        assert call.socket is not None
        call.socket.is_borrowed = False
        if call.socket.connection.requests:
            self._loop.wake()
        call.socket = None

    def reclaim_sockets(self) -> None:
        """Let the loop read all sockets again for which no caller waits."""
        for socket in list(self._sockets.values()):
            if not socket.is_borrowed or monotonic() >= socket.until:
                del self._sockets[socket.connection]
                socket.connection.tcp_transport.resume_reading()
