"""Hot path 2: comparison and merge of vector clocks.

Each round compares and merges 1,000 pairs of clocks with three actors each. Two actors of a pair are the
same. ``test_sadik_version_sets`` is the same native code as a node runs it: it also checks both encoded sets,
and merges a value of 100 bytes from each. The floor calls two built-in methods.
"""

from __future__ import annotations

import random
from typing import Any

import pytest

from sadik.kernels.native import versions
from sadik.kernels.native.vclock import VectorClock

pytestmark = pytest.mark.benchmark(group="2. comparison and merge of vector clocks: 1,000 pairs")

Counters = dict[str, int]


def counters(rng: random.Random, actors: list[str]) -> Counters:
    return {actor: rng.randint(1, 9) for actor in actors}


_RNG = random.Random(2)
PAIRS = [(counters(_RNG, ["n1", "n2", "n3"]), counters(_RNG, ["n2", "n3", "n4"])) for _ in range(1000)]


def merge_dicts(left: Counters, right: Counters) -> Counters:
    merged = left.copy()
    for actor, counter in right.items():
        if counter > merged.get(actor, 0):
            merged[actor] = counter
    return merged


def compare_and_merge_dicts(left: Counters, right: Counters) -> tuple[str, Counters]:
    merged = merge_dicts(left, right)
    return ("equal", "after", "before", "concurrent")[(merged != right) + 2 * (merged != left)], merged


EXPECTED = [("concurrent", merge_dicts(left, right)) for left, right in PAIRS]


def test_sadik(benchmark: Any) -> None:
    pairs = [(VectorClock(left), VectorClock(right)) for left, right in PAIRS]
    found = benchmark(lambda: [(left.compare(right), left.merge(right)) for left, right in pairs])
    assert [(order, dict(clock.items())) for order, clock in found] == EXPECTED


def entries_of(clock: Counters) -> list[tuple[int, int]]:
    return sorted((int(actor[1:]), counter) for actor, counter in clock.items())


def test_sadik_version_sets(benchmark: Any) -> None:
    def encoded(clock: Counters, writer: int) -> bytes:
        entries = entries_of(clock)
        return versions.encode(entries, [versions.Value(*entries[writer], 0, 0, -1, b"", bytes(100))])

    pairs = [(encoded(left, 0), encoded(right, -1)) for left, right in PAIRS]
    found = benchmark(lambda: [versions.merge(left, right) for left, right in pairs])
    assert [versions.context(one) for one in found] == [entries_of(clock) for _, clock in EXPECTED]


def test_plain_python(benchmark: Any) -> None:
    assert benchmark(lambda: [compare_and_merge_dicts(left, right) for left, right in PAIRS]) == EXPECTED


def test_floor(benchmark: Any) -> None:
    assert len(benchmark(lambda: [(left.get(""), right.get("")) for left, right in PAIRS])) == len(PAIRS)


def test_vectorclock(benchmark: Any) -> None:
    """The package has no merge, so its clocks are merged as dicts."""
    clock = pytest.importorskip("vectorclock.vectorclock").VectorClock
    pairs = [(clock(left), clock(right)) for left, right in PAIRS]
    found = benchmark(
        lambda: [
            (left.compare(right, False), clock(merge_dicts(left.clocks, right.clocks)))
            for left, right in pairs
        ]
    )
    assert [(order, merged.clocks) for order, merged in found] == [(0, merged) for _, merged in EXPECTED]
