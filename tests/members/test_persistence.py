"""Members and layout on disk: written record by record, and read as older versions kept them, too."""

from __future__ import annotations

import pytest

from sadik.errors import CorruptRecord, StorageFull
from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.persistence import (
    LAYOUT,
    MEMBER,
    MEMBERS,
    STAGED,
    Persistence,
    load_layout,
    load_members,
)
from sadik.members.staging import LayoutState
from sadik.members.state import Member, MemberTable, raised

PARTITIONS = 16


def member(number: int) -> Member:
    return Member(NodeId(f"n{number:03}"), number, 1, number, host="h", zone="z")


class Kept(dict[str, bytes]):
    """Values as the engine has them; ``written`` are the names since the last look."""

    def __init__(self) -> None:
        self.written: list[str] = []
        self.room = 1 << 30

    def store(self, name: str, data: bytes) -> None:
        if not self.room:
            raise StorageFull("no room")
        self.room -= 1
        self[name] = data
        self.written.append(name)

    def look(self) -> list[str]:
        found, self.written = self.written, []
        return found


def opened(kept: Kept) -> tuple[MemberTable, LayoutState]:
    table, state = MemberTable(), LayoutState(Layout.empty(PARTITIONS))
    load_members(table, kept)
    load_layout(state, kept)
    return table, state


def founded() -> LayoutState:
    return LayoutState(Layout.founded(LayoutNode(NodeId("n000"), "h", "z"), PARTITIONS))


def test_a_change_writes_what_has_changed_and_a_start_finds_all() -> None:
    kept, table, state = Kept(), MemberTable(map(member, range(300))), founded()
    persistence = Persistence(table, state, kept, kept.store)
    assert not persistence.has_layout
    persistence.store()
    assert persistence.has_layout
    assert sorted(kept.look()) == sorted([LAYOUT, *(f"{MEMBER}n{number:03}" for number in range(300))])

    table.put(raised(member(7), member(7)))
    state.stage(LayoutChange("join", NodeId("n007"), host="h7", zone="z"))
    persistence.store()
    assert kept.look() == [STAGED, f"{MEMBER}n007"]
    again = opened(kept)
    assert [found.digest() for found in again] == [table.digest(), state.digest()]

    # The next run writes nothing that is there already.
    Persistence(*again, kept, kept.store).store()
    assert kept.look() == [LAYOUT]

    state.committed(state.plan())
    persistence.store()
    assert kept.look() == [LAYOUT]
    assert opened(kept)[1].digest() == state.digest()


def test_what_a_full_disk_did_not_take_is_written_by_the_next_call() -> None:
    kept, table, state = Kept(), MemberTable(map(member, range(5))), founded()
    persistence = Persistence(table, state, kept, kept.store)
    for kept.room in (0, 1, 3):
        with pytest.raises(StorageFull):
            persistence.store()
    kept.room = 100
    persistence.store()
    assert [found.digest() for found in opened(kept)] == [table.digest(), state.digest()]


def test_a_table_that_an_older_version_kept_as_one_value_opens_whole() -> None:
    """Later records win over those in it."""
    kept, table = Kept(), MemberTable(map(member, range(5)))
    kept[MEMBERS] = table.export()
    kept[LAYOUT] = founded().export()
    found, state = opened(kept)
    assert (found.digest(), state.digest()) == (table.digest(), founded().digest())
    Persistence(found, state, kept, kept.store).store()
    assert LAYOUT not in kept.look()
    later = raised(member(3), member(3))
    found.put(later)
    Persistence(found, state, kept, kept.store).store()
    assert opened(kept)[0].get(later.node) == later


@pytest.mark.parametrize("name", [MEMBERS, f"{MEMBER}n001", LAYOUT, STAGED])
def test_a_value_that_cannot_be_read_is_an_error_at_the_start(name: str) -> None:
    kept = Kept()
    kept[name] = b"\xff"
    with pytest.raises(CorruptRecord, match="cannot read the stored"):
        opened(kept)
