"""The fence orders updates by the takeover (change of coordinators) that they follow."""

from __future__ import annotations

import pytest

from sadik.causality.clock import HybridClock
from sadik.ids import timestamp_at
from sadik.kernels import versions
from sadik.node.data.fence import STEP, FencedBackdating
from tests.clocks import NOON, HandClock

ACTOR, OTHER = 7, 8
NOW, KNOWN = timestamp_at(NOON), timestamp_at(NOON - 100)


def after_a_change(*clocks_ms: int) -> tuple[FencedBackdating, HandClock, HybridClock]:
    wall = HandClock(NOON)
    hybrid = HybridClock(wall, node="a", clock_offset_max_ms=500)
    backdating = FencedBackdating(hybrid)
    backdating.reach_ms = 6000
    backdating.raise_fence(clocks_ms)
    return backdating, wall, hybrid


def least(backdating: FencedBackdating, known: int, writer: int = OTHER, *, is_cache: bool = False) -> int:
    return backdating.lowest_timestamp(b"key", versions.encode([(writer, known)], []), known, ACTOR, is_cache)


@pytest.mark.parametrize(
    ("known", "expected"),
    [
        (1, timestamp_at(NOON - 3000) + STEP),
        (KNOWN, KNOWN + STEP),
        (NOW + 5, NOW + STEP),
        (NOW + STEP, NOW + STEP + 1),
    ],
)
def test_update_skips_timestamps_between_the_backdating_limit_and_the_fence(
    known: int, expected: int
) -> None:
    assert least(after_a_change()[0], known) == expected


@pytest.mark.parametrize("writer", [ACTOR, versions.ephemeral(ACTOR)])
def test_a_record_skips_once_per_change(writer: int) -> None:
    backdating, _, _ = after_a_change()
    assert least(backdating, KNOWN, writer) == least(backdating, KNOWN, writer) == KNOWN + STEP
    backdating.merge_fence(backdating.fence, backdating.changes)
    assert least(backdating, KNOWN + STEP, writer) == KNOWN + STEP + 1
    backdating.raise_fence([])
    assert least(backdating, KNOWN + STEP, writer) == KNOWN + 3 * STEP


def test_a_rerun_on_another_nodes_version_skips_again() -> None:
    backdating, _, _ = after_a_change()
    assert least(backdating, least(backdating, KNOWN)) == KNOWN + 2 * STEP


def test_an_update_in_a_cache_skips_from_the_last_eviction() -> None:
    backdating, _, _ = after_a_change()
    backdating.evicted = KNOWN
    assert (least(backdating, 1), least(backdating, 1, is_cache=True)) == (
        backdating.timestamp_min,
        KNOWN + STEP,
    )


def test_only_recent_changes_count() -> None:
    backdating, wall, _ = after_a_change()
    backdating.merge_fence(KNOWN, 5)
    assert (backdating.fence, backdating.changes) == (NOW + STEP, 5)
    wall.now_ms += 7000
    backdating.raise_fence([])
    backdating.merge_fence(KNOWN, 5)
    assert backdating.changes == 1


def test_the_hybrid_clock_passes_the_fastest_clock_within_the_allowed_skew() -> None:
    backdating, _, hybrid = after_a_change(NOON + 400, NOON + 600)
    backdating.merge_fence(timestamp_at(NOON + 600), 1)
    assert hybrid.last == backdating.fence == timestamp_at(NOON + 400) + STEP


def test_a_change_under_a_wrong_clock_leaves_no_trace_after_the_next() -> None:
    backdating, wall, hybrid = after_a_change()
    for wall.offset_ms in (3_600_000, 0):
        backdating.raise_fence([])
    assert (backdating.fence, hybrid.mint()) == (NOW + STEP, NOW)


def test_a_cache_without_evictions_is_fenced_like_any_bucket() -> None:
    assert least(after_a_change()[0], KNOWN, is_cache=True) == KNOWN + STEP


def test_a_series_starts_above_the_fence_and_the_evictions_and_within_half_a_second() -> None:
    backdating, _, _ = after_a_change()
    backdating.evicted = NOW + timestamp_at(50)
    assert backdating.series_earliest(NOW + timestamp_at(100), False) == backdating.fence
    assert backdating.series_earliest(NOW + timestamp_at(100), True) == backdating.evicted
    assert backdating.series_earliest(NOW + timestamp_at(900), True) == NOW + timestamp_at(400)


def test_a_series_is_not_backdated_into_a_network_partition() -> None:
    backdating, wall, _ = after_a_change()
    backdating.note_routes(unreachable=2)
    assert backdating.series_earliest(NOW, False) > NOW + timestamp_at(1000)
    for wall.offset_ms in (100, 200):
        backdating.note_routes(unreachable=1)
    assert backdating.series_earliest(NOW + timestamp_at(300), False) == NOW + timestamp_at(100)
