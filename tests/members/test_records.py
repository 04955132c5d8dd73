"""Tables with one record per node: merging is a join for any records, and the size is limited."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import ProtocolError
from sadik.ids import NodeId
from sadik.members import records
from sadik.members.records import NodeRecordTable


class Note(msgspec.Struct, frozen=True, array_like=True):
    node: NodeId
    rank: int


class Notes(NodeRecordTable[Note]):
    def __init__(self) -> None:
        super().__init__(lambda note: note.rank)

    def merge(self, data: bytes) -> bool:
        return self._merge(msgspec.msgpack.decode(data, type=list[Note]), "notes")


NOTES = st.lists(st.builds(Note, st.sampled_from("abcd").map(NodeId), st.integers(0, 5)), max_size=12)


@given(NOTES, st.randoms())
def test_tables_that_merged_the_same_records_are_equal(notes: list[Note], random) -> None:
    tables = [Notes(), Notes()]
    for table in tables:
        for note in notes:
            table.merge(msgspec.msgpack.encode([note]))
        random.shuffle(notes)
    first, second = tables
    assert (first.digest(), first.export()) == (second.digest(), second.export())
    assert {note.node: note.rank for note in first.records()} == {
        node: max(note.rank for note in notes if note.node == node) for node in {note.node for note in notes}
    }
    assert not first.merge(second.export())


def test_part_of_a_table_is_exported_by_name() -> None:
    table, other = Notes(), Notes()
    table.merge(msgspec.msgpack.encode([Note(NodeId(name), 1) for name in "cab"]))
    assert other.merge(table.export([b"c", b"a"]))
    assert [note.node for note in other.records()] == ["a", "c"]


def test_full_table_accepts_updates_of_known_nodes_but_no_new_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A peer that invents names must not fill the memory of all nodes."""
    monkeypatch.setattr(records, "MEMBERS_MAX", 2)
    table = Notes()
    assert table.merge(msgspec.msgpack.encode([Note(NodeId("a"), 1), Note(NodeId("b"), 1)]))
    before = table.export()
    with pytest.raises(ProtocolError, match="more than 2 notes"):
        table.merge(msgspec.msgpack.encode([Note(NodeId("a"), 2), Note(NodeId("c"), 1)]))
    assert table.export() == before
    assert table.merge(msgspec.msgpack.encode([Note(NodeId("a"), 2)]))
