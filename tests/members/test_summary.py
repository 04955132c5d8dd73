"""Table summaries: equal exactly if the records are equal, whatever their order of arrival."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.members.summary import RECORDS_MAX, SLOTS, TableSummary

CHANGES = st.lists(st.tuples(st.integers(0, 5), st.integers(0, 3)), max_size=30)


def summary(changes: list[tuple[int, int]]) -> TableSummary:
    result = TableSummary()
    for key, record in changes:
        result.put(b"%d" % key, b"%d=%d" % (key, record))
    return result


@given(CHANGES, CHANGES)
def test_digests_are_equal_exactly_if_the_latest_records_are(
    first: list[tuple[int, int]], second: list[tuple[int, int]]
) -> None:
    is_equal = dict(first) == dict(second)
    assert (summary(first).digest() == summary(second).digest()) == is_equal
    assert (summary(first).slots() == summary(second).slots()) == is_equal
    assert len(summary(first)) == len(dict(first))


@given(CHANGES, st.integers(0, 30))
def test_since_returns_the_keys_changed_after_a_sequence_number(
    changes: list[tuple[int, int]], at: int
) -> None:
    before, after = summary(changes[:at]), summary(changes)
    found = set(after.since(before.number))
    changed = {key for key, record in dict(changes).items() if dict(changes[:at]).get(key) != record}
    # A record that was changed and changed back may be among them.
    assert {b"%d" % key for key in changed} <= found <= {b"%d" % key for key, _ in changes[at:]}


def test_differing_records_are_sent_in_chunks_of_whole_slots() -> None:
    """A chunk brings its slots into agreement, so the next chunk covers other slots."""
    mine, theirs = TableSummary(), TableSummary()
    names = [b"%d" % number for number in range(40 * SLOTS)]
    for name in names:
        mine.put(name, name)
    pieces: list[bytes] = []
    while piece := mine.differing(theirs.slots()):
        assert len(piece) <= RECORDS_MAX
        for name in piece:
            theirs.put(name, name)
        pieces += piece
    assert sorted(pieces) == sorted(names)
