"""The first line of a script, ``#!lua flags=no-writes``: its language and its flags."""

from __future__ import annotations

from typing import Final

from sadik.commands.core.session import CommandError

NO_WRITES: Final = b"no-writes"
FLAGS: Final = frozenset({NO_WRITES, b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"})
"""The script flags of Redis 7.2.

Only ``no-writes`` has an effect in Sadik. The others lift restrictions that Sadik does not have, or forbid
running the script in a Redis Cluster.
"""

_MARK: Final = b"#!"


def flags_of(source: bytes) -> frozenset[bytes] | None:
    """The flags in a script's shebang line; None if it has no such line.

    Raises:
        CommandError: The line names another language, or an unknown flag.
    """
    if not source.startswith(_MARK):
        return None
    line, end, _ = source.partition(b"\n")
    if not end:
        raise CommandError("ERR Invalid script shebang")
    language, *options = line.split()
    if language != b"#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {language.decode('latin-1')}")
    requested: list[bytes] = []
    for option in options:
        name, _, flags = option.partition(b"=")
        if name != b"flags" or b"=" not in option:
            raise CommandError(f"ERR Unknown lua shebang option: {option.decode('latin-1')}")
        requested += flags.split(b",") if flags else []
    for flag in requested:
        if flag not in FLAGS:
            raise CommandError(f"ERR Unexpected flag in script shebang: {flag.decode('latin-1')}")
    return frozenset(requested)


def body_of(source: bytes) -> bytes:
    """The script without its shebang. The line break stays, so other lines keep their numbers."""
    return source[source.index(b"\n") :] if source.startswith(_MARK) else source
