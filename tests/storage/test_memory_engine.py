"""The memory engine's key order and statistics. The conformance suite checks its storage contract."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.storage.engine import DIGEST_BYTES
from sadik.storage.memory_engine import MemoryEngine, _SortedDigests
from sadik.testing.suites.engine_calls import LAST, digest, walk

KEYS = st.integers(0, 15).map(lambda number: bytes((number,)))


@given(st.lists(st.tuples(st.booleans(), KEYS, KEYS, st.integers(1, 5)), max_size=40))
def test_order_is_that_of_a_sorted_set(steps: list[tuple[bool, bytes, bytes, int]]) -> None:
    """Range reads are correct after any changes, including keys that were removed and added again."""
    order, model = _SortedDigests(), set[bytes]()
    for is_read, first, last, count in steps:
        if is_read:
            wanted = sorted(key for key in model if first < key <= last)
            assert order.between(first, last, count) == wanted[:count]
        elif first in model:
            order.drop(first)
            model.remove(first)
        else:
            order.add(first)
            model.add(first)
    assert order.between(b"", LAST, 100) == sorted(model)


def test_key_that_changes_its_space_is_found_in_one() -> None:
    engine = MemoryEngine()
    engine.put(digest(1), b"n", b"v", 1)
    engine.put(digest(1), b"n", b"w", 2)
    assert engine.scan(b"", LAST, 9, space=1) == []
    assert [entry.value for entry in engine.scan(b"", LAST, 9, space=2)] == [b"w"]
    assert len(walk(engine)) == 1


def test_bytes_are_those_of_digests_names_and_values() -> None:
    engine = MemoryEngine()
    engine.put(digest(1), b"name", b"value")
    engine.put(digest(1), b"name", b"new")
    found = engine.statistics()
    assert (found.keys, found.live_bytes, found.stored_bytes) == (1, DIGEST_BYTES + 7, DIGEST_BYTES + 7)
    ticket = engine.put(digest(2), b"n", b"v")
    assert engine.durable_ticket == ticket
