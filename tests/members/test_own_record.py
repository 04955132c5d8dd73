"""A node's own member record: it overrides those of earlier incarnations, and yields to another process."""

from __future__ import annotations

import pytest

from sadik.errors import WrongFormat
from sadik.ids import NodeId
from sadik.members.bootstrap import NodeInfo
from sadik.members.own_record import OwnRecord
from sadik.members.state import (
    MemberTable,
    refusal,
)
from tests.clocks import HandClock
from tests.members.layouts import member, removed


def own_record(table: MemberTable, directory: int) -> OwnRecord:
    """A process of amber that starts with this table."""
    info = NodeInfo(
        cluster="test",
        cluster_id="c" * 32,
        node=NodeId("amber"),
        directory=directory,
        actor=70 + directory,
        founder=False,
        partitions=16,
        hash="blake3-128",
        host="h1",
        zone="z1",
        capacity=100,
    )
    return OwnRecord(info, table, HandClock())


def test_the_process_of_a_removed_node_is_refused_and_stops() -> None:
    """It was only cut off, or was started again from its old directory."""
    peer_table, own_table = MemberTable(), MemberTable()
    own = own_record(own_table, directory=1)
    peer_table.merge(own_table.export())
    removed(peer_table)
    assert "left the cluster for good" in refusal(peer_table.get(NodeId("amber")), 1)
    own_table.merge(peer_table.export())
    own.defend()
    assert "left the cluster for good" in own.fault
    with pytest.raises(WrongFormat, match="left the cluster for good"):
        own_record(own_table, directory=1)


def test_a_node_that_was_replaced_while_it_was_removed_stays() -> None:
    """The operator removed the old directory, and another node has already admitted the new one."""
    peer_table, own_table = MemberTable([member(directory=1)]), MemberTable([member(directory=1)])
    own = own_record(own_table, directory=2)
    removed(peer_table)
    own_table.merge(peer_table.export())
    own.defend()
    assert own.fault == ""
    assert peer_table.merge(own_table.export())
    assert peer_table.get(NodeId("amber")) == own.record
    assert (own.record.state, own.record.former) == ("alive", (1,))


def test_only_a_permanent_refusal_of_this_node_is_a_fault() -> None:
    own = own_record(MemberTable(), directory=1)
    for reason in ("more than 1000 nodes", refusal(removed(MemberTable([member("birch")]), "birch"), 1)):
        own.on_refused(reason)
        assert own.fault == ""
    own.on_refused("node amber has left the cluster for good; it may come back on an empty directory")
    assert own.fault.startswith("node amber has left")
