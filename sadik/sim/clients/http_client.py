"""A simulated client that uses HTTP for reads, writes and deletes with contexts."""

from __future__ import annotations

import asyncio
import base64
import io
from collections.abc import Sequence
from http.client import HTTPException, HTTPResponse
from typing import Any, Final, cast
from urllib.parse import quote

import msgspec

from sadik.client.answers import MAYBE_APPLIED
from sadik.client.connection import Lost
from sadik.client.replies import ErrorReply
from sadik.settings import Address
from sadik.sim.clients.client import SimClient
from sadik.sim.history import NEVER
from sadik.sim.nodes.node import HTTP_PORT
from sadik.sim.nodes.witness import BUCKET

_METHODS: Final = {b"SADIK.GET": "GET", b"SADIK.PUT": "PUT", b"SADIK.DEL": "DELETE"}
_CONTEXT_HEADER: Final = "X-Sadik-Context"
_READ_BYTES: Final = 1 << 16


class HttpClient(SimClient):
    """A ``SimClient`` that opens a new HTTP connection for each request with a context."""

    async def _send(self, node: int, *commands: Sequence[bytes]) -> object:
        """Send SADIK.GET, SADIK.PUT and SADIK.DEL over HTTP, and all other commands over RESP."""
        if commands[0][0] not in _METHODS:
            return await super()._send(node, *commands)
        address = Address(self._addresses[node][1].host, HTTP_PORT)
        return await over_http(address, BUCKET, commands[0], self._timeout_s)


async def over_http(
    address: Address, bucket: bytes, words: Sequence[bytes], timeout_s: float, token: bytes | None = None
) -> object:
    """Send SADIK.GET, SADIK.PUT or SADIK.DEL as an HTTP request. Returns the command's reply, or ``Lost``."""
    method = _METHODS[words[0]]
    key, *rest = words[1:]
    context = rest.pop(0) if method != "GET" else b""
    body = rest.pop(0) if method == "PUT" else b""
    query = "&".join(
        f"{name.decode().lower()}={value.decode()}" for name, value in zip(rest[::2], rest[1::2], strict=True)
    )
    head = [
        f"{method} /v1/kv/{bucket.decode()}/{quote(key)}{'?' if query else ''}{query} HTTP/1.1",
        "Host: localhost",
        "Accept: application/json",
        "Connection: close",
        f"Content-Length: {len(body)}",
        *([f"{_CONTEXT_HEADER}: {context.decode()}"] if context else []),
        *([f"Authorization: Bearer {token.decode()}"] if token else []),
    ]
    request = "\r\n".join([*head, "", ""]).encode() + body
    response = await send_request(address, request, timeout_s)
    if isinstance(response, Lost):
        return response
    try:
        return _reply_of(response)
    except (HTTPException, msgspec.DecodeError) as error:
        return Lost(f"closed in the middle of an answer: {type(error).__name__}", sent=True)


async def send_request(address: Address, request: bytes, timeout_s: float) -> bytes | Lost:
    """Send the bytes of a request on a new connection, and return all that comes until the node closes it."""
    sent = False
    writer: asyncio.StreamWriter | None = None
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(address.host, address.port)
            sent = True
            writer.write(request)
            received = []
            while piece := await reader.read(_READ_BYTES):
                received.append(piece)
            return b"".join(received)
    except TimeoutError:
        return Lost("no answer in time", sent=sent)
    except OSError as error:
        return Lost(f"was lost: {error}" if sent else f"cannot be reached: {error}", sent=sent)
    finally:
        if writer is not None:
            writer.transport.abort()


class _BytesSocket:
    """Received bytes, wrapped as the socket that ``HTTPResponse`` expects."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def makefile(self, mode: str) -> io.BytesIO:
        return io.BytesIO(self._data)


def parse_response(received: bytes) -> HTTPResponse:
    """Parse the head of a response. Raises HTTPException."""
    response = HTTPResponse(cast(Any, _BytesSocket(received)))
    response.begin()
    return response


def _reply_of(received: bytes) -> object:
    """Convert an HTTP response to a RESP reply. Raises HTTPException or DecodeError if it is truncated."""
    response = parse_response(received)
    body = response.read()
    context = response.headers.get(_CONTEXT_HEADER, "").encode()
    if response.status == 204:
        return context or None
    document = msgspec.json.decode(body)
    if "siblings" in document:
        values = [
            [
                base64.b64decode(sibling["value"]),
                sibling["stamp_ms"],
                NEVER if sibling["expires_at_ms"] is None else sibling["expires_at_ms"],
            ]
            for sibling in document["siblings"]
        ]
        return [document["context"].encode(), values]
    text = f"{document['code']} {document['detail']}"
    if document.get("outcome") == "unknown" and MAYBE_APPLIED not in text:
        text += f"; it {MAYBE_APPLIED}"
    return ErrorReply(text)
