"""The checker of hint accounting, with one counter corrupted at a time."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.sim.history import Fault, Hints
from tests.sim.checkers.model_store import ModelStore, found, node_of, settled_history


@pytest.mark.parametrize(
    "hints",
    [
        Hints(3, 2, 0, 0, 0),
        Hints(3, 4, 0, 0, -1),
        Hints(3, 2, 0, 0, 1),
        Hints(3, 2, 1, 0, 0),
        Hints(3, 2, 0, 1, 0),
    ],
)
def test_hints_that_were_not_delivered_exactly_once_are_reported(hints: Hints) -> None:
    history = settled_history()
    node_of(history, "n1").hints = hints
    assert found(history, "H1")


def test_full_disk_excuses_a_hint_counted_as_dropped() -> None:
    """The hint is removed when it is delivered, and the full disk cannot record that."""
    history = settled_history()
    node_of(history, "n1").hints = Hints(3, 2, 0, 1, 0)
    assert found(history, "H1")
    history.add(Fault("full", 0, 0, nodes=("n1",)))
    assert found(history, "H1") == []


def test_faults_and_hint_expiry_excuse_undelivered_hints() -> None:
    history = settled_history()
    node_of(history, "n1").hints = Hints(3, 1, 0, 1, 1)
    history.add(Fault("flip", 0, 0, nodes=("n1",)))
    history.add(Fault("crash", 0, nodes=("n9",)))
    assert found(history, "H1") == []
    history = settled_history(replace(ModelStore().history.setup, hint_life_ms=500))
    node_of(history, "n1").hints = Hints(3, 2, 1, 0, 0)
    assert found(history, "H1") == []
