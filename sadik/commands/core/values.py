"""Replies as values. A handler returns one, and ``replies.py`` encodes it for the client's protocol.

| value | reply |
|---|---|
| ``None`` | null |
| ``int`` | an integer |
| ``float`` | a score: a double in RESP3, and its text in RESP2 |
| ``bytes``, ``str`` | a bulk string |
| ``list``, ``tuple`` | an array |
| ``dict`` | a map; a flat array in RESP2 |

The classes here are the replies that Python has no type for. Nodes send each other values as MessagePack.

This module is compiled (``values.pxd``).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias

import msgspec

from sadik.client.replies import ErrorReply, Parser
from sadik.decoding import DECODE_ERRORS
from sadik.errors import ProtocolError, SadikError

Reply: TypeAlias = "int | float | bytes | str | Sequence[Reply] | Mapping[Any, Reply] | Special | None"

_ITEM_BYTES: Final = 8
"""The approximate overhead of one value in RESP."""


class Special:
    """The base class of the replies that Python has no type for."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Special) and type(other) is type(self) and other.value == self.value

    def __hash__(self) -> int:
        return hash(self.value)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.value!r})"


class Status(Special):
    """A simple string, such as OK."""

    __slots__ = ()
    value: str


class Failure(Special):
    """An error. Its text begins with its code, and has one character for each byte (latin-1).

    Attributes:
        cause: The exception behind the text, if this node knows it.
    """

    __slots__ = ("cause",)
    value: str

    def __init__(self, value: str, cause: SadikError | None = None) -> None:
        super().__init__(value.encode("latin-1", "backslashreplace").decode("latin-1"))
        self.cause = cause

    @property
    def code(self) -> str:
        return self.value.partition(" ")[0]


class Raised(Special):
    """An encoded exception (``comms.failure``) for another node. HTTP reports more than its text."""

    __slots__ = ()
    value: bytes


class WithCalls(Special):
    """A reply and ``Job.calls`` on their way to the node of a monitored client."""

    __slots__ = ()
    value: list[Any]


class Verbatim(Special):
    """A verbatim string of RESP3: text for people to read."""

    __slots__ = ()
    value: str


class Unordered(Special):
    """A set; an array in RESP2."""

    __slots__ = ()
    value: Sequence[Reply]


class Pairs(Special):
    """An array of pairs; a flat array in RESP2."""

    __slots__ = ()
    value: Sequence[Sequence[Reply]]


class Joined(Special):
    """One array with the items of several arrays."""

    __slots__ = ()
    value: Sequence[Reply]


class NoArray(Special):
    """The null array, which RESP2 tells apart from the null string."""

    __slots__ = ()


class NotRun(Special):
    """The placeholder for a missing reply: the command has yet to run, or must be routed again."""

    __slots__ = ()


class Encoded(Special):
    """A reply that is already encoded as RESP, so that its items need no Python objects.

    Kernels and Lua produce such replies. It may also be the last chunk of a long reply whose other chunks
    have already been sent.
    """


OK: Final = Status("OK")
NO_ARRAY: Final = NoArray(None)
NOT_RUN: Final = NotRun(None)
NOTHING: Final = Encoded(b"")
"""No reply at all, as after CLIENT REPLY OFF."""


def unwrapped(reply: Reply) -> Any:
    """Convert a reply into the Python client's values. Text is bytes, and an error is an ``ErrorReply``."""
    match reply:
        case list() | tuple():
            return [element if type(element) is bytes else unwrapped(element) for element in reply]
        case str():
            return reply.encode()
        case dict():
            return {unwrapped(name): unwrapped(value) for name, value in reply.items()}
        case Encoded():
            return Parser(1 << 62).feed(reply.value)[0]
        case Failure():
            return ErrorReply(reply.value)
        case Joined():
            return [element for part in reply.value for element in unwrapped(part)]
        case Special():
            return unwrapped(reply.value)
    return reply


def size_of(reply: Reply) -> int:
    """The approximate size of a reply in RESP."""
    if reply is None or isinstance(reply, int):
        return _ITEM_BYTES
    if isinstance(reply, bytes):
        text = reply
        return len(text) + _ITEM_BYTES
    if isinstance(reply, str):
        return len(reply) + _ITEM_BYTES
    if isinstance(reply, Special):
        special = reply
        return size_of(special.value)
    size = _ITEM_BYTES
    if isinstance(reply, (list, tuple, dict)):
        for element in reply.items() if isinstance(reply, dict) else reply:
            size += size_of(element)
    return size


_SPECIALS: Final[tuple[tuple[type[Special], type], ...]] = (
    (Status, str),
    (Failure, str),
    (Verbatim, str),
    (Unordered, list),
    (Pairs, list),
    (Joined, list),
    (NoArray, type(None)),
    (Encoded, bytes),
    (NotRun, type(None)),
    (Raised, bytes),
    (WithCalls, list),
)
"""Each class with the type of its value. The position is its extension type in MessagePack."""
_CODES: Final = {kind: code for code, (kind, _) in enumerate(_SPECIALS)}


def pack(replies: Sequence[Reply]) -> bytes:
    """Encode replies for another node."""
    return _encode(replies)


def unpack(payload: bytes) -> list[Reply]:
    """The replies of another node. Raises ``ProtocolError`` if the payload is no list of replies."""
    try:
        replies = _decode(payload)
    except DECODE_ERRORS as error:
        raise ProtocolError(f"cannot decode replies from another node: {error}") from None
    if not isinstance(replies, list):
        raise ProtocolError("cannot decode replies from another node: expected an array")
    return replies


def _pack_special(reply: Special) -> msgspec.msgpack.Ext:
    return _Extension(_CODES[type(reply)], _encode(reply.value))


def _unpack_special(code: int, data: memoryview) -> Special:
    value = _decode(data)
    if not 0 <= code < len(_SPECIALS) or not isinstance(value, _SPECIALS[code][1]):
        raise ProtocolError(
            f"cannot decode replies from another node: invalid value for extension type {code}"
        )
    return _SPECIALS[code][0](value)


_Extension: Final = msgspec.msgpack.Ext
_encode: Final = msgspec.msgpack.Encoder(enc_hook=_pack_special).encode
_decode: Final = msgspec.msgpack.Decoder(ext_hook=_unpack_special).decode
