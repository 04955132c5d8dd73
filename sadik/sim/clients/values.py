"""Self-describing values, from which a checker learns who wrote them, and whether they are intact."""

from __future__ import annotations

from typing import Final, NamedTuple
from zlib import crc32


class ValueOrigin(NamedTuple):
    """The client, sequence number and key that a value names."""

    client: int
    seq: int
    key: bytes


_PREFIX: Final = b"v1"
_CHECK_BYTES: Final = 9


def encode_value(client: int, seq: int, key: bytes, bytes_min: int = 0) -> bytes:
    """Make a value that names its writer and ends with a CRC-32. It is padded to ``bytes_min``."""
    head = b"%b %d %d %d %b " % (_PREFIX, client, seq, len(key), key)
    body = head + b"." * max(0, bytes_min - len(head) - _CHECK_BYTES)
    return b"%b %08x" % (body, crc32(body))


def decode_value(value: bytes) -> ValueOrigin | None:
    """Return the origin of a value; None if the value is damaged or foreign."""
    body, check = value[:-_CHECK_BYTES], value[-_CHECK_BYTES:]
    if check != b" %08x" % crc32(body):
        return None
    parts = body.split(b" ", 4)
    if len(parts) < 5 or parts[0] != _PREFIX:
        return None
    try:
        client, seq, length = int(parts[1]), int(parts[2]), int(parts[3])
    except ValueError:
        return None
    return ValueOrigin(client, seq, parts[4][:length])
