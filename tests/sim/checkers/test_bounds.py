"""The checker that compares a run's measured quantities with their limits."""

from __future__ import annotations

from sadik.sim.history import Bound
from tests.sim.checkers.model_store import found, settled_history


def test_a_quantity_above_its_limit_is_reported() -> None:
    history = settled_history()
    history.add(Bound("tasks", 100, 100, "n1"))
    assert found(history, "L1") == []
    history.add(Bound("queue", 101, 100))
    (violation,) = found(history, "L1")
    assert violation.text == "queue reached 101, the limit is 100"
