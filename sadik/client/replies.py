"""The client's incremental parser for RESP2 and RESP3 replies. The RESP kernel parses only requests.

Bulk and simple strings are ``bytes``; integers, doubles, big numbers and booleans are what they are in
Python, null is None; arrays and sets are lists, maps dicts; an error is an ``ErrorReply``, and never raised
here. Pushes go to ``Parser.on_push``. Attributes are read and dropped.

The parser reads each byte once, however the input is split. It buffers at most one unfinished reply.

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
ITEM_BYTES: Final = 64
"""The least memory that an item of an array takes. It counts towards the limit of a reply."""

_LINE_END: Final = b"\r\n"
_ERROR: Final = ord("!")
_VERBATIM: Final = ord("=")
_PUSH: Final = ord(">")
_MISSING: Final = object()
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
        reply_bytes_max: The size limit of one reply. Each item counts ``ITEM_BYTES`` extra.

    Attributes:
        on_push: Takes the items of each push, before ``feed`` returns the replies around it.
    """

    def __init__(self, reply_bytes_max: int) -> None:
        self.on_push: Callable[[list[object]], None] = lambda items: None
        self._reply_bytes_max = reply_bytes_max
        self._buffer = bytearray()
        self._at = 0
        self._searched = 0
        """The offset up to which the buffer was searched for a line end."""
        self._bulk: tuple[int, int] | None = None
        """Kind and length of the string whose header is read already."""
        self._open: list[_Aggregate] = []
        self._taken = 0

    def feed(self, data: bytes | bytearray | memoryview) -> list[object]:
        """The replies that ``data`` completes.

        Raises:
            ProtocolError: The input is malformed, or exceeds a limit. The parser cannot be used afterwards.
        """
        self._buffer += data
        replies: list[object] = []
        while (item := self._item()) is not _MISSING:
            if item is not _OPENED:
                self._add_item(item, replies)
        del self._buffer[: self._at]
        self._searched = max(self._searched - self._at, 0)
        self._at = 0
        return replies

    def _add_item(self, item: object, replies: list[object]) -> None:
        """Add a complete item to the open aggregate, and close each aggregate that is then full."""
        while item is not _DROPPED:
            if not self._open:
                replies.append(item)
                self._taken = 0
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
                    self._taken = 0

    def _item(self) -> object:
        """The next scalar; _OPENED for the head of an aggregate, and _MISSING if more bytes are needed."""
        if self._bulk is not None:
            return self._string(self._bulk[0], self._bulk[1])
        line = self._line()
        if line is None:
            return _MISSING
        if not line:
            raise ProtocolError("expected a reply, but received an empty line")
        self._charge(len(line) + ITEM_BYTES)
        kind, text = line[0], line[1:]
        # Strings and numbers are tested first, because long replies consist of them.
        if kind in b"$=!":
            length = _count(text)
            if length < 0:
                return None
            self._charge(length)
            return self._string(kind, length)
        if kind in b":+-,(#_":
            return _scalar(kind, text)
        if kind in b"*~%|>":
            return self._aggregate(kind, _count(text))
        raise ProtocolError(f"unknown reply type {bytes((kind,))!r}")

    def _aggregate(self, kind: int, count: int) -> object:
        if count < 0:
            return None
        opened = _Aggregate(kind, 2 * count if kind in b"%|" else count)
        if not opened.left:
            return opened.close()
        if len(self._open) == DEPTH_MAX:
            raise ProtocolError(f"a reply is nested more than {DEPTH_MAX} deep")
        self._open.append(opened)
        return _OPENED

    def _string(self, kind: int, length: int) -> object:
        stop = self._at + length
        end = self._buffer[stop : stop + 2]
        if end != _LINE_END:
            if len(end) == 2:
                raise ProtocolError("a bulk string in the reply is not terminated by CRLF")
            self._bulk = (kind, length)
            return _MISSING
        # The view saves a second copy of a long string.
        with memoryview(self._buffer) as view:
            text = bytes(view[self._at : stop])
        self._at = self._searched = stop + 2
        self._bulk = None
        if kind == _ERROR:
            return ErrorReply(text.decode("latin-1"))
        # Verbatim text has three letters and a colon in front.
        return text[4:] if kind == _VERBATIM else text

    def _line(self) -> bytes | None:
        """The next line without its end, None when it has not arrived."""
        at = self._at
        end = self._buffer.find(_LINE_END, at if at > self._searched else self._searched)
        if (end if end >= 0 else len(self._buffer)) - at > LINE_BYTES_MAX:
            raise ProtocolError(f"a line of the reply is longer than {LINE_BYTES_MAX} bytes")
        if end < 0:
            self._searched = max(at, len(self._buffer) - 1)
            return None
        self._at = self._searched = end + 2
        return bytes(self._buffer[at:end])

    def _charge(self, count: int) -> None:
        self._taken += count
        if self._taken > self._reply_bytes_max:
            raise ProtocolError(f"a reply is larger than the limit of {self._reply_bytes_max} bytes")


def encode(arguments: Sequence[bytes]) -> bytes:
    """Encode a command as a RESP array."""
    parts = [b"*%d\r\n" % len(arguments)]
    for argument in arguments:
        parts += (b"$%d\r\n" % len(argument), argument, _LINE_END)
    return b"".join(parts)


def _scalar(kind: int, text: bytes) -> object:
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
    raise ProtocolError(f"malformed reply: {bytes((kind,)) + text[:40]!r}")


def _count(text: bytes) -> int:
    """A length; -1 for null."""
    try:
        count = _integer(text)
    except ValueError:
        count = -2
    if count < -1:
        raise ProtocolError(f"invalid length in a reply: {text[:40]!r}")
    return count


def _integer(text: bytes) -> int:
    # int() also takes blanks and underscores, which no node sends, and any length in quadratic time.
    if len(text) > 400 or not text.removeprefix(b"-").removeprefix(b"+").isdigit():
        raise ValueError("not an integer")
    return int(text)
