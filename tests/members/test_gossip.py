"""The gossip protocol without a network: convergence in rounds, and message sizes."""

from __future__ import annotations

import math
import random

import msgspec
import numpy as np
import pytest

from sadik.comms.messages import decoded
from sadik.errors import ProtocolError
from sadik.hashing.digest import BLAKE3
from sadik.ids import NodeId
from sadik.members.gossip import Gossip, GossipMessage
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.levels import LEVEL
from sadik.members.membership import QUIET_MAX
from sadik.members.rebalancing_reports import RebalancingReport, RebalancingReports
from sadik.members.records import MEMBERS_MAX
from sadik.members.staging import LayoutState
from sadik.members.state import Member, MemberTable, raised
from sadik.members.summary import RECORDS_MAX, SLOTS
from tests.members.cluster import SharedWords

ROUNDS_PER_LOG = 2
"""k: the rounds that 50 nodes may take, in units of log2 of their number. A push-pull round more than doubles
the nodes that know an update. The second half covers the nodes that chance leaves for last."""
HERE, THERE = NodeId("here"), NodeId("there")


def exchange(asker: Gossip, answerer: Gossip, here: NodeId = HERE, there: NodeId = THERE) -> list[int]:
    """Gossip between two nodes until they agree, as the service does. Return the size of each message."""
    sizes: list[int] = []
    quiet = 0
    while True:
        request = asker.message(there)
        answerer.learn(here, decoded(request, GossipMessage))
        answer = answerer.message(here)
        sizes += [len(request), len(answer)]
        learned = asker.learn(there, decoded(answer, GossipMessage))
        quiet = 0 if learned.has_progress else quiet + 1
        if learned.agrees or quiet == QUIET_MAX:
            return sizes


class Peer:
    """A node that knows itself and the seed."""

    def __init__(self, number: int, seed: Member | None) -> None:
        self.record = Member(NodeId(f"n{number:02}"), number, 1, number, host="h", zone="z")
        self.table = MemberTable([self.record, seed] if seed else [self.record])
        self.gossip = Gossip([self.table])

    def others(self) -> list[str]:
        return [record.node for record in self.table.records() if record.node != self.record.node]


def rounds_until_equal(peers: dict[str, Peer], rng: random.Random) -> int:
    """In each round, every node gossips with one random node that it knows."""
    rounds = 0
    while len({peer.table.digest() for peer in peers.values()}) > 1:
        rounds += 1
        for name in sorted(peers, key=lambda _: rng.random()):
            others = peers[name].others()
            if others:
                other = rng.choice(others)
                exchange(peers[name].gossip, peers[other].gossip, NodeId(name), NodeId(other))
    return rounds


@pytest.mark.parametrize("seed", range(20))
def test_fifty_members_agree_within_two_log_rounds(seed: int) -> None:
    """M1: all join at once through one seed; then one of them changes; then ten of them do."""
    rng = random.Random(seed)
    first = Peer(0, None)
    peers = {first.record.node: first}
    for number in range(1, 50):
        peer = Peer(number, first.record)
        peers[peer.record.node] = peer
    allowed = ROUNDS_PER_LOG * math.ceil(math.log2(len(peers)))
    assert rounds_until_equal(peers, rng) <= allowed
    assert len(first.table) == 50
    for changing in (1, 10):
        for name in rng.sample(sorted(peers), changing):
            peer = peers[name]
            peer.record = raised(peer.record, peer.record)
            peer.table.put(peer.record)
        assert rounds_until_equal(peers, rng) <= allowed


def test_equal_nodes_exchange_digests_only() -> None:
    """An idle cluster gossips forever, so each round must cost almost nothing."""
    tables = [MemberTable(Peer(number, None).record for number in range(50)) for _ in range(2)]
    sizes = exchange(Gossip([tables[0]]), Gossip([tables[1]]))
    assert len(sizes) == 2
    assert max(sizes) < 50


