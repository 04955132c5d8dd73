"""Formats commands for MONITOR: quoted, without passwords, and of bounded length.

The *calls* of a job (``Job.calls``) are the commands that its scripts have called, stored as one byte string.
Each script begins with a zero byte, and each command is a line. A quoted command contains neither zero bytes
nor line breaks.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from sadik.commands.core.arguments import option_word

_COMMAND_BYTES_MAX: Final = 64 << 10
_CALLS_BYTES_MAX: Final = 256 << 10
REDACTED: Final = b"(redacted)"
_NEXT_SCRIPT: Final = b"\0"
_LEFT_OUT: Final = b'"... (further calls are not shown)"\n'

_SHORT_ESCAPES: Final = dict(zip(b'\\"\n\r\t\a\b', '\\"nrtab', strict=True))
_UNESCAPED: Final = bytes(byte for byte in range(32, 127) if byte not in _SHORT_ESCAPES)
_ESCAPES: Final = [
    chr(byte) if byte in _UNESCAPED else "\\" + _SHORT_ESCAPES.get(byte, f"x{byte:02x}")
    for byte in range(256)
]


def quoted(words: Sequence[bytes]) -> bytes:
    """Quote a command's arguments in printable ASCII. A long command is truncated as in SLOWLOG."""
    texts, bytes_left = [], _COMMAND_BYTES_MAX
    for at, word in enumerate(_redacted(words)):
        if bytes_left <= 0:
            texts.append(b"... (%d more arguments)" % (len(words) - at))
            break
        text = (
            word
            if len(word) <= bytes_left
            else b"%b... (%d more bytes)" % (word[:bytes_left], len(word) - bytes_left)
        )
        if text.translate(None, _UNESCAPED):
            text = text.decode("latin-1").translate(_ESCAPES).encode()
        texts.append(text)
        bytes_left -= len(word) + len(b'"" ')
    return b'"%b"' % b'" "'.join(texts)


def _redacted(words: Sequence[bytes]) -> Sequence[bytes]:
    """Hide names and passwords. A malformed HELLO may have its password anywhere."""
    name = words[0].upper()
    if name not in (b"AUTH", b"HELLO"):
        return words
    redacted = [words[0]] + [REDACTED] * (len(words) - 1)
    if name == b"HELLO" and len(words) > 1 and words[1] in (b"2", b"3"):
        redacted[1], at = words[1], 2
        while at < len(words) and (option := option_word(words[at])) in (b"AUTH", b"SETNAME"):
            public, length = (1, 3) if option == b"AUTH" else (2, 2)
            redacted[at : at + public] = words[at : at + public]
            at += length
    return redacted


def with_next_script(calls: bytearray | None) -> bytearray:
    """Mark the start of another script in a job's calls, and return them."""
    calls = calls or bytearray()
    calls += _NEXT_SCRIPT
    return calls


def note_call(calls: bytearray, words: Sequence[bytes]) -> None:
    """Append a command that the current script has called."""
    if len(calls) < _CALLS_BYTES_MAX:
        calls += quoted(words) + b"\n"
    elif not calls.endswith(_LEFT_OUT):
        calls += _LEFT_OUT


def calls_by_script(calls: bytearray | None) -> Iterator[list[bytes]]:
    """The quoted commands of each script."""
    return map(bytes.splitlines, bytes(calls or b"").split(_NEXT_SCRIPT)[1:])
