"""The constants of the RDB format, and the encoding of its lengths and strings."""

from __future__ import annotations

import struct
from typing import Final

# Versions.
REDIS_5: Final = 9
REDIS_7_0: Final = 10
REDIS_7_2: Final = 11
REDIS_7_4: Final = 12
REDIS_8_8: Final = 14
VALKEY_9: Final = 80

# Types of values.
STRING: Final = 0
LIST: Final = 1
SET: Final = 2
SORTED_SET_TEXT: Final = 3
HASH: Final = 4
SORTED_SET: Final = 5
MODULE: Final = 7
HASH_ZIPMAP: Final = 9
LIST_ZIPLIST: Final = 10
SET_INTSET: Final = 11
SORTED_SET_ZIPLIST: Final = 12
HASH_ZIPLIST: Final = 13
LIST_ZIPLISTS: Final = 14
STREAM: Final = 15
HASH_LISTPACK: Final = 16
SORTED_SET_LISTPACK: Final = 17
LIST_LISTPACKS: Final = 18
STREAM_WITH_COUNTS: Final = 19
SET_LISTPACK: Final = 20
STREAM_WITH_ACTIVITY: Final = 21
# From here on, Redis and Valkey give the same numbers to different types.
VALKEY_EXPIRING_HASH: Final = 22
EXPIRING_HASH: Final = 24
EXPIRING_HASH_LISTPACK: Final = 25
STREAM_WITH_PRODUCERS: Final = 26
STREAM_WITH_NACKS: Final = 27
ARRAY: Final = 28

# Opcodes, which stand in the place of a type.
KEY_METADATA: Final = 243
VALKEY_SLOT_IMPORT: Final = 243
SLOT_SIZES: Final = 244
FUNCTIONS: Final = 245
MODULE_DATA: Final = 247
IDLE_TIME: Final = 248
FREQUENCY: Final = 249
AUXILIARY: Final = 250
TABLE_SIZES: Final = 251
EXPIRY_MS: Final = 252
EXPIRY_S: Final = 253
DATABASE: Final = 254
END: Final = 255

HEADER_BYTES: Final = 9
UINT64_MAX: Final = (1 << 64) - 1
INT64: Final = struct.Struct("<q")
DOUBLE: Final = struct.Struct("<d")


_SHORT_LENGTHS: Final = [length.to_bytes() for length in range(1 << 6)]


def encode_length(length: int) -> bytes:
    if length < 1 << 6:
        return length.to_bytes()
    if length < 1 << 14:
        return (length | 1 << 14).to_bytes(2)
    return b"\x80" + length.to_bytes(4) if length < 1 << 32 else b"\x81" + length.to_bytes(8)


def encode_string(text: bytes) -> bytes:
    return (_SHORT_LENGTHS[len(text)] if len(text) < 1 << 6 else encode_length(len(text))) + text
