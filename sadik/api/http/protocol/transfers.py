"""Transfer of request and response bodies, with limits on size, memory and time.

All bodies that are being received or sent count against one budget of bytes. Bytes are reserved as they
arrive and released when the request ends, so a client that announces a large body and sends nothing reserves
nothing. Many concurrent large bodies are refused with 503 before they exhaust the memory.
"""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import HttpVersion11, web

from sadik.api.http.protocol.digests import check_digests
from sadik.api.http.protocol.limits import HttpLimits
from sadik.api.http.protocol.problems import ProblemError, busy
from sadik.api.http.protocol.response import Response
from sadik.errors import LimitReached

_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_COPIED_BYTES_MAX: Final = 64 << 10
"""A body up to this size is joined with its head, because the copy costs less than a second system call."""


class ByteBudget:
    """Bytes of bodies that may be in memory at once."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.used = 0


class Reservation:
    """One request's share of the budget."""

    __slots__ = ("_budget", "_taken")

    def __init__(self, budget: ByteBudget) -> None:
        self._budget = budget
        self._taken = 0

    def take(self, count: int) -> bool:
        """Reserve ``count`` more bytes. Returns False, and reserves none, if the budget is used up.

        A request always gets its bytes if no other request holds any.
        """
        budget = self._budget
        if budget.used + count > budget.bytes_max and budget.used > self._taken:
            return False
        budget.used += count
        self._taken += count
        return True

    def release(self) -> None:
        self._budget.used -= self._taken
        self._taken = 0


async def read_body(
    request: web.BaseRequest, bytes_max: int, reservation: Reservation, limits: HttpLimits
) -> bytes:
    """The whole body of a request. A truncated or partial body is refused.

    Raises:
        ProblemError: 413 if the body exceeds ``bytes_max``, and 408 if it comes too slowly. 400 if it is
            truncated, partial, or does not match its digest. 415 if it is compressed, 417 for an unknown
            expectation, and 503 if there is no memory for it now. The connection closes.
        InvalidRequest: A broken digest.
    """
    headers = request.headers
    if "Content-Encoding" in headers and any(
        encoding.strip().lower() not in ("identity", "")
        for encoding in ",".join(headers.getall("Content-Encoding")).split(",")
    ):
        detail = "Content-Encoding is not supported: send the body uncompressed"
        raise ProblemError(415, "ENCODING", detail, headers={"Accept-Encoding": "identity"}, close=True)
    if "Content-Range" in headers:
        raise ProblemError(
            400, "ERR", "partial writes (Content-Range) are not supported: send the whole body", close=True
        )
    announced = request.content_length
    if announced is not None and announced > bytes_max:
        raise _too_large(bytes_max)
    if "Expect" in headers:
        await _confirm_expectation(request)
    content, received, deadline = request.content, 0, 0.0
    chunks: list[bytes] = []
    try:
        while (chunk := content.read_nowait()) or not content.at_eof():
            if not chunk:
                deadline = deadline or asyncio.get_running_loop().time() + limits.request_timeout_s
                async with asyncio.timeout_at(deadline + received / limits.transfer_bytes_s_min):
                    chunk = await content.readany()
            received += len(chunk)
            if received > bytes_max:
                raise _too_large(bytes_max)
            if not reservation.take(len(chunk)):
                raise busy("too many request and response bodies in flight; try again", close=True)
            chunks.append(chunk)
    except TimeoutError:
        raise ProblemError(
            408, "TIMEOUT", "timed out reading the request body; nothing was changed", close=True
        ) from None
    except (web.RequestPayloadError, ConnectionError) as error:
        detail = f"the request body is truncated or incorrectly framed: {error}"
        raise ProblemError(400, "ERR", detail, close=True) from None
    body = b"".join(chunks)
    check_digests(headers, body)
    return body


def send(request: web.BaseRequest, response: Response, wall_ms: int) -> bool:
    """Pass a response to the transport. Returns False if the client has gone away."""
    method, content, transport = request.method, request.content, request.protocol.transport
    if transport is None or transport.is_closing():
        return False
    head = response.encode_head(method, request.version, wall_ms)
    body = b"" if method == "HEAD" else response.body
    if len(body) <= _COPIED_BYTES_MAX:
        transport.write(head + body)
    else:
        transport.write(head)
        transport.write(body)
    # A connection keeps the body of its last request until the next one, so release what was not read.
    if not content.at_eof() and content.is_eof() and content.exception() is None:
        content.read_nowait()
    return True


async def drain(request: web.BaseRequest, size: int, limits: HttpLimits) -> bool:
    """Wait until the operating system has taken all but a little of a response of ``size`` bytes.

    Returns:
        False when the client went away, or did not read at ``transfer_bytes_s_min`` and was cut off.
    """
    try:
        async with asyncio.timeout(limits.request_timeout_s + size / limits.transfer_bytes_s_min):
            await request.writer.drain()
    except TimeoutError:
        if (transport := request.transport) is not None:
            transport.abort()
        return False
    except ConnectionError:
        return False
    return True


async def _confirm_expectation(request: web.BaseRequest) -> None:
    if request.headers["Expect"].strip().lower() != "100-continue":
        raise ProblemError(417, "ERR", "the only supported Expect value is 100-continue", close=True)
    if request.version >= HttpVersion11 and request.can_read_body:
        await request.writer.write(_CONTINUE)


def _too_large(bytes_max: int) -> ProblemError:
    return ProblemError(413, LimitReached.code, f"the body is larger than {bytes_max} bytes", close=True)
