"""Member records: merging is a semilattice join, so gossip converges, and a departure is permanent."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import InvalidRequest, ProtocolError
from sadik.ids import NodeId
from sadik.members.state import (
    DEAD_AFTER_MS,
    FORMER_MAX,
    MEMBERS_MAX,
    Member,
    MemberTable,
    departed,
    presence,
    raised,
    refusal,
)
from tests.members.layouts import member, removed

MEMBERS = st.builds(
    member,
    st.sampled_from(["amber", "birch", "cedar"]),
    directory=st.integers(0, 3),
    incarnation=st.integers(1, 4),
    actor=st.integers(0, 3),
    state=st.sampled_from(["alive", "left"]),
    changed_ms=st.integers(0, 3),
)
TABLES = st.lists(MEMBERS, max_size=8).map(MemberTable)


def merged(*tables: MemberTable) -> bytes:
    whole = MemberTable()
    for table in tables:
        whole.merge(table.export())
    return whole.export()


@given(TABLES, TABLES, TABLES)
def test_merge_is_a_join(first: MemberTable, second: MemberTable, third: MemberTable) -> None:
    """Tables converge whatever the order in which gossip delivers records, and however often."""
    assert merged(first, second) == merged(second, first)
    assert merged(first, first) == merged(first)
    left, right = MemberTable(), MemberTable()
    left.merge(merged(first, second))
    left.merge(third.export())
    right.merge(merged(second, third))
    right.merge(first.export())
    assert left.export() == right.export()
    assert left.digest() == right.digest()


@given(TABLES, TABLES)
def test_merge_says_whether_it_changed_anything(table: MemberTable, other: MemberTable) -> None:
    """A table that reports a change is persisted and gossiped, so a false report would never settle."""
    before = table.digest()
    changed = table.merge(other.export())
    assert changed == (table.digest() != before)
    assert table.merge(other.export()) is False


def test_the_higher_incarnation_wins_and_left_beats_alive() -> None:
    """A node orders its own records by incarnation. Within one incarnation, it can only have left since."""
    table = MemberTable([member(incarnation=2, actor=1)])
    assert not table.put(member(incarnation=1, actor=99))
    assert table.put(member(incarnation=2, actor=0, state="left"))
    assert not table.put(member(incarnation=2, actor=99))
    assert table.put(member(incarnation=3, actor=0))


def test_departed_node_cannot_rejoin_with_the_same_directory() -> None:
    """M3, Z26: the directory may be a backup, started any number of times with its old incarnation."""
    alive = member(incarnation=5)
    gone = departed(alive, 9)
    table = MemberTable([gone])
    restarted = alive
    for _ in range(1000):
        restarted = msgspec.structs.replace(restarted, incarnation=restarted.incarnation + 1)
    assert not table.put(restarted)
    assert "left the cluster" in refusal(gone, alive.directory)


def test_id_rejoins_only_with_a_new_directory_and_former_ones_are_refused() -> None:
    """Z5, M4: after a disk was replaced, the old disk must not act as the node any more."""
    gone = departed(member(directory=1), 9)
    assert refusal(gone, 2) == ""
    rejoined = raised(member(directory=2), gone)
    assert MemberTable([gone]).put(rejoined)
    assert rejoined.former == (1,)
    assert "older life" in refusal(rejoined, 1)
    assert refusal(rejoined, 2) == refusal(rejoined, 3) == ""
    assert refusal(None, 1) == ""


def test_restart_does_not_make_the_current_directory_a_former_one() -> None:
    """An ordinary restart only raises the incarnation."""
    again = raised(member(actor=8), member(incarnation=4, former=(3,)))
    assert (again.incarnation, again.former, again.actor) == (5, (3,), 8)


def test_former_directories_are_bounded() -> None:
    """A node that loses its disk every day must not grow its record for ever."""
    record = member(directory=0)
    for directory in range(1, FORMER_MAX + 10):
        record = raised(member(directory=directory), record)
    assert len(record.former) == FORMER_MAX
    assert record.former[-1] == record.directory - 1
    MemberTable([record])


@pytest.mark.parametrize(
    "wrong",
    [
        *({"incarnation": 0}, {"incarnation": 1 << 63}, {"directory": -1}, {"actor": 1 << 64}),
        *({"host": ""}, {"zone": "a b"}, {"peer": "nowhere"}, {"capacity": 0}, {"changed_ms": -1}),
        {"former": tuple(range(FORMER_MAX + 1))},
    ],
)
def test_record_with_an_out_of_range_field_is_refused_with_its_whole_table(wrong: dict[str, object]) -> None:
    """One invalid record from a peer must not leave a partially merged table."""
    table = MemberTable()
    with pytest.raises(InvalidRequest):
        table.put(member(**wrong))
    if all(abs(number) < 1 << 63 for number in wrong.values() if isinstance(number, int)):
        export = msgspec.msgpack.encode([member("birch"), member(**wrong)])
        with pytest.raises(ProtocolError):
            table.merge(export)
    assert table.records() == []


@given(st.binary(max_size=64))
def test_garbage_is_a_protocol_error(data: bytes) -> None:
    """Input from a peer is never trusted to be well-formed."""
    table = MemberTable([member()])
    before = table.export()
    try:
        table.merge(data)
    except ProtocolError:
        assert table.export() == before


def test_members_are_bounded() -> None:
    """Joining nodes choose their own ids, so an unbounded table could exhaust memory."""
    table = MemberTable(member(f"n{number}") for number in range(MEMBERS_MAX))
    assert table.is_full
    assert table.put(member("n1", incarnation=2))
    with pytest.raises(InvalidRequest, match="too many cluster members"):
        table.put(member("one-more"))
    with pytest.raises(ProtocolError, match="more than"):
        table.merge(MemberTable([member("one-more")]).export())
    assert len(table) == MEMBERS_MAX


def test_presence_follows_link_state_and_an_outage_is_never_a_departure() -> None:
    """Dynamo 4.8.1: an outage is no reason to remove a node, however long it lasts."""
    record = member()
    assert presence(record, up=True, down_ms=1 << 40) == "alive"
    assert presence(record, up=False, down_ms=DEAD_AFTER_MS - 1) == "suspect"
    assert presence(record, up=False, down_ms=1 << 40) == "dead"
    assert presence(departed(record, 0), up=True, down_ms=0) == "left"


def test_removal_wins_over_any_record_that_the_node_wrote() -> None:
    """Peers may hold a later record of the node, which may restart many times before it learns of it."""
    table = MemberTable([member(incarnation=5)])
    gone = removed(table)
    assert (table.get(NodeId("amber")), gone.state, gone.changed_ms) == (gone, "left", 9)
    assert not table.merge(MemberTable([member(incarnation=1_000_000, actor=9)]).export())
    assert removed(table) == gone
    elsewhere = MemberTable([member(incarnation=7)])
    later = removed(elsewhere)
    assert table.merge(elsewhere.export())
    assert table.get(NodeId("amber")) == later


@pytest.mark.parametrize(
    ("name", "seen", "reason"),
    [
        ("birch", {}, "unknown node birch"),
        ("amber", {"is_up": True}, "amber is up"),
        ("amber", {"in_layout": True}, "amber is still in the layout: run `sadik leave`"),
        ("amber", {"in_layout": True, "is_up": True}, "amber is still in the layout: run `sadik leave`"),
    ],
)
def test_only_a_member_that_is_down_and_holds_no_data_is_removed(
    name: str, seen: dict[str, bool], reason: str
) -> None:
    """A node that is up can leave by itself, and its data must have been rebalanced first."""
    table = MemberTable([member()])
    before = table.export()
    with pytest.raises(InvalidRequest, match=reason):
        removed(table, name, **seen)
    assert table.export() == before


def test_only_an_extra_process_adds_a_field_to_its_record() -> None:
    """Older versions drop unknown fields and encode all of their own, so any other encoding would never
    converge."""
    plain = Member(NodeId("n1"), 1, 1, 1, host="h", zone="z")
    extra_process = msgspec.structs.replace(plain, node=NodeId("n1~2"), shared=("h:1", "h:2"))
    table = MemberTable()
    table.merge(MemberTable([plain, extra_process]).export())
    fields = [1, 1, 1, "alive", "", "", "", "h", "z", 100, 0, []]
    assert msgspec.msgpack.decode(table.export()) == [["n1", *fields], ["n1~2", *fields, ["h:1", "h:2"]]]
