"""Percent-encoding of names, and the parsing of query strings.

Buckets and keys are arbitrary bytes. They are percent-encoded in paths, and also in JSON, so that a client
can put a name from a response into a path.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote_from_bytes, unquote_to_bytes

from sadik.errors import InvalidRequest

_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_PERCENT: Final = ord("%")
"""``in`` finds a number in bytes several times faster than a byte string."""
_PARAMETERS_MAX: Final = 16


def unescape(raw: bytes) -> bytes:
    """Percent-decode once.

    Raises:
        InvalidRequest: A ``%`` without two hexadecimal digits.
    """
    if _PERCENT not in raw:
        return raw
    if (bad := _BAD_ESCAPE.search(raw)) is not None:
        raise InvalidRequest(f"invalid percent-escape at byte {bad.start()} of a name or parameter")
    return unquote_to_bytes(raw)


def escape(name: bytes) -> str:
    """A name as one path segment, percent-encoded but for unreserved characters; inverse of ``unescape``.

    The dots of ``.`` and ``..`` are encoded, too: clients resolve such segments away.
    """
    return quote_from_bytes(name, safe="") if name not in (b".", b"..") else "%2E" * len(name)


def parse_query(query: bytes) -> list[tuple[str, str]]:
    """Name and value of each parameter, in order; one without ``=`` has an empty value.

    Raises:
        InvalidRequest: A broken escape, text that is not UTF-8, or too many parameters.
    """
    parts = [part for part in query.split(b"&") if part]
    if len(parts) > _PARAMETERS_MAX:
        raise InvalidRequest(f"the request has more than {_PARAMETERS_MAX} query parameters")
    pairs: list[tuple[str, str]] = []
    for part in parts:
        name, _, value = part.partition(b"=")
        try:
            pairs.append((unescape(name).decode(), unescape(value).decode()))
        except UnicodeDecodeError:
            raise InvalidRequest("a query parameter is not UTF-8") from None
    return pairs


def parse_number(text: str, name: str) -> int:
    """Parse the value of the parameter ``name`` as a non-negative integer. Raises ``InvalidRequest``."""
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise InvalidRequest(f"{name} must be a non-negative integer")
    return int(text)
