"""Reads RDB files key by key, and DUMP payloads."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from typing import IO, Final

from sadik.kernels import rdb as kernel
from sadik.rdb import format
from sadik.rdb.model import RdbError, RdbKey, RdbSkipped, RdbValue, UnreadableRdbError, is_empty
from sadik.rdb.source import RdbSource, Reading, finished
from sadik.rdb.values import module_name, reader_of, skip_key_metadata, skip_module_data

VALUE_BYTES_MAX: Final = 2 << 30
"""The default limit on the memory of one value."""

_HEADER: Final = re.compile(rb"REDIS(\d{4})|VALKEY(\d{3})")
_LIBRARY: Final = re.compile(rb"#![^\n]{0,200}?name=(\w{1,200})")
_CHECKSUMS_SINCE: Final = 5
_FOOTER_BYTES: Final = 10
_STEP_BYTES: Final = 1 << 17
_BAD_CHECKSUM: Final = "the checksum does not match the data"


def is_rdb(start: bytes) -> bool:
    """Whether the first nine bytes of a file are those of an RDB file."""
    return _HEADER.match(start) is not None


def _size_of(file: IO[bytes]) -> int | None:
    """The bytes left in a seekable file. None for a pipe or a compressed file."""
    if not (isinstance(getattr(file, "raw", file), (io.FileIO, io.BytesIO)) and file.seekable()):
        return None
    start, end = file.tell(), file.seek(0, io.SEEK_END)
    file.seek(start)
    return end - start


class RdbReader:
    """Iterates over a file's keys, holding one in memory at a time. Raises ``UnreadableRdbError``.

    The checksum is at the end of the file, so only a complete pass proves that the keys are intact.

    Args:
        value_bytes_max: The memory that one value may take.
    """

    def __init__(self, file: IO[bytes], value_bytes_max: int = VALUE_BYTES_MAX) -> None:
        self._source = RdbSource(file.read, _size_of(file), value_bytes_max)
        self.version = 0

    @property
    def offset(self) -> int:
        return self._source.offset

    def __iter__(self) -> Iterator[RdbKey | RdbSkipped]:
        source = self._source
        if (header := _HEADER.match(source.take(format.HEADER_BYTES))) is None:
            raise UnreadableRdbError("invalid RDB header: expected REDIS or VALKEY and a version", 0)
        self.version = int(header[1] or header[2])
        db = 0
        expires_at_ms: int | None = None
        while (kind := source.byte()) != format.END:
            source.bytes_left = source.bytes_max
            if kind < format.KEY_METADATA:
                read, key = reader_of(source, kind, self.version), source.string()
                try:
                    value = source.string() if kind == format.STRING else finished(read(source))
                except UnreadableRdbError as error:
                    error.db_and_key = db, key
                    raise
                # Redis drops an empty collection, too.
                if value is not None and (kind == format.STRING or not is_empty(value)):
                    yield RdbKey(db, key, value, expires_at_ms)
                while source.omitted:
                    yield RdbSkipped(source.omitted.pop(), db, key)
                expires_at_ms = None
            elif kind == format.EXPIRY_MS:
                expires_at_ms = source.time()
            elif kind == format.EXPIRY_S:
                expires_at_ms = 1000 * int.from_bytes(source.take(4), "little")
            elif kind == format.DATABASE:
                db = source.length()
            elif what := self._skip(kind):
                yield RdbSkipped(what, db)
        crc = source.crc()
        # A server with "rdbchecksum no" writes zero.
        has_checksum = self.version >= _CHECKSUMS_SINCE or not source.is_at_end()
        if has_checksum and int.from_bytes(source.take(8), "little") not in (0, crc):
            raise source.error(_BAD_CHECKSUM, back=8)
        if not source.is_at_end():
            yield RdbSkipped(f"the bytes from offset {source.offset} on, such as the commands of an AOF file")

    def _skip(self, opcode: int) -> str | None:
        """Skip a record that is not a key. Return its description if a user might miss it."""
        source = self._source
        match opcode:
            case format.AUXILIARY:
                _name, _value = source.string(), source.string()
            case format.FUNCTIONS:
                library = _LIBRARY.match(source.string())
                return f"the function library {library[1].decode()}" if library else "a function library"
            case format.MODULE_DATA:
                module = module_name(source)
                finished(skip_module_data(source))
                return f"the global data of the module type {module}"
            case format.VALKEY_SLOT_IMPORT if self.version >= format.VALKEY_9:
                source.skip_string()
                for _ in range(2 * source.length()):
                    source.length()
                return "an unfinished migration of slots, whose keys may be incomplete"
            case format.KEY_METADATA if not source.omitted:
                finished(skip_key_metadata(source))
            case format.FREQUENCY:
                source.byte()
            case format.IDLE_TIME:
                source.length()
            case format.TABLE_SIZES:
                _keys, _expiries = source.length(), source.length()
            case format.SLOT_SIZES:
                _slot, _keys, _expiries = source.length(), source.length(), source.length()
            case _:
                raise source.error(f"unexpected opcode {opcode}", back=1)
        return None


def is_intact(payload: bytes) -> bool:
    """Whether a DUMP payload has the right checksum. Data followed by its own CRC has the CRC 0."""
    return len(payload) >= _FOOTER_BYTES and kernel.crc64(payload) == 0


def read_payload(payload: bytes, value_bytes_max: int) -> Reading[RdbValue]:
    """``decode_payload`` in steps, for a payload that ``is_intact``. A small value takes one step."""
    size = len(payload) - _FOOTER_BYTES
    version = int.from_bytes(payload[size : size + 2], "little")
    source = RdbSource(io.BytesIO(payload).read, size, value_bytes_max)
    reading, done = _payload_value(source, version, size), 0
    try:
        while True:
            next(reading)
            if (work := source.offset + value_bytes_max - source.bytes_left) >= done + _STEP_BYTES:
                done = work
                yield
    except StopIteration as end:
        value: RdbValue = end.value
        return value


def _payload_value(source: RdbSource, version: int, size: int) -> Reading[RdbValue]:
    kind = source.byte()
    if kind == format.KEY_METADATA and version < format.VALKEY_9:
        yield from skip_key_metadata(source)
        kind = source.byte()
    value = yield from reader_of(source, kind, version)(source)
    if value is None:
        raise RdbError(f"{source.omitted[-1]} is not supported")
    if source.offset != size:
        raise source.error(f"invalid value length: expected {size} bytes, read {source.offset}")
    if is_empty(value):
        raise source.error("the collection is empty")
    return value


def decode_payload(payload: bytes, value_bytes_max: int = VALUE_BYTES_MAX) -> RdbValue:
    """The value in a reply of DUMP.

    Raises:
        UnreadableRdbError: The payload is damaged, or its value takes more memory than ``value_bytes_max``.
        RdbError: The model has no such type.
    """
    if not is_intact(payload):
        raise UnreadableRdbError(_BAD_CHECKSUM, max(len(payload) - 8, 0))
    return finished(read_payload(payload, value_bytes_max))
