"""Pages of a bucket's keys over HTTP, optionally filtered by a prefix and with details of each key."""

from __future__ import annotations

from typing import Final

from sadik.api.http.documents.keys import KeyDetails, KeyPage
from sadik.api.http.protocol.paths import escape, parse_query
from sadik.api.http.routes.commands import CommandRunner, run_or_raise
from sadik.api.http.routes.endpoint import Request
from sadik.errors import InvalidRequest

COUNT_DEFAULT: Final = 100
COUNT_MAX: Final = 1000
SEARCHED_KEYS_MAX: Final = 50_000
"""The most keys that are compared with a prefix for one page, in about 0.1 s. The page may stay empty."""
_SCANNED_MAX: Final = 10_000
_SIZE_COMMANDS: Final = {
    b"string": b"STRLEN",
    b"set": b"SCARD",
    b"hash": b"HLEN",
    b"zset": b"ZCARD",
    b"list": b"LLEN",
    b"stream": b"XLEN",
}


async def list_keys(request: Request[None]) -> KeyPage:
    """List keys of a bucket.

    Keys are listed in digest order. A page may have fewer than ``count`` keys, or none. Only a null cursor
    marks the last page. Keys that exist throughout the scan are listed exactly once.
    """
    cursor, count, prefix, has_details = _query(request.query)
    keys: list[bytes] = []
    scanned, scan_count = 0, count
    while True:
        page = await request.services.node.listing.page(request.bucket, cursor, scan_count)
        keys += [key for key in page.keys if key.startswith(prefix)]
        cursor, scanned = page.cursor, scanned + max(len(page.keys), 1)
        if not prefix or not cursor or len(keys) >= count or scanned >= SEARCHED_KEYS_MAX:
            break
        # Scan only as many keys as should fill the page, so that it is not much longer than requested.
        match_rate = len(keys) / scanned
        scan_count = min(
            _SCANNED_MAX,
            2 * scan_count,
            int((count - len(keys)) / match_rate) + 1 if match_rate else _SCANNED_MAX,
        )
    next_cursor = str(cursor) if cursor else None
    if not has_details:
        return {"keys": [escape(key) for key in keys], "cursor": next_cursor}
    details = await _details(request.services.run, request.bucket, keys)
    keys = [key for key in keys if key in details]
    return {
        "keys": [escape(key) for key in keys],
        "cursor": next_cursor,
        "details": [details[key] for key in keys],
    }


def _query(query: bytes) -> tuple[int, int, bytes, bool]:
    parameters = {"cursor": "0", "count": str(COUNT_DEFAULT), "prefix": "", "details": "0"}
    seen: set[str] = set()
    for name, text in parse_query(query):
        if name not in parameters or name in seen:
            raise InvalidRequest(
                "unknown or repeated query parameter; available: cursor, count, prefix, details"
            )
        seen.add(name)
        parameters[name] = text
    for name in ("cursor", "count"):
        text = parameters[name]
        if not (text.isascii() and text.isdigit()) or len(text) > 19:
            raise InvalidRequest(f"{name} must be a non-negative integer")
    count = int(parameters["count"])
    if not 1 <= count <= COUNT_MAX:
        raise InvalidRequest(f"count must be 1 to {COUNT_MAX}, not {count}")
    if parameters["details"] not in ("0", "1"):
        raise InvalidRequest("details must be 1 or 0")
    return int(parameters["cursor"]), count, parameters["prefix"].encode(), parameters["details"] == "1"


async def _details(run: CommandRunner, bucket: bytes, keys: list[bytes]) -> dict[bytes, KeyDetails]:
    """Redis type, size and expiry of each key. Keys that no longer exist are left out."""
    replies = await run_or_raise(
        run, bucket, [[name, key] for key in keys for name in (b"TYPE", b"PEXPIRETIME")]
    )
    kinds = {key: kind for key, kind in zip(keys, replies[::2], strict=True) if kind in _SIZE_COMMANDS}
    sizes = await run_or_raise(run, bucket, [[_SIZE_COMMANDS[kind], key] for key, kind in kinds.items()])
    expiries = dict(zip(keys, replies[1::2], strict=True))
    return {
        key: {
            "type": kind.decode(),
            "size": size,
            "expires_at_ms": expiries[key] if expiries[key] >= 0 else None,
        }
        for (key, kind), size in zip(kinds.items(), sizes, strict=True)
    }
