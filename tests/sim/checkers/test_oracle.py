"""The order of writes as clients know it, and histories without a fault."""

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
        key_history.writes[place].number for place in bits(key_history.below[key_history.bit[write.number]])
    ]


def test_a_write_is_above_what_its_context_has_shown_and_what_that_was_above() -> None:
    """The edges are what clients received, and paths count."""
    store = ModelStore()
    first = store.write()
    other = store.write(client=2)
    second = store.write(after=store.read())
    third = store.write(after=second)
    key_history = key_history_of(store)
    assert below(key_history, first) == below(key_history, other) == []
    assert below(key_history, second) == [first.number, other.number]
    assert below(key_history, third) == [first.number, other.number, second.number]


def test_a_context_is_recognised_by_its_text_where_nobody_says_whose_it_is() -> None:
    """A session of the client hands contexts back by itself."""
    store = ModelStore()
    first = store.write()
    second = store.write(after=store.read(), context_of=-1)
    assert below(key_history_of(store), second) == [first.number]


def test_a_blind_write_is_above_what_its_coordinator_held() -> None:
    """Its acknowledgement tells what that was; a value that it did not hold stays beside it."""
    store = ModelStore()
    first = store.write()
    blind = store.blind()
    blind.covered = ()
    assert below(key_history_of(store), blind) == []
    blind.covered = first.dots
    assert below(key_history_of(store), blind) == [first.number]


def test_a_blind_write_may_be_above_a_write_of_which_it_held_one_event() -> None:
    """A coordinator whose disk fails leaves its write to another one, so the write has two events."""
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


def test_a_blind_write_that_tells_nothing_may_be_above_all_before_its_end() -> None:
    """Absence is judged by what may be, presence by what is certain."""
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


def test_a_refused_write_is_above_nothing() -> None:
    store = ModelStore()
    store.write()
    refused = store.write(after=store.read(), outcome="refused")
    assert below(key_history_of(store), refused) == []


def test_a_value_may_be_gone_in_the_last_millisecond_of_its_time_and_not_before() -> None:
    """Clocks of nodes tell whole milliseconds: what is written at 0.7 for a second expires at 1000.0."""
    store = ModelStore()
    store.write(start_ms=WALL_MS + 0.7, ttl_ms=1000.0)
    read = store.read(start_ms=WALL_MS + 1000.1, end_ms=WALL_MS + 1000.5)
    assert read.values == ()
    assert judge(store.history) == []
    read.start_ms, read.end_ms = WALL_MS + 999.1, WALL_MS + 999.5
    assert found(store.history, "Q1")


@given(st.lists(STEP, max_size=40))
def test_nothing_is_wrong_with_a_perfect_store(steps: list[tuple[str, int, bytes]]) -> None:
    """A checker that finds faults where there are none is of no use."""
    store = ModelStore()
    run(store, steps)
    assert judge(store.finish()) == []


@given(st.lists(STEP, max_size=40), st.data())
def test_nothing_is_wrong_where_outcomes_are_unknown_and_nothing_is_told(
    steps: list[tuple[str, int, bytes]], data: st.DataObject
) -> None:
    """What servers may leave unsaid makes checkers lenient, and never wrong."""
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
