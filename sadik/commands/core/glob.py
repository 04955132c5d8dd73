"""Redis' glob patterns (KEYS, SCAN MATCH, CONFIG GET, COMMAND LIST), compiled to one regular expression.

``*`` any bytes, ``?`` one byte, ``[a-z]`` and ``[^a-z]`` one byte in or not in a set, ``\\`` takes the
next byte as it is. The oddities are Redis' too: ``]`` always ends a set, so ``[]`` matches nothing; a
set that is never closed ends with the pattern; a range may be given either way round. One differs: Redis
compares range ends as signed bytes, here they are unsigned.

Backtracking is what makes patterns with many stars slow. The run of bytes between two stars has a fixed
length, so its leftmost match is as good as any later one. Each run but the last is therefore an atomic group,
which is matched once. Matching costs O(pattern * key) at worst.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from sadik.commands.core.session import CommandError

PATTERN_BYTES_MAX: Final = 1024
"""The longest pattern. Compiling takes up to 30 us per byte, and blocks the event loop."""

_ANY: Final = rb"[\x00-\xff]"
_NONE: Final = rb"[^\x00-\xff]"
_LOWER: Final = bytes(range(256)).lower()
"""The lower case of each byte. Only ASCII letters change."""


def matcher(pattern: bytes, *, ignore_case: bool = False) -> Callable[[bytes], object]:
    """A function whose result is true for the names that ``pattern`` matches.

    Raises:
        CommandError: A pattern longer than PATTERN_BYTES_MAX.
    """
    if len(pattern) > PATTERN_BYTES_MAX:
        raise CommandError(f"ERR pattern is longer than {PATTERN_BYTES_MAX} bytes")
    first, *later = [b"".join(run) for run in _runs(pattern, ignore_case)]
    if not later:
        return re.compile(first).fullmatch
    *middle, last = later
    middle_groups = b"".join(rb"(?>[\x00-\xff]*?%b)" % run for run in middle if run)
    return re.compile(rb"%b%b[\x00-\xff]*%b" % (first, middle_groups, last)).fullmatch


def _runs(pattern: bytes, ignore_case: bool) -> list[list[bytes]]:
    """The pattern split at its stars; each item of a run is an expression for exactly one byte."""
    runs: list[list[bytes]] = [[]]
    at = 0
    while at < len(pattern):
        mark = pattern[at : at + 1]
        at += 1
        if mark == b"*":
            runs.append([])
        elif mark == b"?":
            runs[-1].append(_ANY)
        elif mark == b"[":
            expression, at = _set(pattern, at, ignore_case)
            runs[-1].append(expression)
        else:
            if mark == b"\\" and at < len(pattern):
                mark = pattern[at : at + 1]
                at += 1
            runs[-1].append(_one_of(_folded({mark[0]}, ignore_case)))
    return runs


def _set(pattern: bytes, at: int, ignore_case: bool) -> tuple[bytes, int]:
    """Translate the ``[...]`` whose content starts at ``at``. Also returns the index after its end."""
    negated = pattern[at : at + 1] == b"^"
    at += negated
    members: set[int] = set()
    while at < len(pattern):
        rest = len(pattern) - at
        if rest >= 2 and pattern[at] == ord("\\"):
            members |= {pattern[at + 1]}
            at += 2
        elif pattern[at] == ord("]"):
            at += 1
            break
        elif rest >= 3 and pattern[at + 1] == ord("-"):
            low, high = sorted((pattern[at], pattern[at + 2]))
            if ignore_case:
                low, high = sorted((_LOWER[low], _LOWER[high]))
            members |= set(range(low, high + 1))
            at += 3
        else:
            members |= {pattern[at]}
            at += 1
    members = _folded(members, ignore_case)
    return _one_of(set(range(256)) - members if negated else members), at


def _folded(members: set[int], ignore_case: bool) -> set[int]:
    """A set of bytes, with the other case of its letters added if case is ignored."""
    return members.union(bytes(members).swapcase()) if ignore_case else members


def _one_of(members: set[int]) -> bytes:
    """An expression for one byte of ``members``, as short as its contiguous ranges allow."""
    if not members:
        return _NONE
    if len(members) == 1:
        return re.escape(bytes(members))
    starts = sorted(byte for byte in members if byte - 1 not in members)
    ends = sorted(byte for byte in members if byte + 1 not in members)
    return b"[%b]" % b"".join(b"\\x%02x-\\x%02x" % ends_of for ends_of in zip(starts, ends, strict=True))
