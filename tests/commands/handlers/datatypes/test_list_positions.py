"""A new position lies between its neighbours, whatever the clocks say, and stays short."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.commands.handlers.datatypes.list_positions import STEP_BYTES, between, is_position, pushed


def insert(positions, rank, actor, timestamp):
    low, high = [b"", *positions, b""][rank : rank + 2]
    positions.insert(rank, between(low, high, actor, timestamp))


@given(st.lists(st.tuples(st.integers(0, 40), st.integers(1, 3), st.integers(1, 50)), max_size=40))
def test_a_position_is_between_its_neighbours(insertions):
    positions = []
    for rank, actor, timestamp in insertions:
        insert(positions, rank % (len(positions) + 1), actor, timestamp)
    assert positions == sorted(set(positions))
    assert all(map(is_position, positions))


def test_concurrent_pushes_of_two_nodes_are_ordered_by_timestamp():
    first = between(b"", b"", 1, 10)
    right = [between(first, b"", 1 + timestamp % 2, timestamp) for timestamp in range(11, 20)]
    left = [between(b"", first, 1 + timestamp % 2, timestamp) for timestamp in range(11, 20)]
    assert sorted([first, *right, *left]) == [*reversed(left), first, *right]
    assert between(first, b"", 1, 30) != between(first, b"", 2, 30)


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 300), st.integers(1, 500)), max_size=10))
def test_the_positions_of_a_push_lie_beyond_the_end(pushes):
    positions = [between(b"", b"", 1, 100)]
    for left, count, timestamp in pushes:
        new = pushed(positions[0 if left else -1], count, 1, timestamp, left)
        assert len(new) == count
        positions = [*reversed(new), *positions] if left else [*positions, *new]
    assert positions == sorted(set(positions))
    assert all(map(is_position, positions))


def test_many_insertions_beside_one_pivot_take_two_steps():
    for beside_first in (True, False):
        positions = []
        for timestamp in range(1, 300):
            insert(
                positions,
                min(1, len(positions)) if beside_first else max(len(positions) - 1, 0),
                1,
                timestamp,
            )
        assert max(map(len, positions)) == 2 * STEP_BYTES


def test_other_bytes_are_not_valid_positions():
    step = between(b"", b"", 1, 1)
    assert not any(map(is_position, [b"", step[:-1], step + b"x", b"\3" + step[1:], b"\2" + b"\xff" * 12]))
