"""Glob patterns match as in Redis, and in negligible time."""

from __future__ import annotations

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.commands.core.glob import PATTERN_BYTES_MAX, matcher
from sadik.commands.core.session import CommandError


def test_patterns_with_many_stars_do_not_backtrack() -> None:
    """A naive matcher takes exponential time here, and would block the node."""
    matches = matcher(b"*a" * 400 + b"*b")
    started = time.process_time()
    assert not matches(b"a" * 65535)
    assert matches(b"a" * 65534 + b"b")
    assert time.process_time() - started < 2


def naive(pattern: bytes, text: bytes) -> bool:
    """Redis' own algorithm, byte by byte, without character classes."""
    if not pattern:
        return not text
    if pattern[:1] == b"*":
        return any(naive(pattern[1:], text[offset:]) for offset in range(len(text) + 1))
    if pattern[:1] == b"\\" and len(pattern) > 1:
        return text[:1] == pattern[1:2] and naive(pattern[2:], text[1:])
    return bool(text) and pattern[:1] in (b"?", text[:1]) and naive(pattern[1:], text[1:])


PIECES = st.sampled_from([b"a", b"b", b"?", b"*", b"\\*", b"\\a", b"\\", b".", b"\n"])


@given(st.lists(PIECES, max_size=6).map(b"".join), st.text("ab*.\n\\", max_size=6).map(str.encode))
def test_any_pattern_matches_as_the_naive_matcher_does(pattern: bytes, text: bytes) -> None:
    assert bool(matcher(pattern)(text)) is naive(pattern, text)


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        (b"[a-c]", b"abc"),
        (b"[c-a]", b"abc"),
        (b"[^a-c]", b"d]^-A"),
        (b"[]", b""),
        (b"[^]", b"abcd]^-A"),
        (b"[a\\]]", b"a]"),
        (b"[ab", b"ab"),
        (b"[a-]", b"a]^"),
    ],
)
def test_character_classes_have_the_quirks_of_redis(pattern: bytes, found: bytes) -> None:
    matches = matcher(pattern)
    assert bytes(byte for byte in b"abcd]^-A" if matches(bytes((byte,)))) == found


def test_case_is_ignored_on_demand() -> None:
    """The names of settings and commands are case-insensitive."""
    assert matcher(b"MAX[m-p]*", ignore_case=True)(b"maxMemory")
    assert not matcher(b"MAX*")(b"maxmemory")


def test_long_pattern_is_refused_before_it_is_compiled() -> None:
    with pytest.raises(CommandError, match=f"longer than {PATTERN_BYTES_MAX} bytes"):
        matcher(b"?" * (PATTERN_BYTES_MAX + 1))
