"""Encodes values as HTTP responses (one value, multipart or JSON), and their metadata as headers.

A stored value carries its content type and user metadata as a few bytes (``Value.metadata``), which go to
disk and to other nodes. The encoding is msgpack ``[content type, {name: value}]``; later versions may only
append elements. The empty string stands for the default content type without metadata. Values that are
written through RESP have it.
"""

from __future__ import annotations

import hashlib
import re
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from sadik.api.http.protocol.limits import METADATA_BYTES_MAX
from sadik.decoding import DECODE_ERRORS
from sadik.errors import CorruptRecord, InvalidRequest, LimitReached
from sadik.ids import stamp_ms
from sadik.node.buckets.property_documents import decode_changes as decode_changes
from sadik.node.buckets.property_documents import decode_document as decode_document
from sadik.node.buckets.property_documents import decode_properties as decode_properties
from sadik.node.buckets.property_documents import properties_document as properties_document

if TYPE_CHECKING:
    from sadik.kernels import versions

JSON: Final = "application/json"
BYTES: Final = "application/octet-stream"
LINES: Final = "application/x-ndjson"
CONTENT_TYPE_DEFAULT: Final = BYTES
CONTEXT_HEADER: Final = "X-Sadik-Context"
TIMESTAMP_HEADER: Final = "X-Sadik-Stamp-Ms"
EXPIRES_HEADER: Final = "X-Sadik-Expires-At-Ms"
READ_HEADER: Final = "X-Sadik-Read"
ONLY_UNSET_HEADER: Final = "X-Sadik-Only-Unset"
METADATA_PREFIX: Final = "X-Sadik-Meta-"

_TOKEN: Final = r"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
_MEDIA_TYPE: Final = re.compile(rf"{_TOKEN}/{_TOKEN}(?:[ \t]*;[\t\x20-\x7e]*)?\Z")
_NAME: Final = re.compile(rf"{_TOKEN}\Z")
# Text that a header can hold: no control characters except tab, and no lone surrogates (which stand for bytes
# that are not UTF-8). It is checked in requests and again in responses, because metadata also comes from disk
# and from other nodes.
_TEXT: Final = re.compile("[^\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]*\\Z")
_CONTENT_TYPE_BYTES_MAX: Final = 255
_DOT: Final = struct.Struct(">QQ")


class Metadata(msgspec.Struct, array_like=True, frozen=True):
    """Content type and user metadata of one value; names are lower case and sorted."""

    content_type: str = CONTENT_TYPE_DEFAULT
    fields: dict[str, str] = {}


class Sibling(msgspec.Struct, frozen=True):
    """One value in JSON: ``value`` as base64, ``metadata`` only where the value has some."""

    value: bytes
    content_type: str
    stamp_ms: int
    expires_at_ms: int | None
    metadata: dict[str, str] | msgspec.UnsetType = msgspec.UNSET


class Siblings(msgspec.Struct, frozen=True):
    """All live values of a key in JSON, newest first, and the context that covers them."""

    context: str
    siblings: list[Sibling]


_decoder: Final = msgspec.msgpack.Decoder(Metadata)


def encode_metadata(content_type: str | None, fields: Iterable[tuple[str, str]]) -> bytes:
    """Encode a request's ``Content-Type`` and its metadata headers, whose names come without the prefix.

    Raises:
        InvalidRequest: A content type or a field that could not be sent back in a header, or a repeated name.
        LimitReached: More than ``METADATA_BYTES_MAX`` once encoded.
    """
    if content_type is None:
        content_type = CONTENT_TYPE_DEFAULT
    elif len(content_type) > _CONTENT_TYPE_BYTES_MAX or not _MEDIA_TYPE.match(content_type):
        raise InvalidRequest(f"Content-Type must be a media type of at most {_CONTENT_TYPE_BYTES_MAX} bytes")
    by_name: dict[str, str] = {}
    for name, value in fields:
        lower = name.lower()
        if not _NAME.match(lower):
            raise InvalidRequest(f"missing or invalid metadata name after {METADATA_PREFIX}")
        if not _TEXT.match(value):
            raise InvalidRequest(
                f"{METADATA_PREFIX}{name[:64]} must be UTF-8 text without control characters"
            )
        if lower in by_name:
            raise InvalidRequest(f"{METADATA_PREFIX}{name[:64]} is given twice")
        by_name[lower] = value
    if not by_name and content_type == CONTENT_TYPE_DEFAULT:
        return b""
    encoded = msgspec.msgpack.encode(Metadata(content_type, dict(sorted(by_name.items()))))
    if len(encoded) > METADATA_BYTES_MAX:
        raise LimitReached(
            f"content type and metadata are too large: {len(encoded)} bytes; the limit is "
            f"{METADATA_BYTES_MAX}"
        )
    return encoded


