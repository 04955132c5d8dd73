"""Shared by all tests of version sets: the twins, generated sets, and a call that compares both twins."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import cache
from typing import Any

import pytest
from hypothesis import strategies as st

from sadik.errors import CorruptRecord, InvalidRequest, LimitReached
from sadik.kernels.native import versions
from sadik.kernels.native import versions as native
from sadik.kernels.reference import versions as reference

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
UINT64_MAX = 2**64 - 1
ERRORS = (CorruptRecord, InvalidRequest, LimitReached, ValueError, TypeError)

Value = native.Value

# Few actors and small timestamps, so that sets overlap, plus the ends of the range.
SHORT_LIVED = [native.ephemeral(actor) for actor in (1, 2)]
actors = st.one_of(st.integers(0, 4), st.sampled_from([*SHORT_LIVED, 2**63, UINT64_MAX]))
timestamps = st.one_of(st.integers(1, 12), st.sampled_from([2**63, UINT64_MAX]))
flush_timestamps = st.one_of(st.integers(0, 14), st.just(UINT64_MAX))
times = st.one_of(st.just(-1), st.integers(0, 5), st.just(2**63 - 1))


@cache
def content(actor: int, timestamp: int) -> Any:
    """The value of a dot. It is the same in every set, because a dot identifies one write."""
    rng = random.Random(actor * 31 + timestamp)
    tombstone = rng.random() < 0.25
    expires_at_ms = rng.choice([1, 3] if actor in SHORT_LIVED else [-1, -1, 0, 3])
    payload = b"" if tombstone else rng.randbytes(rng.choice([0, 1, 7, 100]))
    return Value(
        actor,
        timestamp,
        int(tombstone),
        rng.choice([0, 0, 9]),
        expires_at_ms,
        rng.randbytes(rng.choice([0, 0, 3])),
        payload,
    )


def near(seen: int) -> list[int]:
    """Up to four timestamps at or below ``seen`` that may have live values, ascending, including ``seen``."""
    return sorted({max(1, seen - 5), max(1, seen - 2), max(1, seen - 1), seen})


@st.composite
def parts(draw: st.DrawFn, entries_max: int = 5) -> tuple[list[tuple[int, int]], list[Any]]:
    """Entries and values of a set: any dots below what is seen may be alive."""
    entries = sorted(draw(st.dictionaries(actors, timestamps, max_size=entries_max)).items())
    values = []
    for actor, seen in entries:
        alive = draw(st.integers(0, 15))
        chosen = [timestamp for i, timestamp in enumerate(near(seen)) if alive >> i & 1]
        values += [content(actor, timestamp) for timestamp in chosen]
    return entries, values


sets = parts().map(lambda pair: native.encode(*pair))
covers = st.dictionaries(actors, timestamps, max_size=4).map(lambda seen: sorted(seen.items()))


def outcome(call: Callable[[], Any]) -> Any:
    """The result of a call, or the class of its error."""
    try:
        return call()
    except ERRORS as error:
        return type(error)


def same(name: str, *arguments: Any) -> Any:
    """Assert that both twins return the same result or raise the same error, and return that."""
    results = [outcome(lambda twin=twin: getattr(twin, name)(*arguments)) for twin in (native, reference)]
    assert results[0] == results[1], (name, arguments)
    return results[0]


def written(timestamp: int, payload: bytes, actor: int = 7) -> bytes:
    return versions.event(b"", None, actor, timestamp, payload=payload)
