"""The hybrid logical clock with a wall clock that stops, jumps or is wrong."""

from __future__ import annotations

import base64
import copy
import pickle

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.causality.clock import CLOCK_OFFSET_MAX_MS, LOGIC_MAX, WALL_MS_MAX, HybridClock, limit_at
from sadik.errors import ClockError
from sadik.ids import stamp_ms, timestamp_at

NOON = 1_700_000_000_000


class FakeWallClock:
    """A wall clock whose time the test sets."""

    def __init__(self, now_ms: int = NOON) -> None:
        self.now_ms = now_ms

    def wall_ms(self) -> int:
        return self.now_ms

    def monotonic_ns(self) -> int:
        raise AssertionError("timestamps must not depend on monotonic time")


def clock_on(wall: FakeWallClock) -> HybridClock:
    return HybridClock(wall, node="alpha")


def test_timestamp_follows_an_advancing_wall_clock() -> None:
    """Timestamps also serve as ages: expiry, the tombstone horizon and FLUSHDB read milliseconds from
    them."""
    wall = FakeWallClock()
    clock = clock_on(wall)
    assert clock.reserve(1) == timestamp_at(NOON)
    wall.now_ms += 5
    assert clock.reserve(1) == timestamp_at(NOON + 5)
    assert clock.ahead_ms() == 0


def test_reserved_timestamps_belong_to_one_caller() -> None:
    """Two batches in the same millisecond share no timestamp."""
    clock = clock_on(FakeWallClock())
    first = clock.reserve(100)
    assert clock.reserve(3) == first + 100
    assert clock.mint() == first + 103
    assert clock.last == first + 103


def test_logical_counter_overflow_carries_into_the_milliseconds() -> None:
    """After 65536 events in one millisecond, timestamps continue in the next one."""
    clock = clock_on(FakeWallClock())
    clock.reserve(1 << 16)
    assert clock.reserve(1) == timestamp_at(NOON + 1)
    assert clock.ahead_ms() == 1


def test_timestamps_stay_monotonic_when_the_wall_clock_goes_back() -> None:
    """If NTP steps the clock back by at most the allowed offset, writes continue on the logical counter."""
    wall = FakeWallClock()
    clock = clock_on(wall)
    last = clock.mint()
    wall.now_ms -= CLOCK_OFFSET_MAX_MS
    assert clock.mint() == last + 1
    wall.now_ms -= 1
    with pytest.raises(ClockError, match="node alpha"):
        clock.mint()
    assert clock.last == last + 1
    # Reads only reserve timestamps and mint none, so they must keep working.
    first = clock.reserve(10)
    assert first > clock.limit()
    wall.now_ms += 1000
    assert clock.mint() == timestamp_at(wall.now_ms)


def test_timestamp_from_the_future_is_refused_with_the_name_of_the_node() -> None:
    """A node with a wrong clock must not drag the others along."""
    clock = clock_on(FakeWallClock())
    limit = clock.limit()
    assert stamp_ms(limit) == NOON + CLOCK_OFFSET_MAX_MS
    clock.observe(limit)
    assert clock.last == limit
    with pytest.raises(ClockError, match=r"alpha.*501 ms"):
        clock.observe(limit + 1)
    with pytest.raises(ClockError):
        clock.mint()
    assert clock.last == limit


def test_minted_timestamp_is_above_the_given_one() -> None:
    """A dot's timestamp must be above the local version set and the context of the write."""
    clock = clock_on(FakeWallClock())
    ahead = timestamp_at(NOON + 100) + 7
    assert clock.mint(ahead) == ahead + 1
    assert clock.mint() == ahead + 2
    with pytest.raises(ClockError):
        clock.mint(timestamp_at(NOON + 10_000))


@pytest.mark.parametrize("now_ms", [-1, 0, WALL_MS_MAX, WALL_MS_MAX + 1, 2**70])
def test_absurd_wall_clock_still_yields_uint64_timestamps(now_ms: int) -> None:
    """A machine without a battery wakes up in 1970, or worse."""
    clock = clock_on(FakeWallClock(now_ms))
    assert 0 < clock.reserve(1) <= clock.limit() < 2**64


def test_reserving_zero_timestamps_is_refused() -> None:
    """A batch has at least one operation."""
    with pytest.raises(ValueError, match="count"):
        clock_on(FakeWallClock()).reserve(0)


