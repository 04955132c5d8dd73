"""The client's incremental parser for RESP2 and RESP3 replies. The RESP kernel parses only requests.

Bulk and simple strings are ``bytes``; integers, doubles, big numbers and booleans are what they are in
Python, null is None; arrays and sets are lists, maps dicts; an error is an ``ErrorReply``, and never raised
here. Pushes go to ``Parser.on_push``. Attributes are read and dropped.

The parser buffers at most one unfinished reply, and joins the pieces of a long string only once.

This module is compiled (``replies.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from sadik.errors import ProtocolError

LINE_BYTES_MAX: Final = 64 * 1024
"""The longest line, such as an error or a number. Bulk strings have a length prefix instead."""
DEPTH_MAX: Final = 16
_ITEM_BYTES: Final = 64
"""The least memory that an item of an array takes. It counts towards the limit of a reply."""

_DEPTH_MAX: Final = DEPTH_MAX
_LINE_BYTES_MAX: Final = LINE_BYTES_MAX
_LINE_END: Final = b"\r\n"
_LENGTH_LINES: Final = [b"%d\r\n" % length for length in range(256)]
_DIGITS_MAX: Final = 18
"""A number with this many digits fits a C integer."""
_ERROR: Final = ord("!")
_VERBATIM: Final = ord("=")
_PUSH: Final = ord(">")
_INCOMPLETE: Final = object()
_OPENED: Final = object()
_DROPPED: Final = object()


@dataclass(frozen=True, slots=True)
class ErrorReply:
    """An error as it was sent: ``code`` is its first word.

    Attributes:
        text: The whole error, decoded as latin-1.
    """

    text: str

    @property
    def code(self) -> str:
        return self.text.partition(" ")[0]

    @property
    def message(self) -> str:
        """The text without the code."""
        return self.text.partition(" ")[2]


class _Aggregate:
    def __init__(self, kind: int, left: int) -> None:
        self.kind, self.left = kind, left
        self.items: list[object] = []

    def close(self) -> object:
        if self.kind in b"%|":
            pairs = zip(self.items[::2], self.items[1::2], strict=True)
            try:
                whole: object = dict(pairs)
            except TypeError:
                raise ProtocolError("a map in the reply has a key that is not a scalar") from None
        else:
            whole = self.items
        return _DROPPED if self.kind in b"|>" else whole


class Parser:
    """Parses the replies of one connection.

    Args:
        reply_bytes_max: The size limit of one reply. Each item counts ``_ITEM_BYTES`` extra.

    Attributes:
        on_push: Takes the items of each push, before ``feed`` returns the replies around it.
    """

    def __init__(self, reply_bytes_max: int) -> None:
        self.on_push: Callable[[list[object]], None] = lambda items: None
        self._reply_bytes_max = min(reply_bytes_max, 10**_DIGITS_MAX)
        self._data, self._at = b"", 0
        """The input that is being parsed, and the offset of its next item."""
        self._pieces: list[bytes] = []
        """The input from the start of an incomplete item."""
        self._bytes_needed = 0
        """The number of bytes that an incomplete bulk string still lacks."""
        self._open: list[_Aggregate] = []
        self._reply_bytes = self._number = 0

    def feed(self, data: bytes | bytearray | memoryview) -> list[object]:
        """The replies that ``data`` completes.

        Raises:
            ProtocolError: The input is malformed, or exceeds a limit. The parser cannot be used afterwards.
        """
        replies: list[object] = []
        self._data, self._at = bytes(data), 0
        if self._pieces:
            self._pieces.append(self._data)
            self._bytes_needed -= len(data)
            if self._bytes_needed > 0:
                return replies
            self._data, self._bytes_needed = b"".join(self._pieces), 0
            self._pieces.clear()
        while (item := self._item()) is not _INCOMPLETE:
            if item is not _OPENED:
                self._add_item(item, replies)
        if self._at < len(self._data):
            self._pieces.append(self._data[self._at :])
        self._data = b""
        return replies

    def _add_item(self, item: object, replies: list[object]) -> None:
        """Add a complete item to the open aggregate, and close each aggregate that is then full."""
        while item is not _DROPPED:
            if not self._open:
                replies.append(item)
                self._reply_bytes = 0
                return
            top = self._open[-1]
            top.items.append(item)
            top.left -= 1
            if top.left:
                return
            self._open.pop()
            item = top.close()
            if top.kind == _PUSH:
                self.on_push(top.items)
                if not self._open:
                    self._reply_bytes = 0

    def _item(self) -> object:
        """The next scalar; _OPENED for the head of an aggregate, and _INCOMPLETE if more bytes are needed."""
        data, at = self._data, self._at
        end = self._end_of_number(at + 1)
        has_number = end > 0
        if not has_number:
            end = data.find(_LINE_END, at) if at < len(data) else -1
            if (end if end >= 0 else len(data)) - at > _LINE_BYTES_MAX:
                raise ProtocolError(f"a line of the reply is longer than {LINE_BYTES_MAX} bytes")
            if end < 0:
                return _INCOMPLETE
        kind, number = data[at], self._number
        if kind in b"$=!*~%|>" and (not has_number or number < -1):
            raise ProtocolError(f"invalid length in a reply: {data[at + 1 : end][:40]!r}")
        if kind in b"$=!" and number >= 0:
            return self._string(kind, end + 2, number)
        self._consume(end + 2)
        if kind in b"$=!*~%|>":
            return None if number < 0 else self._aggregate(kind, number)
        return number if has_number and kind in b":" else _scalar(data[at:end])

    def _end_of_number(self, start: int) -> int:
        """If the rest of the line is a short integer, return its end; else 0.

        The integer goes to ``_number``, which saves a tuple for each item.
        """
        data, number = self._data, 0
        is_negative = start < len(data) and data[start] in b"-"
        first = end = start + is_negative
        while end < len(data) and end - first < _DIGITS_MAX and ord("0") <= data[end] <= ord("9"):
            number = 10 * number + data[end] - ord("0")
            end += 1
        self._number = -number if is_negative else number
        return end if end > first and self._is_line_end(end) else 0

    def _is_line_end(self, at: int) -> bool:
        return at + 1 < len(self._data) and self._data[at] in b"\r" and self._data[at + 1] in b"\n"

    def _aggregate(self, kind: int, count: int) -> object:
        opened = _Aggregate(kind, 2 * count if kind in b"%|" else count)
        if not opened.left:
            return opened.close()
        if len(self._open) == _DEPTH_MAX:
            raise ProtocolError(f"a reply is nested more than {DEPTH_MAX} deep")
        self._open.append(opened)
        return _OPENED

    def _string(self, kind: int, start: int, length: int) -> object:
        self._check_size(start - self._at + length)
        data, stop = self._data, start + length
        if len(data) < stop + 2:
            self._bytes_needed = stop + 2 - len(data)
            return _INCOMPLETE
        if not self._is_line_end(stop):
            raise ProtocolError("a bulk string in the reply is not terminated by CRLF")
        self._consume(stop + 2)
        text = data[start:stop]
        if kind == _ERROR:
            return ErrorReply(text.decode("latin-1"))
        # Verbatim text has three letters and a colon in front.
        return text[4:] if kind == _VERBATIM else text

    def _consume(self, stop: int) -> None:
        """Move past an item, and add it to the size of its reply."""
        size = stop - self._at + _ITEM_BYTES
        self._check_size(size)
        self._at = stop
        self._reply_bytes += size

    def _check_size(self, more: int) -> None:
        if self._reply_bytes + more > self._reply_bytes_max:
            raise ProtocolError(f"a reply is larger than the limit of {self._reply_bytes_max} bytes")


def encode(arguments: Sequence[bytes]) -> bytes:
    """Encode a command as a RESP array."""
    parts = [b"*", _length_line(len(arguments))]
    for argument in arguments:
        parts += (b"$", _length_line(len(argument)), argument, _LINE_END)
    return b"".join(parts)


def _length_line(length: int) -> bytes:
    return _LENGTH_LINES[length] if length < len(_LENGTH_LINES) else b"%d\r\n" % length


def _scalar(line: bytes) -> object:
    if not line:
        raise ProtocolError("expected a reply, but received an empty line")
    kind, text = line[0], line[1:]
    if kind not in b":+-,(#_":
        raise ProtocolError(f"unknown reply type {line[:1]!r}")
    try:
        if kind in b":(":
            return _integer(text)
        if kind in b"+-":
            return text if kind in b"+" else ErrorReply(text.decode("latin-1"))
        if kind in b",":
            return float(text)
        if kind in b"#" and text in (b"t", b"f"):
            return text == b"t"
        if kind in b"_" and not text:
            return None
    except ValueError:
        pass
    raise ProtocolError(f"malformed reply: {line[:40]!r}")


def _integer(text: bytes) -> int:
    # int() also takes blanks and underscores, which no node sends, and any length in quadratic time.
    if len(text) > 400 or not text.removeprefix(b"-").removeprefix(b"+").isdigit():
        raise ValueError("not an integer")
    return int(text)
