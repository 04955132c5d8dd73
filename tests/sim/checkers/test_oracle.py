"""The oracle's causal order of writes, as clients observe it, and fault-free histories."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.sim.checkers import Oracle, judge
from sadik.sim.checkers.key_history import KeyHistory, bits
from sadik.sim.history import Operation
from tests.sim.checkers.model_store import KEY, WALL_MS, ModelStore, found
from tests.sim.checkers.random_steps import STEP, run


def key_history_of(store: ModelStore) -> KeyHistory:
    return Oracle(store.history).key_histories[KEY]


def below(key_history: KeyHistory, write: Operation) -> list[int]:
    return [
        key_history.writes[index].number for index in bits(key_history.below[key_history.bit[write.number]])
    ]


def test_write_transitively_supersedes_the_values_of_its_context() -> None:
    """The edges of the order are the values that clients received, and the order is transitive."""
    store = ModelStore()
    first = store.write()
    other = store.write(client=2)
    second = store.write(after=store.read())
    third = store.write(after=second)
    key_history = key_history_of(store)
    assert below(key_history, first) == below(key_history, other) == []
    assert below(key_history, second) == [first.number, other.number]
    assert below(key_history, third) == [first.number, other.number, second.number]


def test_context_of_unknown_origin_is_matched_by_its_bytes() -> None:
    """A client session passes contexts back automatically, so the history does not record their origin."""
    store = ModelStore()
    first = store.write()
    second = store.write(after=store.read(), context_of=-1)
    assert below(key_history_of(store), second) == [first.number]


def test_blind_write_supersedes_what_its_coordinator_held() -> None:
    """Its acknowledgement lists those versions. A value that the coordinator did not hold stays a sibling."""
    store = ModelStore()
    first = store.write()
    blind = store.blind()
    blind.covered = ()
    assert below(key_history_of(store), blind) == []
    blind.covered = first.dots
    assert below(key_history_of(store), blind) == [first.number]


def test_blind_write_may_supersede_a_write_if_it_covers_one_of_its_dots() -> None:
    """A coordinator whose disk fails hands its write to another one, so the write has two dots."""
    store = ModelStore()
    first = store.write()
    blind = store.blind()
    blind.covered = first.dots
    first.dots = ((first.dots[0][0] + 1, 1), *first.dots)
    key_history = key_history_of(store)
    assert below(key_history, blind) == []
    assert key_history.maybe_replaces[key_history.bit[blind.number]] == 1 << key_history.bit[first.number]
    blind.covered = ()
    assert key_history_of(store).maybe_replaces[key_history.bit[blind.number]] == 0


def test_blind_write_with_unknown_coverage_may_supersede_all_writes_before_its_end() -> None:
    """A missing value is checked against the possible order, and a present value against the certain
    order."""
    store = ModelStore()
    first = store.write()
    blind = store.blind(outcome="unknown")
    blind.covered = None
    later = store.write()
    key_history = key_history_of(store)
    assert below(key_history, blind) == []
    assert (
        key_history.maybe_replaces[key_history.bit[blind.number]]
        == 1 << key_history.bit[first.number] | 1 << key_history.bit[later.number]
    )
    blind.outcome = "done"
    key_history = key_history_of(store)
    assert key_history.maybe_replaces[key_history.bit[blind.number]] == 1 << key_history.bit[first.number]


def test_refused_write_supersedes_nothing() -> None:
    store = ModelStore()
    store.write()
    refused = store.write(after=store.read(), outcome="refused")
    assert below(key_history_of(store), refused) == []


def test_value_may_expire_in_the_last_millisecond_of_its_ttl_and_not_before() -> None:
    """Node clocks count whole milliseconds, so a value written at 0.7 with a TTL of 1 s expires at 1000.0."""
    store = ModelStore()
    store.write(start_ms=WALL_MS + 0.7, ttl_ms=1000.0)
    read = store.read(start_ms=WALL_MS + 1000.1, end_ms=WALL_MS + 1000.5)
    assert read.values == ()
    assert judge(store.history) == []
    read.start_ms, read.end_ms = WALL_MS + 999.1, WALL_MS + 999.5
    assert found(store.history, "Q1")


@given(st.lists(STEP, max_size=40))
def test_fault_free_store_has_no_violations(steps: list[tuple[str, int, bytes]]) -> None:
    """The checkers must not report false positives."""
    store = ModelStore()
    run(store, steps)
    assert judge(store.finish()) == []


@given(st.lists(STEP, max_size=40), st.data())
def test_unknown_outcomes_and_missing_metadata_cause_no_violations(
    steps: list[tuple[str, int, bytes]], data: st.DataObject
) -> None:
    """Metadata that servers may omit makes the checkers more lenient, and never causes a false positive."""
    store = ModelStore()
    run(store, steps)
    history = store.finish()
    for operation in history.operations:
        if operation.writes and operation.outcome == "done" and data.draw(st.booleans()):
            operation.outcome, operation.context = "unknown", b""
        if data.draw(st.booleans()):
            operation.dots, operation.covered, operation.primaries = (), None, ()
            operation.context_of = -1
    assert judge(history) == []
