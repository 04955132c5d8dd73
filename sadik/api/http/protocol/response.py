"""The response that a handler returns, and its status line and general headers.

Every body is complete in memory. aiohttp's response classes also support streaming, compression and cookies,
which take CPU time in each request.
"""

from __future__ import annotations

from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Final

import msgspec
from aiohttp import HttpVersion, HttpVersion10, HttpVersion11

_STATUS_TEXTS: Final = {status.value: f"{status.value} {status.phrase}" for status in HTTPStatus}
_VERSIONS: Final = {
    HttpVersion10: ("HTTP/1.0", "Connection: keep-alive\r\n", ""),
    HttpVersion11: ("HTTP/1.1", "", "Connection: close\r\n"),
}
"""Each version's name, and its headers for a connection that is kept, and for one that is closed."""


class Response(msgspec.Struct):
    """A whole response. With ``close``, the connection is closed after it."""

    status: int
    headers: dict[str, str]
    body: bytes = b""
    close: bool = False

    def encode_head(self, method: str, version: HttpVersion, wall_ms: int) -> bytes:
        """Encode the status line and all headers. Raises ``ValueError`` for a line break in a header."""
        fields = "".join([f"{name}: {text}\r\n" for name, text in self.headers.items()])
        if not fields.count("\n") == fields.count("\r") == len(self.headers):
            raise ValueError("a response header contains a line break")
        fields += _general_fields(wall_ms // 1000)
        if self.body or not (self.status in (204, 304) or method == "HEAD"):
            fields += f"Content-Length: {len(self.body)}\r\n"
        protocol, when_kept, when_closed = _VERSIONS[version]
        connection = when_closed if self.close else when_kept
        return f"{protocol} {_STATUS_TEXTS[self.status]}\r\n{fields}{connection}\r\n".encode()


@lru_cache(maxsize=1)
def _general_fields(wall_s: int) -> str:
    return f"Server: sadik\r\nDate: {formatdate(wall_s, usegmt=True)}\r\nX-Content-Type-Options: nosniff\r\n"
