"""Encodes reply values (``values.py``) as RESP, for the client's connection and for Lua.

RESP2 lacks some types, and gets those that Redis sends instead. A map or a set is a flat array, a verbatim
string is a bulk string, and null is ``$-1``.

This module is compiled (``replies.pxd``).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from sadik.commands.core.values import (
    OK,
    Encoded,
    Failure,
    Joined,
    NoArray,
    Pairs,
    Reply,
    Special,
    Status,
    Unordered,
    Verbatim,
)
from sadik.kernels import collection_index, resp

_INT64_MIN: Final = -(1 << 63)
_INT64_MAX: Final = (1 << 63) - 1
_SMALL: Final = tuple(b":%d\r\n" % number for number in range(256))

_HEAD: Final = re.compile(
    rb"([+,-][^\r\n]*|:-?[0-9]{1,19}|_|#[tf]|[$*]-1)\r\n\Z|([$=])([0-9]{1,10})\r\n|[*%~][0-9]{1,10}\r\n"
)


def encode(reply: Reply, protocol: int) -> bytes:
    """Encode a reply as RESP2 or RESP3."""
    if isinstance(reply, bytes):
        return resp.bulk(reply)
    if isinstance(reply, int):
        if not _INT64_MIN <= reply <= _INT64_MAX:
            return b":%d\r\n" % reply
        number = reply
        return _SMALL[number] if 0 <= number < len(_SMALL) else resp.int_reply(number)
    if isinstance(reply, list):
        return _array(reply, protocol)
    if reply is None:
        return b"_\r\n" if protocol == 3 else b"$-1\r\n"
    if isinstance(reply, Special):
        return _special(reply, protocol)
    if isinstance(reply, float):
        text = collection_index.score_text(reply)
        return b",%b\r\n" % text if protocol == 3 else resp.bulk(text)
    if isinstance(reply, tuple):
        return _array(list(reply), protocol)
    if isinstance(reply, str):
        return resp.bulk(reply.encode())
    if isinstance(reply, dict):
        items = [encode(part, protocol) for pair in reply.items() for part in pair]
        return b"%%%d\r\n%b" % (len(reply), b"".join(items)) if protocol == 3 else resp.array(items)
    raise TypeError(f"cannot encode {type(reply).__name__} as a RESP reply")


def _array(items: list[Any], protocol: int) -> bytes:
    for item in items:
        if type(item) is not bytes:
            return resp.array([encode(element, protocol) for element in items])
    return resp.bulk_array(items)


def _special(reply: Special, protocol: int) -> bytes:
    kind, value = type(reply), reply.value
    if kind is Encoded:
        encoded: bytes = value
        return encoded
    if kind is Status:
        return b"+OK\r\n" if reply is OK else b"+%b\r\n" % value.encode()
    if kind is Unordered:
        return _marked(b"~", encode(value, protocol), protocol)
    if kind is Pairs:
        return encode(value if protocol == 3 else [element for pair in value for element in pair], protocol)
    if kind is NoArray:
        return b"_\r\n" if protocol == 3 else b"*-1\r\n"
    if kind is Failure:
        return error(value)
    if kind is Joined:
        return join([encode(part, protocol) for part in value])
    if kind is Verbatim:
        text = value.encode()
        return b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text) if protocol == 3 else resp.bulk(text)
    raise TypeError(f"cannot encode {kind.__name__} as a RESP reply")


def from_resp(data: bytes) -> Reply:
    """Wrap a reply that is in RESP already. Only an error is decoded."""
    return Failure(data[1:-2].decode("latin-1")) if data.startswith(b"-") else Encoded(data)


def join(arrays: Sequence[bytes]) -> bytes:
    """Join encoded arrays or sets into one."""
    if len(arrays) == 1:
        return arrays[0]
    starts = [encoded.index(b"\n") + 1 for encoded in arrays]
    count = sum(int(encoded[1:start]) for encoded, start in zip(arrays, starts, strict=True))
    # The items may take tens of megabytes, and should be copied once.
    items = [memoryview(encoded)[start:] for encoded, start in zip(arrays, starts, strict=True)]
    return b"".join([b"%b%d\r\n" % (arrays[0][:1], count), *items])


def push(items: Sequence[Reply], protocol: int) -> bytes:
    """Encode an out-of-band push message. In RESP2 it is an array."""
    return _marked(b">", encode(items, protocol), protocol)


def _marked(marker: bytes, encoded: bytes, protocol: int) -> bytes:
    """Give an encoded array another type marker in RESP3. In RESP2 it stays an array."""
    return marker + encoded[1:] if protocol == 3 else encoded


def error(message: str) -> bytes:
    """An error reply, whose message starts with its code. Line breaks become spaces.

    Text that came from a client is held in latin-1, one character a byte, so that it goes back as it came.
    """
    # Not by str.translate: it takes a microsecond a character, and a client's argument may have millions.
    line = message.replace("\r", " ").replace("\n", " ")
    return b"-%b\r\n" % line.encode("latin-1", "backslashreplace")


def is_reply(data: bytes) -> bool:
    """True if these bytes begin and end as one encoded reply. The items of an array are not looked at."""
    if _is_array(data):
        return data.endswith(b"\r\n")
    head = _HEAD.match(data)
    if head is None:
        return False
    return data.endswith(b"\r\n") and (not head[2] or len(data) == head.end() + int(head[3]) + 2)


def _is_array(data: bytes) -> bool:
    """True if the bytes begin with an array header. This loop is faster than the pattern ``_HEAD``."""
    at = 1
    while at < len(data) and at <= 10 and 48 <= data[at] <= 57:
        at += 1
    return 1 < at < len(data) - 1 and data[0] == 42 and data[at] == 13 and data[at + 1] == 10


def texts_of(encoded: bytes) -> Iterator[bytes]:
    """The bulk strings of an encoded reply. Raises ``ValueError`` for other bytes."""
    at = 0
    while at < len(encoded):
        stop = encoded.index(b"\r\n", at)
        kind, length, at = encoded[at : at + 1], encoded[at + 1 : stop], stop + 2
        if kind == b"$" and length != b"-1":
            text = encoded[at : at + int(length)]
            at += len(text) + 2
            yield text
