"""The choice of a new leader's source copy, checked exhaustively for small clusters."""

from __future__ import annotations

from itertools import combinations, product

import pytest

from sadik.features.consistent.voting import (
    INCOMPLETE,
    INTACT,
    MIXED,
    NO_BALLOT,
    NO_POSITION,
    UNVERIFIED,
    Ballot,
    Copy,
    Position,
    Voter,
    is_majority,
    is_unchanged,
    last_resort,
    source_of,
)

FIRST, SECOND = Ballot(1, "a", 0), Ballot(2, "b", 0)


def voters(*sets):
    return tuple(tuple(Voter(node, 1) for node in nodes) for nodes in sets)


def copy(timestamp, sets=("abc",), *, ballot=FIRST, condition=INTACT, incarnation=1):
    return Copy(incarnation, NO_BALLOT, Position(ballot, timestamp, voters(*sets)), condition, 0, "")


@pytest.mark.parametrize("nodes", ["a", "ab", "abc", "abcd"])
def test_a_source_has_every_write_that_a_majority_had(nodes):
    """A replica that has lost its disk starts empty, with a new incarnation."""
    states = [(timestamp, fate) for timestamp in (1, 2, 3) for fate in (INTACT, MIXED, "wiped")]
    found = 0
    for had in product(states, repeat=len(nodes)):
        confirmed = sorted(timestamp for timestamp, _ in had)[(len(nodes) - 1) // 2]
        copies = {
            node: Copy(2, NO_BALLOT, NO_POSITION, INCOMPLETE, 0, "")
            if fate == "wiped"
            else copy(timestamp, [nodes], condition=fate)
            for node, (timestamp, fate) in zip(nodes, had, strict=True)
        }
        for count in range(1, len(nodes) + 1):
            for answered in combinations(nodes, count):
                if source := source_of({node: copies[node] for node in answered}, "a"):
                    found += 1
                    assert copies[source].condition == INTACT
                    assert copies[source].position.stamp >= confirmed
    assert found


def test_a_higher_ballot_beats_a_later_timestamp():
    assert source_of({"a": copy(900), "b": copy(1, ballot=SECOND)}, "a") == "b"


def test_the_local_copy_is_preferred_among_equal_ones():
    assert source_of({"a": copy(5), "b": copy(5), "c": copy(5)}, "b") == "b"


def test_changing_voters_need_both_majorities():
    joint = ("abc", "cde")
    assert source_of({"a": copy(1), "b": copy(2, joint)}, "a") is None
    assert source_of({"d": copy(2, joint), "e": copy(2, joint)}, "d") is None
    assert source_of({"b": copy(1), "c": copy(2, joint), "d": copy(2, joint)}, "b") in ("c", "d")


def test_half_is_no_majority_and_no_voters_have_none():
    assert not is_majority(voters("abcd"), voters("ab")[0])
    assert not is_majority((), [])


def test_the_last_resort_is_the_latest_copy_that_is_not_incomplete():
    copies = {"a": copy(9, condition=INCOMPLETE), "b": copy(7, condition=MIXED), "c": copy(5)}
    assert last_resort(copies, "a") == "b"
    assert last_resort(copies | {"b": copy(7, condition=UNVERIFIED, incarnation=2)}, "c") == "b"


def test_a_mixed_copy_with_all_confirmed_writes_beats_a_later_unverified_copy():
    copies = {"a": copy(9, condition=UNVERIFIED), "b": copy(7, condition=MIXED), "c": copy(5)}
    assert last_resort(copies, "a") == "b"
    assert last_resort(copies | {"c": copy(9, condition=UNVERIFIED)}, "a") == "a"


@pytest.mark.parametrize(
    ("theirs", "same"),
    [(copy(4), False), (copy(5), True), (copy(8), True), (copy(9), False), (copy(6, ballot=SECOND), False)],
)
def test_copies_are_the_same_between_the_last_change_and_the_base(theirs, same):
    assert is_unchanged(theirs.position, copy(8).position, changed=5) == same
