"""The hybrid clock against a wall clock that stands still, jumps, and lies."""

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


class Wall:
    """A wall clock that shows what the test says."""

    def __init__(self, now_ms: int = NOON) -> None:
        self.now_ms = now_ms

    def wall_ms(self) -> int:
        return self.now_ms

    def monotonic_ns(self) -> int:
        raise AssertionError("a stamp has nothing to do with monotonic time")


def clock_on(wall: Wall) -> HybridClock:
    return HybridClock(wall, node="alpha")


def test_stamp_is_the_wall_clock_where_that_moves_on() -> None:
    """Stamps are ages too: expiry, horizon and FLUSHDB read milliseconds from them."""
    wall = Wall()
    clock = clock_on(wall)
    assert clock.reserve(1) == timestamp_at(NOON)
    wall.now_ms += 5
    assert clock.reserve(1) == timestamp_at(NOON + 5)
    assert clock.ahead_ms() == 0


def test_reserved_stamps_belong_to_one_caller() -> None:
    """Two batches in one millisecond share no stamp."""
    clock = clock_on(Wall())
    first = clock.reserve(100)
    assert clock.reserve(3) == first + 100
    assert clock.mint() == first + 103
    assert clock.last == first + 103


def test_full_logic_carries_into_the_milliseconds() -> None:
    """More than 65536 events in a millisecond go on in the next one."""
    clock = clock_on(Wall())
    clock.reserve(1 << 16)
    assert clock.reserve(1) == timestamp_at(NOON + 1)
    assert clock.ahead_ms() == 1


def test_wall_clock_that_goes_back_takes_no_stamp_back() -> None:
    """Monotonic whatever NTP does: up to the allowed offset writes go on, counted in logic."""
    wall = Wall()
    clock = clock_on(wall)
    last = clock.mint()
    wall.now_ms -= CLOCK_OFFSET_MAX_MS
    assert clock.mint() == last + 1
    wall.now_ms -= 1
    with pytest.raises(ClockError, match="node alpha"):
        clock.mint()
    assert clock.last == last + 1
    # Reads need stamps reserved, not minted: they must go on.
    first = clock.reserve(10)
    assert first > clock.limit()
    wall.now_ms += 1000
    assert clock.mint() == timestamp_at(wall.now_ms)


def test_stamp_from_the_future_is_refused_with_the_name_of_the_node() -> None:
    """A node with a wrong clock must not drag the others along."""
    clock = clock_on(Wall())
    limit = clock.limit()
    assert stamp_ms(limit) == NOON + CLOCK_OFFSET_MAX_MS
    clock.observe(limit)
    assert clock.last == limit
    with pytest.raises(ClockError, match=r"alpha.*501 ms"):
        clock.observe(limit + 1)
    with pytest.raises(ClockError):
        clock.mint()
    assert clock.last == limit


def test_mint_answers_what_it_has_seen() -> None:
    """A dot's stamp is above the local set and the context it answers."""
    clock = clock_on(Wall())
    ahead = timestamp_at(NOON + 100) + 7
    assert clock.mint(ahead) == ahead + 1
    assert clock.mint() == ahead + 2
    with pytest.raises(ClockError):
        clock.mint(timestamp_at(NOON + 10_000))


@pytest.mark.parametrize("now_ms", [-1, 0, WALL_MS_MAX, WALL_MS_MAX + 1, 2**70])
def test_absurd_wall_clock_still_makes_uint64_stamps(now_ms: int) -> None:
    """A machine without a battery wakes up in 1970, or worse."""
    clock = clock_on(Wall(now_ms))
    assert 0 < clock.reserve(1) <= clock.limit() < 2**64


def test_no_stamps_is_no_reservation() -> None:
    """A batch has operations."""
    with pytest.raises(ValueError, match="count"):
        clock_on(Wall()).reserve(0)


