"""The public ``VersionSet`` API."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.causality import VectorClock, VersionSet
from sadik.errors import CorruptRecord, InvalidRequest


def test_version_set_life_cycle() -> None:
    """Two concurrent writes, a delete that has seen one of them, and pruning at the tombstone horizon."""
    milk = VersionSet().event(actor=1, stamp=10, payload=b"milk")
    eggs = VersionSet().event(actor=2, stamp=11, payload=b"eggs")
    both = milk | eggs
    assert both == eggs.merge(milk)
    assert both.entries == both.context == [(1, 10), (2, 11)]
    assert [value.payload for value in both.siblings(0)] == [b"eggs", b"milk"]
    assert both.descends(milk)
    assert not milk.descends(both)
    deleted = both.event(actor=1, stamp=20, covers=milk.context, deleted=True)
    assert [value.payload for value in deleted.siblings(0)] == [b"eggs"]
    assert deleted.newest(0) is None
    gone = deleted.discard(eggs.context)
    assert gone.prune(21) == VersionSet()
    assert both.keep_newest().newest(0, floor=11) is None
    assert VersionSet.of(both.entries, both.values) == both
    assert "eggs" in repr(both)
    with pytest.raises(CorruptRecord):
        VersionSet(b"\x02")


def test_string_instead_of_a_list_of_entries_is_refused() -> None:
    """``str`` and ``bytes`` are sequences too, so each character would be mistaken for an entry."""
    for call in (
        lambda: VersionSet.of(b"ab"),
        lambda: VersionSet().event(actor=1, stamp=1, covers="ab"),
        lambda: VersionSet().discard(b"ab"),
    ):
        with pytest.raises(InvalidRequest):
            call()


def test_equal_sets_have_equal_bytes() -> None:
    """They can be dict keys, regardless of the merge order that produced them."""
    first = VersionSet().event(actor=1, stamp=10, payload=b"a")
    second = VersionSet().event(actor=2, stamp=11, payload=b"b")
    assert {first | second: 1}[second | first | second] == 1
    assert first.merge(first).encoded == first.encoded


_ENTRIES = st.dictionaries(
    st.sampled_from([0, 1, 2, 1 << 63, (1 << 64) - 1]), st.integers(1, 3).map(lambda n: n << 16)
)


@given(_ENTRIES, _ENTRIES)
def test_sets_merge_and_compare_as_their_clocks_do(ours: dict[int, int], theirs: dict[int, int]) -> None:
    left, right = VersionSet.of(sorted(ours.items())), VersionSet.of(sorted(theirs.items()))
    assert left.clock == VectorClock(ours)
    assert (left | right).clock.pairs() == (left.clock | right.clock).pairs()
    assert left.descends(right) == left.clock.descends(right.clock)
    assert [time_ms for _, _, time_ms in left.clock.pairs()] == [
        timestamp >> 16 for _, timestamp in left.entries
    ]
