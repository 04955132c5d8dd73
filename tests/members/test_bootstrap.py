"""How a node joins its cluster, and when it must refuse to start."""

from __future__ import annotations

import logging
from types import SimpleNamespace

import pytest

from sadik.comms.dial import Dial
from sadik.comms.link import HANDSHAKE_TOO_LONG
from sadik.errors import CorruptRecord, ProtocolError
from sadik.ids import NodeId
from sadik.members.bootstrap import (
    ALIVE,
    LAYOUT,
    MEMBERS,
    WARNING_ATTEMPTS,
    SeedLinks,
    away_ms,
    decode_answer,
    encode_alive,
    open_members,
)
from sadik.members.state import Member, MemberTable
from sadik.settings import Address
from tests.clocks import NOON, HandClock
from tests.members.cluster import CLUSTER_ID, Disk, Runner, ask_seeds, settle
from tests.network import ScriptedNetwork, run

AMBER, BIRCH = NodeId("amber"), NodeId("birch")


def stored_state(*nodes: NodeId, alive_ms: int = NOON, state: str = "alive") -> dict[str, bytes]:
    """The system values that a node with these members has on its disk."""
    table = MemberTable(
        Member(node, 1, 1, 1, state=state, host="h", zone="z")  # type: ignore[arg-type]
        for node in nodes
    )
    return {MEMBERS: table.export(), ALIVE: encode_alive(alive_ms)}


def test_a_new_node_learns_its_cluster_and_members_from_a_seed() -> None:
    """It starts with the cluster's id, and links to all members without a round of gossip."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        seed = Runner(network, "amber", port=100, clock=clock, founder=True)
        answer = await ask_seeds(network, (77, 100))
        assert (answer.cluster, answer.cluster_id) == ("test", CLUSTER_ID)
        assert (answer.partitions, answer.hash, answer.replicas) == (16, "blake3-128", 3)
        disk = Disk()
        disk.update(answer.stored())
        joiner = Runner(network, "fern", port=900, clock=clock, disk=disk)
        assert joiner.members.view.nodes == ("amber",)
        await settle()
        assert sorted(joiner.end.links) == ["amber"]
        for runner in (seed, joiner):
            await runner.members.stop()

    run(scenario())


def test_a_seed_that_is_not_there_yet_is_asked_again(caplog: pytest.LogCaptureFixture) -> None:
    """All nodes of a cluster may be started at once, in any order."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        seeds: list[Runner] = []

        def on_wait(attempt: int) -> None:
            if attempt == WARNING_ATTEMPTS + 5:
                seeds.append(Runner(network, "amber", port=100, clock=clock, founder=True))

        with caplog.at_level(logging.INFO):
            answer = await ask_seeds(network, (100,), on_wait)
        assert answer.cluster_id == CLUSTER_ID
        # The node logs what it waits for, but not at every attempt, and warns only after a long wait.
        records = [record for record in caplog.records if "no seed belongs" in record.getMessage()]
        assert [record.levelname for record in records] == ["INFO", "WARNING"]
        for record in records:
            assert record.getMessage().endswith("this node waits for 127.0.0.1:100 (not reached)")
        await seeds[0].members.stop()

    run(scenario())


def test_a_seed_that_knows_no_layout_yet_is_asked_again() -> None:
    """A node that is still joining cannot describe the cluster."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        waiting = Runner(network, "birch", port=101, clock=clock, seeds=(100,))
        founders: list[Runner] = []

        def on_wait(attempt: int) -> None:
            if attempt == 3:
                founders.append(Runner(network, "amber", port=100, clock=clock, founder=True))

        answer = await ask_seeds(network, (101,), on_wait)
        assert answer.cluster_id == CLUSTER_ID
        assert len(open_members(answer.stored())) == 2
        for runner in (waiting, *founders):
            await runner.members.stop()

    run(scenario())


@pytest.mark.parametrize("data", [b"", b"\x90", b"garbage"])
def test_a_malformed_join_answer_is_refused(data: bytes) -> None:
    """No cluster parameter may be guessed."""
    with pytest.raises(ProtocolError):
        decode_answer(data)


def test_absence_counts_from_the_last_time_alive() -> None:
    """The absence determines whether the node may have missed deletes."""
    assert away_ms(stored_state(AMBER, BIRCH), AMBER, NOON + 5000) == 5000
    assert away_ms({}, AMBER, NOON) == 0


def test_a_node_without_others_is_never_away() -> None:
    """A one-node cluster may be stopped for a year, because no other node can delete anything meanwhile."""
    assert away_ms(stored_state(AMBER), AMBER, NOON + 5000) == 0
    assert away_ms(stored_state(BIRCH, state="left"), AMBER, NOON + 5000) == 0


def test_a_clock_that_went_back_counts_as_no_absence() -> None:
    """The absence is then unknown, and refusing to start without a reason would be worse."""
    assert away_ms(stored_state(AMBER, BIRCH, alive_ms=NOON + 9), AMBER, NOON) == 0


@pytest.mark.parametrize("name", [MEMBERS, ALIVE])
def test_unreadable_members_or_last_alive_time_are_reported(name: str) -> None:
    """Starting with partial state could readmit a node that must stay out."""
    with pytest.raises(CorruptRecord):
        away_ms({**stored_state(AMBER, BIRCH), name: b"\xff"}, AMBER, NOON)


def test_members_and_layout_that_cannot_be_read_stop_the_start() -> None:
    """They determine which nodes are admitted, and which hold each partition."""

    async def scenario() -> None:
        with pytest.raises(CorruptRecord):
            open_members({MEMBERS: b"\xff"})
        disk = Disk()
        disk[LAYOUT] = b"\xff"
        with pytest.raises(CorruptRecord, match="layout"):
            Runner(ScriptedNetwork(), "amber", port=100, clock=HandClock(), disk=disk)

    run(scenario())


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("cannot be reached: Connection refused", ""),
        ("rejected this node: no secret", "rejected this node: no secret"),
        (HANDSHAKE_TOO_LONG, "the handshake took too long, is it the --peer address of a node?"),
    ],
)
def test_a_waiting_node_reports_why_a_seed_does_not_answer(reason: str, expected: str) -> None:
    """A wrong secret, or the address of the Redis port, must not look like a node that has yet to start."""
    seed = Address("127.0.0.1", 100)
    links = SimpleNamespace(_introductions={seed: Dial(seed, 0, NodeId(""), 0, reason=reason)})
    assert SeedLinks.failure_at(links, seed) == expected  # type: ignore[arg-type]
    assert SeedLinks.failure_at(links, Address("127.0.0.1", 101)) == ""  # type: ignore[arg-type]
