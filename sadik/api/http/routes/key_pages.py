"""Pages of a bucket's keys over HTTP, optionally filtered by a prefix and with details of each key."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sadik.api.http.protocol.paths import Target, escape, parse_query
from sadik.api.http.routes.typed_routes import CommandRunner, run_or_raise
from sadik.errors import InvalidRequest
from sadik.node.keyspace.listing import BucketLister

if TYPE_CHECKING:
    pass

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


async def answer(listing: BucketLister, run: CommandRunner, target: Target) -> dict[str, object]:
    """Build the JSON response to a request that lists keys.

    Raises:
        InvalidRequest: The query is invalid.
        SadikError: The listing has failed, or a command that reads a key's details.
    """
    cursor, count, prefix, has_details = _query(target.query)
    keys: list[bytes] = []
    scanned, scan_count = 0, count
    while True:
        page = await listing.page(target.bucket, cursor, scan_count)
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
    document: dict[str, object] = {"cursor": str(cursor) if cursor else None}
    if has_details:
        details = await _details(run, target.bucket, keys)
        keys = [key for key in keys if key in details]
        document["details"] = [details[key] for key in keys]
    return {"keys": [escape(key) for key in keys]} | document


def _query(query: bytes) -> tuple[int, int, bytes, bool]:
    parameters = {"cursor": "0", "count": str(COUNT_DEFAULT), "prefix": "", "details": "0"}
    seen: set[str] = set()
    for name, text in parse_query(query):
        if name not in parameters or name in seen:
            raise InvalidRequest("keys are listed with cursor, count, prefix and details, each at most once")
        seen.add(name)
        parameters[name] = text
    for name in ("cursor", "count"):
        text = parameters[name]
        if not (text.isascii() and text.isdigit()) or len(text) > 19:
            raise InvalidRequest(f"{name} is a number, or the cursor of the page before")
    count = int(parameters["count"])
    if not 1 <= count <= COUNT_MAX:
        raise InvalidRequest(f"count must be 1 to {COUNT_MAX}, not {count}")
    if parameters["details"] not in ("0", "1"):
        raise InvalidRequest("details is 1 or 0")
    return int(parameters["cursor"]), count, parameters["prefix"].encode(), parameters["details"] == "1"


async def _details(run: CommandRunner, bucket: bytes, keys: list[bytes]) -> dict[bytes, dict[str, object]]:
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
