"""The JSON Lines of exports and imports, and their validation.

A line is one key, or a part of a collection::

    {"bucket":"0","key":"greeting","value":"hello","expires_at_ms":1800000000000}
    {"bucket":"0","key":"note","siblings":[{"value":"hi","content_type":"text/plain"},{"value":"hello"}]}
    {"bucket":"0","key":"ann","hash":{"name":"Ann"}}
    {"bucket":"0","key":"tags","set":["a","b"]}
    {"bucket":"0","key":"scores","sorted_set":{"ann":1.5,"bob":"inf"}}
    {"bucket":"0","key":"jobs","list":{"02019b4f2c8a000000e3a1f07c":"resize 17"}}
    {"encoding":"base64","bucket":"MA==","key":"/wA=","value":"DQo="}

If a name or value is not UTF-8, all names and values of its line are base64. A counter is written as its
number, as GET returns it. An imported line replaces the values of its key, or adds elements to a collection,
so an import is idempotent. The elements of a list are keyed by their positions, in hexadecimal. So are the
records of a stream: each entry is an array of its fields and values, and the state of its consumer groups is
stored as arrays of numbers.

Other programs may write a whole list as an array, and the ids of a stream as Redis does::

    {"bucket":"0","key":"jobs","list":["resize 17","mail 4"],"expires_at_ms":-1}
    {"bucket":"0","key":"log","stream":{"1700000000000-0":{"level":"info"}}}
"""

from __future__ import annotations

import binascii
import math
import re
from collections.abc import Iterable
from itertools import chain
from typing import Final, Literal

import msgspec

from sadik.api.http.documents.typed import Score
from sadik.api.http.protocol.limits import KEY_BYTES_MAX
from sadik.commands.core.call import ELEMENT_BYTES_MAX
from sadik.commands.handlers.datatypes.list_positions import pushed
from sadik.commands.handlers.datatypes.list_writes import is_element
from sadik.commands.handlers.datatypes.scores import pack, parse_score
from sadik.commands.handlers.streams.entry_writes import is_record
from sadik.decoding import DECODE_ERRORS
from sadik.errors import InvalidRequest, LimitReached
from sadik.kernels import resp, typed
from sadik.storage.engine import NAME_BYTES_MAX

ELEMENTS: Final = 1000
"""The most elements of a collection in one line."""
NO_EXPIRY: Final = (None, -1)
"""The expiries of a key that does not expire. PEXPIRETIME answers -1."""
RECORD_BYTES: Final = 100
"""The stored bytes of a key or element, apart from its name and value."""
LINE_BYTES_MAX: Final = 256 << 20
_EXPIRY_MAX_MS: Final = (1 << 63) - 1
_FIELD_EXPIRY_MAX_MS: Final = (1 << 48) - 1
_KEY_FIELD: Final = re.compile(rb'"key"\s*:\s*("(?:[^"\\]|\\.)*+"|[^",}\s]++(?=.))')
_ENTRY_ID: Final = re.compile(r"([0-9]{1,20})(?:-([0-9]{1,20}))?")

EntryFields = list[str] | dict[str, str]
Elements = list[tuple[bytes, bytes]]


