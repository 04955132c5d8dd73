"""Decodes external text and JSON, and rewords decoding errors for users."""

from __future__ import annotations

import codecs
import json
import re
from typing import Final

import msgspec

from sadik.errors import InvalidRequest

DECODE_ERRORS: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
"""Errors of ``msgspec`` that are the sender's fault.

Values that are nested too deeply end in a RecursionError, even in fields that are skipped. Before
version 0.23 text that is no UTF-8 ends in a UnicodeDecodeError.
"""
UTF16_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


_KINDS: Final = {
    "array": "a list",
    "bool": "true or false",
    "float": "a number",
    "int": "a whole number",
    "null": "null",
    "object": "an object in braces",
    "str": "text in quotes",
}
_TYPE_MISMATCH: Final = re.compile(r"Expected `([^`]+)`, got `(\w+)`(?: - at `\$\.?([^`]*)`)?")
_ENUM_MISMATCH: Final = re.compile(r"Invalid enum value (.+?)(?: - at `\$\.?([^`]*)`)?")


_REASONS: Final = {
    "Input data was truncated": "it ends too early",
    "JSON is malformed: object keys must be strings": "JSON needs double quotes around names",
}


def text_of(data: bytes) -> str:
    """The text of a file in UTF-8, or in UTF-16 if a byte order mark says so.

    Raises:
        InvalidRequest: The file is neither. The caller adds the file's name to the message.
    """
    try:
        return data.decode("utf-16" if data[:2] in UTF16_MARKS else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise InvalidRequest(f"is not valid UTF-8 (line {line})") from None


def utf8_of(data: bytes) -> bytes:
    """Convert JSON to UTF-8 without a byte order mark. PowerShell may have written it in UTF-16."""
    if data[:2] in UTF16_MARKS:
        return data.decode("utf-16", errors="replace").encode()
    return data.removeprefix(codecs.BOM_UTF8)


def from_json[Document](data: bytes, kind: type[Document]) -> Document:
    """Decode JSON that people have written. A number is accepted for a string, and the other way round.

    A number that becomes a string keeps all of its digits.

    Raises:
        InvalidRequest: The document is invalid. The message says why.
    """
    if not data or data.isspace():
        raise InvalidRequest("the document is empty")
    data = utf8_of(data)
    try:
        return msgspec.json.decode(data, type=kind)
    except DECODE_ERRORS as error:
        reason = reason_of(error)
        if isinstance(error, msgspec.ValidationError):
            try:
                quoted = json.dumps(json.loads(data, parse_int=str, parse_float=str))
                return msgspec.json.decode(quoted, type=kind, strict=False)
            except (*DECODE_ERRORS, ValueError) as further:
                if isinstance(further, msgspec.MsgspecError):
                    # The message must not blame quotes that this function has added.
                    reason = reason_of(further).removesuffix(f", not {_KINDS['str']}")
        raise InvalidRequest(reason) from None


def reason_of(error: Exception) -> str:
    """Reword one of ``DECODE_ERRORS`` in the terms of JSON."""
    text = str(error)
    if found := _TYPE_MISMATCH.fullmatch(text):
        wanted = [_KINDS.get(kind, kind) for kind in found[1].split(" | ") if kind != "null"]
        if "a number" in wanted and "a whole number" in wanted:
            wanted.remove("a whole number")
        given = "a fraction" if found[2] == "float" else _KINDS.get(found[2], found[2])
        return f"{found[3] or 'it'} must be {' or '.join(wanted)}, not {given}"
    if found := _ENUM_MISMATCH.fullmatch(text):
        return f"{found[2] or 'it'} cannot be {found[1]}"
    return _REASONS.get(text.partition(" (byte ")[0], text).removeprefix("Object contains ")