def test_one_exchange_synchronizes_both_sides() -> None:
    """Push-pull gossip: an update need not wait until the other node initiates an exchange."""
    mine, theirs = SharedWords("words", "a"), SharedWords("words", "b")
    exchange(Gossip([mine]), Gossip([theirs]))
    assert mine.words == theirs.words == {"a", "b"}


@pytest.mark.parametrize("size", [10, 10_000])
def test_a_change_costs_the_same_in_a_table_of_any_length(size: int) -> None:
    """It takes one message and its answer, whichever of the two nodes has changed."""
    words = [f"word-{number:06}" for number in range(size)]
    mine, theirs = SharedWords("words", *words), SharedWords("words", *words)
    here, there = Gossip([mine]), Gossip([theirs])
    exchange(here, there)
    for word, changed in (("new-1", mine), ("new-2", theirs)):
        changed.add(word)
        sizes = exchange(here, there)
        assert len(sizes) == 2
        assert max(sizes) < 80
        assert mine.words == theirs.words == {*words, word, "new-1"}


@pytest.mark.parametrize("count", [30, 200])
def test_a_change_costs_the_same_with_any_number_of_nodes(count: int) -> None:
    """The changes are to a member, a rebalancing report, and the staged changes of a large layout."""
    names = [NodeId(f"n{number:03}") for number in range(count)]
    members = [Member(name, 1, 1, 1, host=name, zone="z") for name in names]
    nodes = tuple(LayoutNode(name, name, "z") for name in names)
    assignment = np.arange(3 * 16_384, dtype=np.uint16).reshape(-1, 3) % count
    layout = Layout(7, 16_384, 3, nodes, assignment)
    here, there = [(MemberTable(members), RebalancingReports(), LayoutState(layout)) for _ in range(2)]
    for reports in (here[1], there[1]):
        for name in names:
            reports.put(RebalancingReport(name, 1, 1, 28))
    sides = Gossip(here), Gossip(there)
    exchange(*sides)
    here[0].put(raised(members[7], members[7]))
    assert max(exchange(*sides)) < 250
    here[1].put(RebalancingReport(names[7], 1, 2, 30))
    assert max(exchange(*sides)) < 250
    here[2].stage(LayoutChange("leave", names[7]))
    assert max(exchange(*sides)) < 250
    assert [table.digest() for table in here] == [table.digest() for table in there]
    assert there[2].staged == here[2].staged


def test_a_returning_node_gets_what_it_lacks_in_bounded_messages() -> None:
    """Each side lacks more records than fit into one message. The common records are not sent in full."""
    common = [f"common-{number:05}" for number in range(20_000)]
    mine = SharedWords("words", *common, *(f"mine-{number:04}" for number in range(1000)))
    theirs = SharedWords("words", *common, *(f"theirs-{number:04}" for number in range(2000)))
    sizes = exchange(Gossip([mine]), Gossip([theirs]))
    assert mine.words == theirs.words
    assert len(mine.words) == 23_000
    # The common records of a few differing slots are sent too. The slot digests take about 2 KB.
    assert max(sizes) < 8 * SLOTS + 20 * RECORDS_MAX + 100


@pytest.mark.parametrize("seed", range(20))
def test_lost_messages_delay_agreement_and_do_not_prevent_it(seed: int) -> None:
    """A node may believe that it has sent an update which never arrived."""
    rng = random.Random(seed)
    tables = [SharedWords("words"), SharedWords("words")]
    sides = [Gossip([table]) for table in tables]
    names = [HERE, THERE]
    for step in range(60):
        rng.choice(tables).add(f"word-{step}")
        asker = rng.randrange(2)
        request = sides[asker].message(names[1 - asker])
        if rng.random() < 0.5:
            sides[1 - asker].learn(names[asker], decoded(request, GossipMessage))
            answer = sides[1 - asker].message(names[asker])
            if rng.random() < 0.5:
                sides[asker].learn(names[1 - asker], decoded(answer, GossipMessage))
    exchange(*sides)
    assert tables[0].words == tables[1].words == {f"word-{step}" for step in range(60)}


