"""Writes RDB files and DUMP payloads in the oldest version that holds their values.

Collections are written element by element. The server that loads them chooses its own encodings.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import IO, Final

from sadik.kernels import rdb as kernel
from sadik.rdb import format
from sadik.rdb.format import DOUBLE, INT64, encode_length, encode_string
from sadik.rdb.model import (
    RdbError,
    RdbHash,
    RdbKey,
    RdbList,
    RdbSet,
    RdbSortedSet,
    RdbStream,
    RdbValue,
    is_empty,
)
from sadik.rdb.source import STEP
from sadik.rdb.streams import has_disputed_length, stream_parts, stream_type

_BLOCK_BYTES: Final = 1 << 18
_FIELD_EXPIRY_MAX: Final = (1 << 48) - 1
"""The latest expiry of a field that Redis accepts, in the year 10889."""
_TYPES: Final[dict[type, int]] = {
    bytes: format.STRING,
    RdbList: format.LIST,
    RdbSet: format.SET,
    RdbSortedSet: format.SORTED_SET,
    RdbHash: format.HASH,
}
_LATER_VERSIONS: Final = {
    format.STREAM_WITH_COUNTS: format.REDIS_7_0,
    format.STREAM_WITH_ACTIVITY: format.REDIS_7_2,
    format.EXPIRING_HASH: format.REDIS_7_4,
    format.VALKEY_EXPIRING_HASH: format.VALKEY_9,
}
_OLDEST_REDIS: Final = {
    format.REDIS_5: "5",
    format.REDIS_7_0: "7.0",
    format.REDIS_7_2: "7.2",
    format.REDIS_7_4: "7.4",
    format.REDIS_8_8: "8.8",
}

ServerVersion = tuple[int, int]
"""The major and the minor number of a Redis or Valkey."""


def _takes_short_sizes(valkey: bool, version: ServerVersion | None) -> bool:
    """Whether a server wants the later form of ``packed.DISPUTED_LENGTHS``."""
    return valkey if version is None else version >= ((9, 1) if valkey else (8, 8))


def _type_of(value: RdbValue, valkey: bool) -> int:
    if isinstance(value, RdbStream):
        return stream_type(value)
    if isinstance(value, RdbHash) and value.expiries:
        return format.VALKEY_EXPIRING_HASH if valkey else format.EXPIRING_HASH
    return _TYPES[type(value)]


def _counted(count: int, elements: Iterator[bytes]) -> Iterator[bytes]:
    yield encode_length(count)
    for _ in range(0, count, STEP):
        yield b"".join(islice(elements, STEP))


def _value_parts(kind: int, value: RdbValue, short_sizes: bool) -> Iterator[bytes]:
    if isinstance(value, bytes):
        return iter((encode_string(value),))
    if isinstance(value, RdbStream):
        return stream_parts(kind, value, short_sizes)
    if isinstance(value, RdbHash) and value.expiries:
        return _expiring_hash_parts(kind, value)
    if isinstance(value, RdbHash):
        pairs = (encode_string(name) + encode_string(text) for name, text in value.fields.items())
        return _counted(len(value.fields), pairs)
    if isinstance(value, RdbSortedSet):
        scored = (encode_string(member) + DOUBLE.pack(score) for member, score in value.scores.items())
        return _counted(len(value.scores), scored)
    items = value.items if isinstance(value, RdbList) else value.members
    return _counted(len(items), map(encode_string, items))


def _expiring_hash_parts(kind: int, value: RdbHash) -> Iterator[bytes]:
    earliest = min(min(value.expiries.values(), default=0), _FIELD_EXPIRY_MAX)

    def encode(name: bytes, text: bytes) -> bytes:
        pair = encode_string(name) + encode_string(text)
        at_ms = value.expiries.get(name, -1)
        if kind == format.VALKEY_EXPIRING_HASH:
            return pair + INT64.pack(at_ms)
        return encode_length(0 if at_ms == -1 else min(at_ms, _FIELD_EXPIRY_MAX) - earliest + 1) + pair

    if kind == format.EXPIRING_HASH:
        yield INT64.pack(earliest)
    yield from _counted(len(value.fields), map(encode, value.fields, value.fields.values(), strict=True))


def payload_parts(
    value: RdbValue, valkey: bool = False, server_version: ServerVersion | None = None
) -> Iterator[bytes]:
    """``encode_payload`` in parts, each of which takes a few milliseconds at most."""
    kind = _type_of(value, valkey)
    yield kind.to_bytes()
    crc = kernel.crc64(kind.to_bytes())
    for part in _value_parts(kind, value, _takes_short_sizes(valkey, server_version)):
        crc = kernel.crc64(part, crc)
        yield part
    version = _LATER_VERSIONS.get(kind, format.REDIS_5).to_bytes(2, "little")
    yield version + kernel.crc64(version, crc).to_bytes(8, "little")


def encode_payload(
    value: RdbValue, valkey: bool = False, server_version: ServerVersion | None = None
) -> bytes:
    """A value as RESTORE takes it. ``RdbWriter`` explains the other arguments."""
    return b"".join(payload_parts(value, valkey, server_version))


def _header(version: int) -> bytes:
    return (b"VALKEY%03d" if version >= format.VALKEY_9 else b"REDIS%04d") % version


class RdbWriter:
    """Writes keys into a file. A database must get each key only once.

    Args:
        file: It must be able to seek, because ``finish`` puts the version into the header.
        valkey: Writes fields that expire in Valkey's form. Neither server loads the other's form.
        server_version: The version of the server that will load the file. It matters only for a stream with
            a string of ``packed.DISPUTED_LENGTHS``. The default is Redis 7.4, or Valkey 9.1.
    Attributes:
        disputed_key: The first key whose bytes depend on ``server_version``, or None.
    """

    def __init__(
        self, file: IO[bytes], valkey: bool = False, server_version: ServerVersion | None = None
    ) -> None:
        if not file.seekable():
            raise RdbError("cannot write an RDB file to a pipe: the output must be seekable")
        self.version: int = format.REDIS_5
        self.disputed_key: bytes | None = None
        self._file = file
        self._valkey = valkey
        self._short_sizes = _takes_short_sizes(valkey, server_version)
        self._start = file.tell()
        self._db = -1
        self._crc = 0
        # The header is zeros until ``finish``. Leading zeros do not affect the checksum, and no server loads
        # a file that is left unfinished.
        self._block = bytearray(format.HEADER_BYTES)

    @property
    def loaded_by(self) -> str:
        """The servers that load the keys written so far."""
        is_disputed = self.disputed_key is not None
        has_end = is_disputed and not self._short_sizes
        if self.version == format.VALKEY_9:
            return "Valkey 9.0" if has_end else f"Valkey {'9.1' if is_disputed else '9'} or later"
        redis = f"Redis {_OLDEST_REDIS[self.version]} {'to 8.6' if has_end else 'or later'}"
        if self.version >= format.REDIS_7_4:
            return redis
        return f"{redis}, and Valkey{' up to 9.0' if has_end else ''}"

    def write(self, found: RdbKey) -> None:
        """Add a key. An empty collection is skipped, unless it is a stream."""
        if is_empty(found.value):
            return
        kind, block = _type_of(found.value, self._valkey), self._block
        if kind in _LATER_VERSIONS:
            self.version = max(self.version, _LATER_VERSIONS[kind])
        if isinstance(found.value, RdbStream) and has_disputed_length(found.value):
            self._note_dispute(found.key)
        if found.db != self._db:
            self._db = found.db
            block += format.DATABASE.to_bytes() + encode_length(found.db)
        if found.expires_at_ms is not None:
            block += format.EXPIRY_MS.to_bytes() + INT64.pack(found.expires_at_ms)
        block.append(kind)
        block += encode_string(found.key)
        for part in _value_parts(kind, found.value, self._short_sizes):
            block += part
            if len(block) >= _BLOCK_BYTES:
                self._flush()

    def _note_dispute(self, key: bytes) -> None:
        if self.disputed_key is None:
            self.disputed_key = key
        if self._short_sizes:
            # Earlier servers refuse a file of a later version, instead of crashing on it.
            self.version = max(self.version, format.VALKEY_9 if self._valkey else format.REDIS_8_8)

    def _flush(self) -> None:
        block = bytes(self._block)
        self._block.clear()
        self._crc = kernel.crc64(block, self._crc)
        self._file.write(block)

    def finish(self) -> None:
        """Write the checksum and the header. The file stays open."""
        self._block.append(format.END)
        self._flush()
        file, header, end = self._file, _header(self.version), self._file.tell()
        # A CRC is linear. So the header adds the CRC of a file that has only zeros behind the header.
        crc = kernel.crc64(header)
        for left in range(end - self._start - len(header), 0, -_BLOCK_BYTES):
            crc = kernel.crc64(bytes(min(left, _BLOCK_BYTES)), crc)
        file.seek(self._start)
        file.write(header)
        file.seek(end)
        file.write((crc ^ self._crc).to_bytes(8, "little"))