class ExportedValue(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """One value; ``content_type`` and ``metadata`` are those of HTTP."""

    value: str
    expires_at_ms: int | None = None
    content_type: str | None = None
    metadata: dict[str, str] = {}


class ExportLine(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """One line of an export. Unknown members are refused, because they would be lost otherwise.

    Attributes:
        bucket: The bucket that was exported. It does not choose the bucket of an import.
        value, siblings, set, hash, sorted_set, elements, stream: A line has exactly one of these.
        replace: The elements of this line and the following ones replace the key, whatever its type.
    """

    encoding: Literal["text", "base64"] = "text"
    bucket: str = ""
    key: str
    value: str | None = None
    siblings: list[ExportedValue] | None = None
    set: list[str] | None = None
    hash: dict[str, str] | None = None
    sorted_set: dict[str, Score] | None = None
    elements: dict[str, str] | list[str] | None = msgspec.field(default=None, name="list")
    stream: dict[str, EntryFields] | list[tuple[str, EntryFields]] | None = None
    expires_at_ms: int | None = None
    fields_expire_at_ms: dict[str, int | None] = {}
    content_type: str | None = None
    metadata: dict[str, str] = {}
    replace: bool = False

    def raw(self, text: str) -> bytes:
        """The bytes of a name or a value. Raises InvalidRequest."""
        if self.encoding == "text":
            return text.encode()
        try:
            return binascii.a2b_base64(text, strict_mode=True)
        except ValueError:
            raise InvalidRequest("invalid base64 in a name or value") from None

    def check(self, now_ms: int) -> None:
        """Raise InvalidRequest if the fields of the line are inconsistent."""
        parts = (self.value, self.siblings, self.set, self.hash, self.sorted_set, self.elements, self.stream)
        if parts.count(None) != len(parts) - 1:
            raise InvalidRequest(
                "a line must have exactly one of value, siblings, set, hash, sorted_set, list and stream"
            )
        if self.value is None and (self.metadata or self.content_type):
            raise InvalidRequest("content_type and metadata are allowed only with value")
        if self.expires_at_ms not in NO_EXPIRY:
            if self.siblings is not None:
                raise InvalidRequest(
                    "expires_at_ms is not allowed on a line with siblings; set it on each sibling"
                )
            _check_expiry(self.expires_at_ms, now_ms)
        for sibling in self.siblings or ():
            _check_expiry(sibling.expires_at_ms, now_ms)
        for name in self.fields_expire_at_ms:
            if name not in (self.hash or ()):
                raise InvalidRequest("fields_expire_at_ms names a field that is not in the hash")
            _check_expiry(self.fields_expire_at_ms[name], now_ms, _FIELD_EXPIRY_MAX_MS)

    def kind(self) -> int:
        """The kind of the line's collection (``kernels.typed``), or 0 for values."""
        if self.value is not None or self.siblings is not None:
            return 0
        if self.hash is not None or self.set is not None:
            return typed.SET if self.hash is None else typed.HASH
        if self.sorted_set is not None:
            return typed.SORTED
        return typed.LIST if self.stream is None else typed.STREAM

    def replaces(self) -> bool:
        """Whether the line's elements replace the key, instead of being added to it."""
        return self.replace or isinstance(self.elements, list)

    def field_expiries(self) -> dict[bytes, int]:
        expiries = self.fields_expire_at_ms.items()
        return {
            self.raw(name): max(at_ms, 0) for name, at_ms in expiries if at_ms is not None and at_ms != -1
        }

    def pairs(self) -> Elements:
        """The names and values of a collection's elements. Raises InvalidRequest."""
        raw = self.raw
        if self.set is not None:
            return [(raw(name), b"") for name in self.set]
        if self.hash is not None:
            return [(raw(name), raw(value)) for name, value in self.hash.items()]
        if self.sorted_set is not None:
            return [(raw(name), str(score).encode()) for name, score in self.sorted_set.items()]
        if isinstance(self.elements, list):
            return [*zip(positions_of(len(self.elements)), map(raw, self.elements), strict=True)]
        if self.elements is not None:
            return [(_position(name), raw(value)) for name, value in self.elements.items()]
        entries = self.stream.items() if isinstance(self.stream, dict) else self.stream or ()
        return [self._entry(name, fields) for name, fields in entries]

    def _entry(self, name: str, fields: EntryFields) -> tuple[bytes, bytes]:
        texts = fields if isinstance(fields, list) else [*chain(*fields.items())]
        value = resp.bulk_array([*map(self.raw, texts)])
        if (entry_id := _ENTRY_ID.fullmatch(name)) is None:
            return _position(name), value
        time_ms, sequence = int(entry_id[1]), int(entry_id[2] or 0)
        if not 0 < max(time_ms, sequence) < 1 << 64:
            raise InvalidRequest(f"invalid stream id {name}: expected two 64-bit numbers, greater than 0-0")
        if not texts or len(texts) % 2:
            raise InvalidRequest(f"invalid stream entry {name}: expected one or more field-value pairs")
        return resp.stream_name(time_ms, sequence, 0), value


class StringLine(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """The most frequent line from a Redis: a string without an expiry. msgspec does its base64."""

    encoding: Literal["base64"]
    key: bytes
    value: bytes


def strings_in(body: bytes) -> list[StringLine]:
    """Decode a body whose lines are all ``StringLine``. Returns an empty list for any other body."""
    try:
        return msgspec.json.Decoder(StringLine).decode_lines(body)
    except DECODE_ERRORS:
        return []


def stored_elements(line: ExportLine, bucket: bytes, key: bytes, value_bytes_max: int) -> Elements:
    """The names and payloads of a line's elements. Raises InvalidRequest if one is wrong, or too long."""
    pairs = line.pairs()
    if not pairs:
        if not line.replace:
            raise InvalidRequest("a collection must have at least one element")
        return pairs
    names, values = zip(*pairs, strict=True)
    check_elements(bucket, key, names, values, value_bytes_max)
    if line.sorted_set is not None:
        if b"nan" in values:
            raise InvalidRequest("a score cannot be nan")
        return [(name, pack(parse_score(score))) for name, score in pairs]
    if (line.elements or line.stream) and not all(
        map(is_record if line.stream else is_element, names, values, strict=False)
    ):
        raise InvalidRequest("a list or stream element has an invalid position or value")
    return pairs


def may_continue(previous: bytes, invalid: bytes) -> bool:
    """Whether an invalid line may belong to the collection of the previous line, as in a truncated file.

    It does not if it is no JSON object, or names another key in the same encoding.
    """
    if not invalid.startswith(b"{"):
        return False
    keys = set(_KEY_FIELD.findall(invalid))
    is_comparable = keys and (b'"base64"' in invalid) == (b'"base64"' in previous)
    return not (is_comparable and keys.isdisjoint(_KEY_FIELD.findall(previous)))


def long_line_error(bytes_max: int) -> LimitReached:
    return LimitReached(
        f"the line is longer than {bytes_max >> 20} MiB; split a collection into several lines"
    )


def positions_of(count: int) -> list[bytes]:
    """The positions of an imported list. Each import gives the same ones."""
    return pushed(b"", count, 0, 1, False)


def score_of(score: bytes | float) -> Score:
    """A score for JSON, which has no infinite numbers."""
    number = float(score)
    return number if math.isfinite(number) else "inf" if number > 0 else "-inf"


def has_passed(at_ms: int | None, now_ms: int) -> bool:
    return at_ms is not None and at_ms != -1 and at_ms <= now_ms


def check_length(what: str, text: bytes, bytes_max: int = KEY_BYTES_MAX) -> None:
    if len(text) > bytes_max:
        raise LimitReached(f"{what} has {len(text)} bytes; the limit is {bytes_max}")


def check_elements(
    bucket: bytes, key: bytes, names: Iterable[bytes], values: Iterable[bytes], value_bytes_max: int
) -> None:
    """Raise ``LimitReached`` if the name or the value of an element is too long."""
    name_bytes_max = min(ELEMENT_BYTES_MAX, NAME_BYTES_MAX - 4 - len(bucket) - len(key))
    check_length("the name of an element", max(names, key=len, default=b""), name_bytes_max)
    check_length("a value", max(values, key=len, default=b""), value_bytes_max)


def _check_expiry(at_ms: int | None, now_ms: int, limit_ms: int = _EXPIRY_MAX_MS) -> None:
    if at_ms is not None and at_ms > limit_ms:
        raise InvalidRequest(f"invalid expire time {at_ms}: the limit is {limit_ms}")
    # A time in seconds would be read as a time in 1970, and the value would be skipped as expired.
    if at_ms is not None and now_ms < 4 * 1000 * at_ms < 16 * now_ms:
        raise InvalidRequest(f"expires_at_ms must be in milliseconds, but {at_ms} looks like seconds")


def _position(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise InvalidRequest(
            f"invalid element position {text[:50]!r}: expected hexadecimal; write lists as arrays, and "
            "stream entries with ids such as 1700000000000-0"
        ) from None
