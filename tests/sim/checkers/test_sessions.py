"""The session guarantees G1 to G4 of the Python client."""

from __future__ import annotations

from sadik.sim.checkers import judge
from sadik.sim.history import Operation, Setup
from tests.sim.checkers.model_store import ModelStore, found


def store_with_session(setup: Setup | None = None) -> ModelStore:
    store = ModelStore(setup)
    store.session(1)
    return store


def make_stale(read: Operation, earlier: Operation) -> None:
    """Make ``read`` return the same as the ``earlier`` read."""
    read.values, read.context = earlier.values, earlier.context


def test_session_that_keeps_its_guarantees_is_not_reported() -> None:
    store = store_with_session()
    first = store.write()
    store.write(after=first, context_of=-1)
    store.write(client=2)
    store.write(after=store.read(), context_of=-1)
    store.read()
    assert judge(store.finish()) == []


def test_a_read_without_the_sessions_own_write_is_reported() -> None:
    store = store_with_session()
    empty = store.read()
    write = store.write(after=empty, context_of=-1)
    read = store.read()
    assert judge(store.history) == []
    make_stale(read, empty)
    assert [violation.operations for violation in found(store.history, "G1")] == [
        (read.number, write.number)
    ] * 2


def test_read_with_a_stale_context_is_reported_despite_correct_values() -> None:
    store = store_with_session()
    write = store.write()
    read = store.read()
    read.context = b""
    (violation,) = found(store.history, "G1")
    assert violation.operations == (read.number, write.number)


def test_non_monotonic_read_is_reported() -> None:
    store = store_with_session()
    store.write(client=2)
    before = store.read()
    store.write(client=2, after=before)
    seen = store.read()
    again = store.read()
    assert judge(store.history) == []
    make_stale(again, before)
    assert (again.number, seen.number) in [violation.operations for violation in found(store.history, "G2")]


def test_an_error_instead_of_an_older_value_is_no_violation() -> None:
    store = store_with_session()
    store.write()
    read = store.read(outcome="refused", reason="StaleRead", context=b"", values=())
    assert read.outcome == "refused"
    assert judge(store.history) == []


def test_a_write_that_does_not_replace_the_one_before_is_reported() -> None:
    store = store_with_session()
    first = store.write()
    second = store.write()
    assert {violation.operations for violation in found(store.history, "G3")} == {
        (second.number, first.number)
    }
    second.context_of = first.number
    assert found(store.history, "G3") == []


def test_explicit_context_narrows_what_a_session_replaces_until_it_reads() -> None:
    store = store_with_session()
    empty = store.read()
    first = store.write()
    own = store.write(after=empty)
    # The response of a fallback that has not seen the first write.
    own.context = empty.context or first.context
    store.write(after=own, context_of=-1)
    assert [
        violation for violation in found(store.history, "G3") if first.number in violation.operations
    ] == []
    store.read()
    last = store.write()
    assert (last.number, first.number) in [violation.operations for violation in found(store.history, "G3")]


def test_value_rewritten_by_a_concurrent_expire_counts_as_replaced() -> None:
    """EXPIRE on a lagging replica rewrites the value under a dot that is not the session's."""
    store = store_with_session()
    first = store.write()
    store.blind(client=2)
    second = store.write(after=store.read(), context_of=-1)
    first.dots += ((9, first.dots[0][1] + (1 << 40)),)
    assert found(store.history, "G3") == []
    first.attempts = 2
    assert [violation.operations for violation in found(store.history, "G3")] == [
        (second.number, first.number)
    ]


def test_write_after_one_that_created_siblings_need_not_replace_them() -> None:
    """The first write returned no context, so both siblings stay until the session reads."""
    store = store_with_session()
    store.write(client=2)
    sibling = store.write()
    assert sibling.context == b""
    store.write()
    assert judge(store.history) == []


def test_a_write_that_does_not_replace_what_its_session_read_is_reported() -> None:
    store = store_with_session()
    other = store.write(client=2)
    read = store.read()
    write = store.write()
    assert {violation.operations for violation in found(store.history, "G4")} == {
        (write.number, other.number),
        (write.number, read.number),
    }


def test_sessions_without_guarantees_and_other_sessions_writes_are_not_judged() -> None:
    store = ModelStore()
    empty = store.read()
    store.write()
    make_stale(store.read(), empty)
    assert [violation for name in ("G1", "G2", "G3", "G4") for violation in found(store.history, name)] == []
    store.session(2)
    make_stale(store.read(client=2), empty)
    assert found(store.history, "G1") == []


def test_contexts_are_not_checked_on_a_single_node() -> None:
    """A single node prunes the clock entries of its former runs without losing data."""
    store = store_with_session(Setup(nodes=("n1",)))
    store.write()
    store.read().context = b""
    assert judge(store.history) == []
