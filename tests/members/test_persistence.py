"""Members and layout on disk: written record by record, and also readable in the format of older versions."""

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


class SystemTable(dict[str, bytes]):
    """The engine's system values. ``written`` has the names stored since the last call of ``look``."""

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
        names, self.written = self.written, []
        return names


def opened(disk: SystemTable) -> tuple[MemberTable, LayoutState]:
    table, state = MemberTable(), LayoutState(Layout.empty(PARTITIONS))
    load_members(table, disk)
    load_layout(state, disk)
    return table, state


def founded() -> LayoutState:
    return LayoutState(Layout.founded(LayoutNode(NodeId("n000"), "h", "z"), PARTITIONS))


def test_only_changed_records_are_written_and_a_restart_loads_all() -> None:
    disk, table, state = SystemTable(), MemberTable(map(member, range(300))), founded()
    persistence = Persistence(table, state, disk, disk.store)
    assert not persistence.has_layout
    persistence.store()
    assert persistence.has_layout
    assert sorted(disk.look()) == sorted([LAYOUT, *(f"{MEMBER}n{number:03}" for number in range(300))])

    table.put(raised(member(7), member(7)))
    state.stage(LayoutChange("join", NodeId("n007"), host="h7", zone="z"))
    persistence.store()
    assert disk.look() == [STAGED, f"{MEMBER}n007"]
    again = opened(disk)
    assert [part.digest() for part in again] == [table.digest(), state.digest()]

    # The next process does not rewrite the member records.
    Persistence(*again, disk, disk.store).store()
    assert disk.look() == [LAYOUT]

    state.committed(state.plan())
    persistence.store()
    assert disk.look() == [LAYOUT]
    assert opened(disk)[1].digest() == state.digest()


def test_what_a_full_disk_refused_is_written_by_the_next_call() -> None:
    disk, table, state = SystemTable(), MemberTable(map(member, range(5))), founded()
    persistence = Persistence(table, state, disk, disk.store)
    for disk.room in (0, 1, 3):
        with pytest.raises(StorageFull):
            persistence.store()
    disk.room = 100
    persistence.store()
    assert [part.digest() for part in opened(disk)] == [table.digest(), state.digest()]


def test_a_table_that_an_older_version_stored_as_one_value_is_loaded() -> None:
    """Records that are stored later override those in it."""
    disk, table = SystemTable(), MemberTable(map(member, range(5)))
    disk[MEMBERS] = table.export()
    disk[LAYOUT] = founded().export()
    loaded, state = opened(disk)
    assert (loaded.digest(), state.digest()) == (table.digest(), founded().digest())
    Persistence(loaded, state, disk, disk.store).store()
    assert LAYOUT not in disk.look()
    later = raised(member(3), member(3))
    loaded.put(later)
    Persistence(loaded, state, disk, disk.store).store()
    assert opened(disk)[0].get(later.node) == later


@pytest.mark.parametrize("name", [MEMBERS, f"{MEMBER}n001", LAYOUT, STAGED])
def test_a_value_that_cannot_be_read_is_an_error_at_the_start(name: str) -> None:
    disk = SystemTable()
    disk[name] = b"\xff"
    with pytest.raises(CorruptRecord, match="cannot read the stored"):
        opened(disk)
