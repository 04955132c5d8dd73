"""Shell-quotes the names and paths in messages that suggest a ``sadik`` command.

A message puts a command between backticks or on a line of its own, and passes each name in it through this
module. The command line adds its connection options when it prints the message (``cli/session.py``).
"""

from __future__ import annotations

import os
import shlex
from urllib.parse import quote_from_bytes


def quoted(name: bytes | str) -> str:
    """A name as one shell word of printable characters.

    Backticks and runs of spaces are escaped too, because they do not survive in a message. No argument can
    hold a zero byte, and a shell would cut the name there, so such a name is percent-encoded as in a URL.
    """
    raw = os.fsencode(name)
    if b"\0" in raw:
        return quote_from_bytes(raw, safe="")
    text = raw.decode(errors="surrogateescape")
    if text.isprintable() and "`" not in text and "  " not in text:
        return shlex.quote(text)
    escaped = (chr(byte) if 0x20 < byte < 0x7F and byte not in b"\\'`!" else f"\\x{byte:02x}" for byte in raw)
    return f"$'{''.join(escaped)}'"


def operand(name: bytes | str) -> str:
    """A name as the last argument of a command, where a leading dash must not start an option."""
    return "-- " * os.fsencode(name).startswith(b"-") + quoted(name)


def quoted_path(path: str) -> str:
    """A path as an argument at any position."""
    return quoted("./" * path.startswith("-") + path)
