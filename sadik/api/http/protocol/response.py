"""The response that a handler returns, and its status line and general headers.

Every body is complete in memory. aiohttp's response classes also support streaming, compression and cookies,
which take CPU time in each request.
"""

from __future__ import annotations

from dataclasses import dataclass
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Final

from aiohttp import HttpVersion, HttpVersion11
from multidict import CIMultiDict

_STATUS_TEXTS: Final = {status.value: f"{status.value} {status.phrase}" for status in HTTPStatus}


@dataclass(slots=True)
class Response:
    """A whole response. With ``close``, the connection is closed after it."""

    status: int
    headers: dict[str, str]
    body: bytes = b""
    close: bool = False

    def head(self, method: str, version: HttpVersion, wall_ms: int) -> tuple[str, CIMultiDict[str]]:
        """Return the status line and all headers, for a request with this method and version."""
        headers = CIMultiDict(self.headers | _general_headers(wall_ms // 1000))
        if self.body or not (self.status in (204, 304) or method == "HEAD"):
            headers["Content-Length"] = str(len(self.body))
        if version == HttpVersion11:
            if self.close:
                headers["Connection"] = "close"
            return f"HTTP/1.1 {_STATUS_TEXTS[self.status]}", headers
        if not self.close:
            headers["Connection"] = "keep-alive"
        return f"HTTP/1.0 {_STATUS_TEXTS[self.status]}", headers


@lru_cache(maxsize=1)
def _general_headers(wall_s: int) -> dict[str, str]:
    date = formatdate(wall_s, usegmt=True)
    return {"Server": "sadik", "Date": date, "X-Content-Type-Options": "nosniff"}
