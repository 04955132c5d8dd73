"""The HTTP API of a node."""

from __future__ import annotations

from sadik.api.http.protocol.limits import HttpLimits
from sadik.api.http.server import HttpServer

__all__ = ["HttpLimits", "HttpServer"]
