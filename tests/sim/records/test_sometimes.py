"""The counters of rare states."""

from __future__ import annotations

import pytest

from sadik.sim.records.sometimes import RareStateCounts


def test_undeclared_state_is_refused() -> None:
    """A typo would otherwise create a state that no campaign ever reaches."""
    with pytest.raises(AssertionError, match="'torn tale' is not declared"):
        RareStateCounts().see("torn tale")


def test_state_seen_zero_times_is_not_reached() -> None:
    states = RareStateCounts()
    states.see("torn tail", 0)
    assert "torn tail" not in states.counts
    states.see("fault crash")
    states.see("fault crash", 2)
    assert dict(states.counts) == {"fault crash": 3}
