"""The leader turns expired and hidden records into one log entry."""

from __future__ import annotations

import pytest

from sadik.errors import LimitReached
from sadik.features.consistent import expiry
from sadik.features.consistent.entries import check_entry
from sadik.kernels import packets, typed, versions
from sadik.node.data.dot_source import DotSource
from tests.node.garbage_collection.crafted import NOW, Replica, delete, head, set_of, string, total


class Term(DotSource):
    """Logs the numbers of tombstones and of removals in each entry."""

    def __init__(self):
        super().__init__(7, 0)
        self.hard_state, self.entries = Replica(), []

    def timestamp_above(self, timestamp):
        return timestamp + 1

    def write(self, batch, packet, removed, timestamp=0):
        count = packets.decode_sets([packet])[0].count if packet else 0
        assert all(batch.set(index) and versions.is_dead(batch.set(index)) for index in range(count))
        self.entries.append((count, len(removed)))


@pytest.mark.parametrize(
    ("value", "fields", "entries", "expired"),
    [
        (string(10, NOW), [], [(0, 1)], 1),
        (string(10, 1), [], [(0, 1)], 1),
        (string(10, NOW + 1), [], [], 0),
        (delete(10), [], [(0, 1)], 0),
        (head(10), [], [(0, 1)], 0),
        (head(10), [string(20), total(20), string(20, NOW + 1)], [], 0),
        (head(10), [string(20, NOW), delete(20)], [(0, 2)], 0),
        (head(10, NOW), [string(20)], [(1, 0)], 1),
        (head(10, kind=typed.SET), [string(20)], [(0, 1)], 0),
        (delete(30), [string(20)], [(0, 1)], 0),
    ],
)
def test_invisible_records_are_removed_and_a_key_with_elements_leaves_a_tombstone(
    value, fields, entries, expired
):
    term = Term()
    term.hard_state.plant(value, fields=fields)
    assert (expiry.collect(term, term.hard_state.entries(), NOW), term.entries) == (expired, entries)


@pytest.mark.parametrize(
    ("field", "has_expired"), [(string(20, NOW), True), (string(20, NOW + 1), False), (string(5, 50), False)]
)
def test_a_field_expires_only_under_a_readable_key_that_shows_it(field, has_expired):
    term = Term()
    node = term.hard_state
    key, (element,) = node.plant(head(10, flushed_at=5), fields=[field]), node.elements()
    assert expiry.has_expired(term, element.name, set_of(field), NOW) == has_expired
    node.store.engine.unreadable.add(key.digest)
    assert not expiry.has_expired(term, element.name, set_of(field), NOW)
    assert (expiry.collect(term, [element], NOW), term.entries) == (0, [])


def test_an_entry_is_limited_apart_from_its_largest_record(monkeypatch):
    monkeypatch.setattr("sadik.features.consistent.entries.ENTRY_BYTES_MAX", 10)
    check_entry([10, 999])
    term = Term()
    keys = [term.hard_state.plant(head(10, 50), key=key, fields=[string(20)]) for key in (b"a", b"b")]
    with pytest.raises(LimitReached):
        expiry.collect(term, keys, NOW)
