"""Minimal connections that serve only the health probes ``/health`` and ``/ready``.

Service managers restart a node that does not answer probes, so ordinary clients must not crowd probes out.
While the HTTP server is at its connection limit, each new client gets such a connection. So does every client
of the ``--probe`` port, which needs no certificate.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from typing import Final, cast

from sadik.api.http.protocol.problems import ProblemError, loading, raw_response

CONNECTIONS_MAX: Final = 32
"""The most probe connections at one time. Their descriptors come from ``descriptors.RESERVE``."""
_HEAD_BYTES_MAX: Final = 16 << 10
_REQUEST: Final = re.compile(rb"(GET|HEAD) /(health|ready)(?:\?[^ ]*)? HTTP/1\.[01]\r?")
_HEAD_END: Final = re.compile(rb"\n\r?\n")


class Probes:
    """Answers probe requests, and counts the open probe connections.

    Args:
        is_ready: Tells whether the node can serve data.
        refusal: The answer to any other request, and to a client that sends nothing.
        on_refused: Called for each refusal.
        linger_s: Time for a request, and after its answer for the client to read it.
    """

    def __init__(
        self,
        is_ready: Callable[[], bool],
        refusal: ProblemError,
        on_refused: Callable[[], None],
        linger_s: float,
    ) -> None:
        self.linger_s = linger_s
        self.open = 0
        self._is_ready = is_ready
        self._refusal = raw_response(refusal)
        self._on_refused = on_refused

    def refuse(self) -> bytes:
        self._on_refused()
        return self._refusal

    def answer(self, head: bytes) -> bytes:
        """The answer to the bytes received so far; empty if more bytes are needed."""
        line, has_line, _ = head.partition(b"\n")
        match = _REQUEST.fullmatch(line)
        if (has_line and not match) or len(head) > _HEAD_BYTES_MAX:
            return self.refuse()
        if match is None or not _HEAD_END.search(head):
            return b""
        if match[2] == b"ready" and not self._is_ready():
            answer = raw_response(loading())
        else:
            body = b'{"status":"ok"}' if match[2] == b"health" else b'{"status":"ready"}'
            answer = (
                b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: %d\r\n"
                b"Cache-Control: no-cache\r\nConnection: close\r\n\r\n%s" % (len(body), body)
            )
        end = answer.index(b"\r\n\r\n") + 4
        return answer[:end] if match[1] == b"HEAD" else answer


class ProbeConnection(asyncio.Protocol):
    """A connection that answers one request, and then closes.

    Closing a socket with unread input resets it, and the client loses the response. So the connection is
    half-closed first, and further input is dropped until the client closes its side.
    """

    def __init__(self, probes: Probes) -> None:
        self._probes = probes
        self._head = b""
        self._answered = False
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._probes.open += 1
        if self._probes.open > CONNECTIONS_MAX:
            self._answered = True
            self._transport.write(self._probes.refuse())
            self._transport.close()
        else:
            self._wait(self._on_silence)

    def data_received(self, data: bytes) -> None:
        if not self._answered:
            self._head += data
            if answer := self._probes.answer(self._head):
                self._end(answer)

    def connection_lost(self, error: Exception | None) -> None:
        self._probes.open -= 1
        if self._timer is not None:
            self._timer.cancel()

    def _wait(self, then: Callable[[], None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(self._probes.linger_s, then)

    def _on_silence(self) -> None:
        self._end(self._probes.refuse())

    def _end(self, answer: bytes) -> None:
        self._answered = True
        self._transport.write(answer)
        if self._transport.can_write_eof():
            self._transport.write_eof()
        self._wait(self._transport.abort)