@given(st.lists(st.one_of(st.integers(-600, 600), st.tuples(st.integers(1, 70_000)), st.none()), max_size=30))
def test_no_stamp_comes_twice_and_none_is_minted_too_far_ahead(steps: list[object]) -> None:
    """The clock's two promises, under any jumps of the wall."""
    wall = Wall()
    clock = clock_on(wall)
    given_out = 0
    for step in steps:
        if isinstance(step, int):
            wall.now_ms += step
        elif isinstance(step, tuple):
            first = clock.reserve(step[0])
            assert first > given_out
            given_out = first + step[0] - 1
        else:
            try:
                timestamp = clock.mint()
            except ClockError:
                assert given_out >= clock.limit()
                continue
            assert given_out < timestamp <= clock.limit()
            given_out = timestamp


def test_stamps_minted_below_a_limit_are_taken_over_even_when_the_wall_clock_goes_back() -> None:
    """A batch asks for the limit, mints, and only then tells: what is out must never be minted again."""
    wall = Wall()
    clock = clock_on(wall)
    limit = clock.limit()
    wall.now_ms -= 60_000
    clock.advance(limit)
    assert clock.reserve(1) == limit + 1
    with pytest.raises(ClockError):
        clock.mint()


def test_a_batch_gets_stamps_of_its_own_with_the_limit_and_the_time() -> None:
    hybrid = HybridClock(Wall(), node="n1", clock_offset_max_ms=7)
    limit = timestamp_at(NOON + 7) + LOGIC_MAX
    assert hybrid.begin(3) == (timestamp_at(NOON), limit, NOON)
    assert hybrid.begin(1) == (timestamp_at(NOON) + 3, limit, NOON)
    assert hybrid.look() == (limit, NOON)


def test_a_clock_can_be_copied_and_pickled_like_any_object() -> None:
    hybrid = HybridClock(Wall(), node="n1")
    last = hybrid.mint()
    for other in (copy.deepcopy(hybrid), pickle.loads(pickle.dumps(hybrid))):
        assert other.mint() == last + 1
    assert hybrid.last == last


def test_a_pickle_of_f6163924_loads() -> None:
    written = base64.b64decode(
        "gASVwgAAAAAAAACMGXNhZGlrLmNhdXNhbGl0eS5yZXNlcnZpbmeUjBhfX3B5eF91bnBpY2tsZV9SZXNlcnZpbmeUk5SMFXNh"
        "ZGlrLmNhdXNhbGl0eS5jbG9ja5SMC0h5YnJpZENsb2NrlJOUSr8XxAxOh5RSlCiMD3NhZGlrLmVudi5jbG9ja5SMC1N5c3Rl"
        "bUNsb2NrlJOUKYGUSgAABwBK///6AH2UKIwFX25vZGWUjAFhlIwOX29mZnNldF9tYXhfbXOUS/p1dJRiLg=="
    )
    hybrid = pickle.loads(written)
    assert (type(hybrid), hybrid.last, hybrid._offset_max_ms) == (HybridClock, 7 << 16, 250)
    assert hybrid.mint() > hybrid.wall() - (1000 << 16)


class Counting(HybridClock):
    """A program's own clock."""

    minted = 0

    def mint(self, above: int = 0) -> int:
        self.minted += 1
        return super().mint(above)


def test_a_subclass_keeps_its_attributes_in_copies() -> None:
    hybrid = Counting(Wall(), node="n1")
    last = hybrid.mint()
    for other in (copy.copy(hybrid), pickle.loads(pickle.dumps(hybrid))):
        assert (other.mint(), other.minted) == (last + 1, 2)


def test_a_stamp_takes_one_look_at_the_wall_clock() -> None:
    wall, times = Wall(), iter([NOON, NOON + 1])
    wall.wall_ms = times.__next__
    clock = clock_on(wall)
    assert clock.mint() == timestamp_at(NOON)
    with pytest.raises(ClockError, match="999 ms ahead"):
        clock.mint(timestamp_at(NOON + 1000))


@pytest.mark.parametrize("now_ms", [0, NOON, 1 << 47, (1 << 48) - 2, 1 << 60])
@pytest.mark.parametrize("offset_ms", [0, 500, 1 << 50])
def test_the_limit_at_a_time_is_that_of_a_clock(now_ms: int, offset_ms: int) -> None:
    wall = Wall()
    wall.now_ms = now_ms
    assert limit_at(now_ms, offset_ms) == HybridClock(wall, node="n1", clock_offset_max_ms=offset_ms).limit()
