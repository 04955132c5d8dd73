"""Decides which keys count towards the keyspace hits and misses.

As in Redis, a read counts each of its keys once, whichever elements it names. A write counts only the keys
that Redis opens for reading. Sadik's internal reads are not counted.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import itemgetter
from typing import Final

from sadik.commands.core.session import Session
from sadik.features.transactions.calls import CallOrigin

KeyChoice = Callable[[list[bytes]], list[bytes]]

_READING_OPTIONS: Final = frozenset({b"GET", b"IFEQ", b"IFNE"})
_WRITING_OPERATIONS: Final = frozenset({b"SET", b"INCRBY"})


def _sources(words: list[bytes]) -> list[bytes]:
    """The source keys of ``destination numkeys key...``. The handler rejects an invalid ``numkeys``."""
    return words[3 : 3 + int(words[2][:18])] if words[2].isdigit() else []


_CHOICES: Final[dict[str, KeyChoice]] = {
    "copy getdel getex getset georadius georadiusbymember sort": itemgetter(slice(1, 2)),
    "xack xackdel xautoclaim xclaim": itemgetter(slice(1, 2)),
    "geosearchstore zrangestore": itemgetter(slice(2, 3)),
    "pfmerge": itemgetter(slice(1, None)),
    "sdiffstore sinterstore sunionstore": itemgetter(slice(2, None)),
    "bitop": itemgetter(slice(3, None)),
    "zdiffstore zinterstore zunionstore": _sources,
    "delex": lambda words: words[1:2] if len(words) > 2 else [],
    "set": lambda words: [] if _READING_OPTIONS.isdisjoint(map(bytes.upper, words[3:])) else words[1:2],
    "bitfield": lambda words: (
        words[1:2] if _WRITING_OPERATIONS.isdisjoint(map(bytes.upper, words[2:])) else []
    ),
    "eval_ro evalsha_ro memory|usage sadik.dump sadik.entries": lambda words: [],
}
COUNTED_KEYS: Final = {name: choice for names, choice in _CHOICES.items() for name in names.split()}
"""For commands where the flag ``readonly`` does not decide, a function that picks the counted keys."""


def uncounted(session: Session) -> Session:
    """A session for internal reads, which no node counts. Writes in it would lose their events."""
    internal = session.for_parts(session.protocol)
    internal.origin = CallOrigin(event="")
    return internal