@given(st.lists(st.one_of(st.integers(-600, 600), st.tuples(st.integers(1, 70_000)), st.none()), max_size=30))
def test_timestamps_are_unique_and_never_minted_too_far_ahead(steps: list[object]) -> None:
    """Both guarantees hold under arbitrary jumps of the wall clock."""
    wall = FakeWallClock()
    clock = clock_on(wall)
    last_issued = 0
    for step in steps:
        if isinstance(step, int):
            wall.now_ms += step
        elif isinstance(step, tuple):
            first = clock.reserve(step[0])
            assert first > last_issued
            last_issued = first + step[0] - 1
        else:
            try:
                timestamp = clock.mint()
            except ClockError:
                assert last_issued >= clock.limit()
                continue
            assert last_issued < timestamp <= clock.limit()
            last_issued = timestamp


def test_advance_accepts_an_earlier_limit_after_the_wall_clock_goes_back() -> None:
    """A batch reads the limit, mints, and only then calls ``advance``. Its timestamps must never be
    reissued."""
    wall = FakeWallClock()
    clock = clock_on(wall)
    limit = clock.limit()
    wall.now_ms -= 60_000
    clock.advance(limit)
    assert clock.reserve(1) == limit + 1
    with pytest.raises(ClockError):
        clock.mint()


def test_begin_returns_fresh_timestamps_with_the_limit_and_the_time() -> None:
    hybrid = HybridClock(FakeWallClock(), node="n1", clock_offset_max_ms=7)
    limit = timestamp_at(NOON + 7) + LOGIC_MAX
    assert hybrid.begin(3) == (timestamp_at(NOON), limit, NOON)
    assert hybrid.begin(1) == (timestamp_at(NOON) + 3, limit, NOON)
    assert hybrid.look() == (limit, NOON)


def test_a_clock_can_be_copied_and_pickled_like_any_object() -> None:
    hybrid = HybridClock(FakeWallClock(), node="n1")
    last = hybrid.mint()
    for other in (copy.deepcopy(hybrid), pickle.loads(pickle.dumps(hybrid))):
        assert other.mint() == last + 1
    assert hybrid.last == last


def test_pickle_written_by_f6163924_loads() -> None:
    written = base64.b64decode(
        "gASVwgAAAAAAAACMGXNhZGlrLmNhdXNhbGl0eS5yZXNlcnZpbmeUjBhfX3B5eF91bnBpY2tsZV9SZXNlcnZpbmeUk5SMFXNh"
        "ZGlrLmNhdXNhbGl0eS5jbG9ja5SMC0h5YnJpZENsb2NrlJOUSr8XxAxOh5RSlCiMD3NhZGlrLmVudi5jbG9ja5SMC1N5c3Rl"
        "bUNsb2NrlJOUKYGUSgAABwBK///6AH2UKIwFX25vZGWUjAFhlIwOX29mZnNldF9tYXhfbXOUS/p1dJRiLg=="
    )
    hybrid = pickle.loads(written)
    assert (type(hybrid), hybrid.last, hybrid._offset_max_ms) == (HybridClock, 7 << 16, 250)
    assert hybrid.mint() > hybrid.wall() - (1000 << 16)


class CountingClock(HybridClock):
    """An application's subclass of the clock."""

    minted = 0

    def mint(self, above: int = 0) -> int:
        self.minted += 1
        return super().mint(above)


def test_a_subclass_keeps_its_attributes_in_copies() -> None:
    hybrid = CountingClock(FakeWallClock(), node="n1")
    last = hybrid.mint()
    for other in (copy.copy(hybrid), pickle.loads(pickle.dumps(hybrid))):
        assert (other.mint(), other.minted) == (last + 1, 2)


def test_mint_reads_the_wall_clock_only_once() -> None:
    wall, times = FakeWallClock(), iter([NOON, NOON + 1])
    wall.wall_ms = times.__next__
    clock = clock_on(wall)
    assert clock.mint() == timestamp_at(NOON)
    with pytest.raises(ClockError, match="999 ms ahead"):
        clock.mint(timestamp_at(NOON + 1000))


@pytest.mark.parametrize("now_ms", [0, NOON, 1 << 47, (1 << 48) - 2, 1 << 60])
@pytest.mark.parametrize("offset_ms", [0, 500, 1 << 50])
def test_limit_at_agrees_with_the_limit_of_a_clock(now_ms: int, offset_ms: int) -> None:
    wall = FakeWallClock()
    wall.now_ms = now_ms
    assert limit_at(now_ms, offset_ms) == HybridClock(wall, node="n1", clock_offset_max_ms=offset_ms).limit()
