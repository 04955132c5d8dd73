"""Rare states, counted."""

from __future__ import annotations

import pytest

from sadik.sim.records.sometimes import RareStateCounts


def test_states_that_nobody_declared_are_no_names() -> None:
    """A slip of the pen would be a state that no campaign ever reaches."""
    with pytest.raises(AssertionError, match="'torn tale' is not declared"):
        RareStateCounts().see("torn tale")


def test_what_was_seen_no_time_was_not_reached() -> None:
    one = RareStateCounts()
    one.see("torn tail", 0)
    assert "torn tail" not in one.counts
    one.see("fault crash")
    one.see("fault crash", 2)
    assert dict(one.counts) == {"fault crash": 3}