def test_tables_that_only_one_side_has_are_ignored() -> None:
    """A newer version may gossip more tables, and still agrees with an older one on the rest."""
    here = Gossip([mine := SharedWords("words", "a"), SharedWords("news", "x")])
    there = Gossip([theirs := SharedWords("words", "b")])
    exchange(here, there)
    assert mine.words == theirs.words
    assert len(exchange(here, there)) == 2


def test_a_table_that_cannot_be_merged_does_not_block_the_others() -> None:
    """A bug in one table, or a full disk, must not keep the members and the layout from converging."""
    for bad in (b"\xff", b"full"):
        odd, good = SharedWords("odd", "x"), SharedWords("good", "g")
        here = Gossip([odd, good])
        odd.export = lambda keys=None, bad=bad: bad  # type: ignore[method-assign]
        there = Gossip([SharedWords("odd"), target := SharedWords("good")])
        message = msgspec.msgpack.decode(here.message(THERE))
        message[1] = {"odd": odd.export(), "good": good.export()}
        learned = there.learn(HERE, decoded(msgspec.msgpack.encode(message), GossipMessage))
        assert learned.changed == ("good",)
        assert [text.split(":")[0] for text in learned.rejected] == ["odd"]
        assert target.words == {"g"}
        # The exchange must end, although the broken table never converges.
        assert len(exchange(here, there)) < 10


def test_the_bytes_of_messages_never_change() -> None:
    """Nodes of two versions gossip with each other during an upgrade, so fields keep their positions."""
    record = Member(
        NodeId("n"),
        1,
        2,
        3,
        "left",
        "a:1",
        "a:2",
        "a:3",
        host="h",
        zone="z",
        capacity=4,
        changed_ms=5,
        former=(6,),
    )
    table = MemberTable([record])
    export = b"\x91\x9d\xa1n\x01\x02\x03\xa4left\xa3a:1\xa3a:2\xa3a:3\xa1h\xa1z\x04\x05\x91\x06"
    assert table.export() == table.export([b"n"]) == export
    fingerprint = BLAKE3.digest(export[1:])
    assert table.digest() == fingerprint
    name = b"\x81\xa7members"
    gossip = Gossip([table])
    level, health = bytes([LEVEL]), b"\x07\xc2"
    expected = b"\x99\x80\x80" + name + b"\xc4\x10" + fingerprint + b"\x80" + level + health + b"\xc0\x80"
    assert gossip.message(THERE, 7) == expected

    # The message to a node whose slots all differ.
    gossip.learn(
        THERE, decoded(msgspec.msgpack.encode([{}, {}, {"members": b""}, {"members": b""}]), GossipMessage)
    )
    message = msgspec.msgpack.decode(gossip.message(THERE), type=GossipMessage)
    assert message.exports == {"members": export}
    slot = BLAKE3.digest(b"n")[0]
    assert message.slots["members"] == bytes(8 * slot) + fingerprint[:8] + bytes(8 * (SLOTS - slot - 1))


def test_the_member_table_has_a_size_limit() -> None:
    """A new record beyond the limit is refused, even if it arrives together with known ones."""
    records = [Member(NodeId(f"n{number}"), 1, 1, 1, host="h", zone="z") for number in range(MEMBERS_MAX + 1)]
    table = MemberTable(records[:-1])
    with pytest.raises(ProtocolError, match="more than"):
        table.merge(msgspec.msgpack.encode(records[-2:]))
    assert not table.merge(msgspec.msgpack.encode(records[-3:-1]))


def test_a_newer_version_may_add_fields() -> None:
    """They come last; an older node reads what it knows."""
    longer = msgspec.msgpack.encode([[*("n", 1, 2, 3, "alive", "", "", "", "h", "z", 4, 5), [], None, "new"]])
    table = MemberTable()
    assert table.merge(longer)
    assert table.records()[0].capacity == 4