def decode_metadata(data: bytes) -> Metadata:
    """The inverse of ``encode_metadata``.

    Raises:
        CorruptRecord: The bytes are no valid metadata.
    """
    if not data:
        return Metadata()
    try:
        metadata = _decoder.decode(data)
    except DECODE_ERRORS as error:
        raise CorruptRecord(f"metadata of a stored value cannot be read: {error}") from None
    is_valid = _MEDIA_TYPE.match(metadata.content_type) and all(
        _NAME.match(name) and _TEXT.match(value) for name, value in metadata.fields.items()
    )
    if not is_valid:
        raise CorruptRecord("the stored metadata of this value is not valid in HTTP headers")
    return metadata


def value_headers(value: versions.Value) -> dict[str, str]:
    """Return the headers of one value or multipart part: content type, timestamp, expiry and metadata."""
    metadata = decode_metadata(value.metadata)
    headers = {"Content-Type": metadata.content_type, TIMESTAMP_HEADER: str(stamp_ms(value.stamp))}
    if value.expires_at_ms >= 0:
        headers[EXPIRES_HEADER] = str(value.expires_at_ms)
    for name, text in metadata.fields.items():
        headers[METADATA_PREFIX + name] = text
    return headers


def entity_tag(values: Sequence[versions.Value], form: str, context: bytes = b"") -> str:
    """Return a strong ETag, computed from the values' dots and the form of the response.

    Args:
        context: The causal context, if the body includes it. It can change while the values stay the same.
    """
    dots = b"".join([_DOT.pack(value.actor, value.stamp) for value in values])
    return f'"{hashlib.blake2b(dots + context, digest_size=16, person=form.encode()).hexdigest()}"'


def siblings_json(values: Sequence[versions.Value], context: bytes) -> bytes:
    """Encode one or more values with their context as JSON."""
    siblings = []
    for value in values:
        metadata = decode_metadata(value.metadata)
        siblings.append(
            Sibling(
                value=value.payload,
                content_type=metadata.content_type,
                stamp_ms=stamp_ms(value.stamp),
                expires_at_ms=value.expires_at_ms if value.expires_at_ms >= 0 else None,
                metadata=metadata.fields or msgspec.UNSET,
            )
        )
    return msgspec.json.encode(Siblings(context.decode("ascii"), siblings))


def siblings_multipart(values: Sequence[versions.Value]) -> tuple[bytes, str]:
    """A ``multipart/mixed`` body, newest value first, and its boundary. Equal values give equal bytes."""
    headers = [value_headers(value) for value in values]
    # A boundary must not occur in any part. It is derived from the values' dots, whose actors are random, so
    # a client cannot put it into a value on purpose. A candidate that occurs by chance is skipped.
    stem = entity_tag(values, "boundary").strip('"')
    boundary = next(
        boundary
        for boundary in (f"sadik-{stem}-{attempt}" for attempt in range(1 << 30))
        if not any(boundary.encode() in value.payload for value in values)
    )
    pieces: list[bytes] = []
    for value, fields in zip(values, headers, strict=True):
        head = "".join(f"{name}: {text}\r\n" for name, text in fields.items())
        length = f"Content-Length: {len(value.payload)}\r\n"
        pieces += [f"--{boundary}\r\n{head}{length}\r\n".encode(), value.payload, b"\r\n"]
    pieces.append(f"--{boundary}--\r\n".encode())
    return b"".join(pieces), boundary


def is_only_unset(headers: Mapping[str, str]) -> bool:
    """Return True if a change of a bucket must skip the properties that were ever set."""
    value = headers.get(ONLY_UNSET_HEADER, "false")
    if value not in ("true", "false"):
        raise InvalidRequest(f"{ONLY_UNSET_HEADER} must be true or false, not {value[:80]!r}")
    return value == "true"
