"""Encodes causal contexts, and the payloads and answers of the operations that carry them.

``causality/context.py`` has the format of a context, and ``batch.py`` those of the operations.
"""

from __future__ import annotations

import struct
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Final

from blake3 import blake3

from sadik.errors import InvalidRequest
from sadik.kernels.reference.versions import ENTRIES_MAX, Entries, Value

_PUT: Final = struct.Struct("<II?")
_SIBLING: Final = struct.Struct("<QQqBHI")


def encode(entries: Entries, digest: bytes, key: bytes, hint: int | None, cleared_at: int) -> bytes:
    """Encode a vector clock as a base64 context, with a MAC that binds it to the address ``digest``.

    ``key`` is the MAC key, and ``cleared_at`` the bucket's flush timestamp, which is omitted if it is 0.
    """
    if len(entries) > ENTRIES_MAX or (len(digest), len(key)) != (16, 32):
        raise ValueError("cannot encode context: too many entries, or invalid digest or key length")
    body = _body(entries, hint, cleared_at)
    return _to_text(body + blake3(digest + body, key=key).digest(8))


def _body(entries: Entries, hint: int | None, cleared_at: int) -> bytes:
    numbers = (
        [hint] * (hint is not None)
        + [cleared_at] * bool(cleared_at)
        + [part for entry in entries for part in entry]
    )
    return struct.pack(f"<BB{len(numbers)}Q", 1, (hint is not None) | 2 * bool(cleared_at), *numbers)


def _to_text(raw: bytes) -> bytes:
    return urlsafe_b64encode(raw).rstrip(b"=")


def decode(text: bytes, digest: bytes, key: bytes) -> tuple[list[tuple[int, int]], int] | None:
    """Return a context's clock entries and flush timestamp, or None if it is malformed or forged.

    The text must be exactly what ``encode`` produces for a valid clock.
    """
    if (fields := peek(text)) is None or (len(digest), len(key)) != (16, 32):
        return None
    clock, cleared_at, hint = fields
    entries = list(clock.items())
    return (entries, cleared_at) if encode(entries, digest, key, hint, cleared_at) == text else None


def peek(text: bytes) -> tuple[dict[int, int], int, int | None] | None:
    """Return a context's clock, flush timestamp and hint, or None if it is malformed. Ignores the MAC."""
    try:
        raw = urlsafe_b64decode(text.translate(None, b"+/") + b"==")
        numbers = [number for (number,) in struct.iter_unpack("<Q", raw[2:-8])]
        hint = numbers.pop(0) if raw[1] & 1 else None
        cleared_at = numbers.pop(0) if raw[1] & 2 else 0
        clock = dict(sorted(zip(numbers[::2], numbers[1::2], strict=True)))
    except (ValueError, IndexError, struct.error):
        return None
    is_valid = (
        (clock or cleared_at)
        and len(clock) <= ENTRIES_MAX
        and all(clock.values())
        and _to_text(_body(list(clock.items()), hint, cleared_at) + raw[-8:]) == text
    )
    return (clock, cleared_at, hint) if is_valid else None


def decode_put(payload: bytes) -> tuple[bytes, bytes | None, bytes]:
    """Return the context, the value (None for a tombstone) and the metadata of a CONTEXT_PUT."""
    context_bytes, metadata_bytes, deletes = _PUT.unpack_from(payload.ljust(_PUT.size))
    start = _PUT.size + context_bytes
    if (end := start + metadata_bytes) > len(payload):
        raise InvalidRequest("truncated put payload")
    return payload[_PUT.size : start], None if deletes else payload[end:], payload[start:end]


def encode_siblings(siblings: list[Value], context: bytes, kind: int) -> bytes:
    """Return the answer of a CONTEXT_GET, in which each sibling has this kind."""
    parts = [struct.pack("<HH", len(context), len(siblings)), context]
    for actor, timestamp, _, _, expires_at_ms, metadata, value in siblings:
        parts += [
            _SIBLING.pack(actor, timestamp, expires_at_ms, kind, len(metadata), len(value)),
            metadata,
            value,
        ]
    return b"".join(parts)
