"""Numbers with their nouns and units, for the messages of the overview and of the command line."""

from __future__ import annotations


def plural(count: int, singular: str, several: str = "") -> str:
    """The form that fits ``count``. Without ``several``, the plural is ``singular`` with an s."""
    return singular if count == 1 else several or f"{singular}s"


def counted(count: int, noun: str) -> str:
    """A number with its noun: ``1 node``, ``2,000 nodes``."""
    return f"{count:,} {plural(count, noun)}"


def duration(ms: int) -> str:
    """A length of time in its two largest units: ``3m 20s``."""
    if ms < 1000:
        return f"{ms}ms"
    seconds = ms // 1000
    for name, length, part, lesser in (("d", 86_400, "h", 3600), ("h", 3600, "m", 60), ("m", 60, "s", 1)):
        if seconds >= length:
            return f"{seconds // length}{name} {seconds % length // lesser}{part}"
    return f"{seconds}s"
