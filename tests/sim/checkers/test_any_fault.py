"""Some checker detects each single corruption of a generated history."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from hypothesis import assume, given
from hypothesis import strategies as st

from sadik.sim.checkers import judge
from sadik.sim.clients.values import encode_value
from sadik.sim.history import Seen
from tests.sim.checkers.model_store import ModelStore, invariants
from tests.sim.checkers.random_steps import STEP, run


@given(st.lists(STEP, min_size=1, max_size=30), st.data())
def test_live_value_missing_from_one_replica_is_always_reported(
    steps: list[tuple[str, int, bytes]], data: st.DataObject
) -> None:
    store = ModelStore()
    run(store, steps)
    history = store.finish()
    assert history.end
    candidates = [
        (node, number)
        for node in history.end.nodes
        for number, stored in enumerate(node.sets)
        if any(not value.tombstone and value.expires_at_ms < 0 for value in stored.values)
    ]
    assume(candidates)
    node, number = data.draw(st.sampled_from(candidates))
    stored = node.sets[number]
    live = [value for value in stored.values if not value.tombstone and value.expires_at_ms < 0]
    removed = data.draw(st.sampled_from(live))
    node.sets[number] = replace(
        stored, values=tuple(value for value in stored.values if value != removed), encoded=b""
    )
    assert {"C1", "D2"} <= set(invariants(judge(history)))


@given(st.lists(STEP, min_size=1, max_size=30), st.data())
def test_value_of_another_key_is_always_reported(
    steps: list[tuple[str, int, bytes]], data: st.DataObject
) -> None:
    store = ModelStore()
    run(store, steps)
    history = store.finish()
    reads = [operation for operation in history.operations if operation.values]
    assume(reads)
    read: Any = data.draw(st.sampled_from(reads))
    read.values = (*read.values[1:], Seen(encode_value(1, 1, b"elsewhere")))
    assert "D5" in invariants(judge(history))
