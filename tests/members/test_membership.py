"""Membership over simulated links: joins, restarts, cuts, duplicates, leaving, commits."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from sadik.comms.messages import Kind, encode
from sadik.comms.transport import Identity
from sadik.errors import InvalidRequest, ProtocolError, QuorumMissed, Unavailable, WrongFormat
from sadik.ids import NodeId
from sadik.members import gossip, ordering
from sadik.members.bootstrap import JoinRequest, decode_answer, encode_alive, open_layout
from sadik.members.layout_change import LayoutChange
from sadik.members.levels import LEVEL
from sadik.members.membership import ALIVE_INTERVAL_MS, SEED_ROUNDS, SPREAD_PEERS, TASKS_MAX, Membership
from sadik.members.persistence import ALIVE
from sadik.members.staging import LayoutState
from sadik.members.state import DEAD_AFTER_MS
from sadik.members.view import View
from tests.clocks import NOON, HandClock
from tests.members.cluster import (
    CLUSTER_ID,
    NAMES,
    Disk,
    End,
    Runner,
    SharedWords,
    agreed,
    committed,
    ended,
    idle,
    moved,
    settle,
    started,
)
from tests.network import ScriptedNetwork, run


def test_nodes_that_know_a_seed_discover_and_link_to_all_members() -> None:
    """Dynamo 4.8.1: gossip introduces every node to every other. Only a seed is configured."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        network.delay = lambda: 0.00075
        runners = await started(5, clock=clock, network=network)
        for runner in runners:
            assert runner.states == dict.fromkeys(NAMES, "alive")
            assert sorted(runner.end.links) == sorted(set(NAMES) - {runner.members.me})
            assert runner.members.state.layout.version == 1
        shown = {member["node"]: member for member in runners[1].members.members()}["amber"]
        assert (shown["in_layout"], shown["peer"], shown["round_trip_ms"]) == (True, "127.0.0.1:100", 1.5)
        assert runners[1].members.statistics().members == runners[1].members.statistics().live == 5
        await ended(*runners)

    run(scenario())


def test_joining_changes_no_layout() -> None:
    """Dynamo 4.8.1: a new member holds no data until an administrator commits it to the layout."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        for runner in runners:
            assert runner.members.view.nodes == ("amber",)
        assert runners[1].members.view.me == -1
        await ended(*runners)

    run(scenario())


def test_a_staged_layout_is_committed_and_spreads_at_once() -> None:
    """A change is pushed to other nodes without waiting for a round. Labels come from the member records."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        views: list[View] = []
        runners[2].members.subscribe(views.append)
        first = runners[0].members
        for name in NAMES[1:3]:
            first.stage(LayoutChange("join", NodeId(name)))
        await idle(*runners)
        assert [change.node for change in runners[2].members.state.staged] == ["birch", "cedar"]
        layout = await first.commit(first.plan())
        await idle(*runners)
        assert layout.version == 2
        assert [(node.node, node.host, node.zone) for node in layout.nodes] == [
            (name, name, "z1") for name in NAMES[:3]
        ]
        for runner in runners:
            assert runner.members.state.layout == layout
            assert runner.members.state.staged == ()
            assert runner.members.view.up == (True, True, True)
        assert views[-1] is runners[2].members.view
        assert [view.number for view in views] == sorted({view.number for view in views})
        await ended(*runners)

    run(scenario())


def test_a_cluster_may_be_founded_to_wait_for_its_first_layout() -> None:
    """No node holds data before the first commit, which needs no votes. A restart does not change that."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        first = Runner(network, "amber", port=100, clock=clock, founder=True, await_layout=True)
        await ended(first)
        await first.end.crash()
        first = Runner(network, "amber", port=100, clock=clock, founder=True, disk=first.disk)
        second = Runner(network, "birch", port=101, clock=clock, seeds=(100,))
        await agreed([first, second])
        assert [runner.members.view.nodes for runner in (first, second)] == [(), ()]
        for runner in (first, second):
            first.members.stage(LayoutChange("join", runner.members.me))
        layout = await first.members.commit(first.members.plan())
        assert (layout.version, layout.names) == (2, ("amber", "birch"))
        await idle(first, second)
        assert second.members.view.nodes == layout.names
        await ended(first, second)

    run(scenario())


def test_only_the_founder_may_commit_the_first_layout() -> None:
    """It needs no votes, so nodes that cannot reach each other would each create one and accept writes."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        first = Runner(network, "amber", port=100, clock=clock, founder=True, await_layout=True)
        second = Runner(network, "birch", port=101, clock=clock, seeds=(100,))
        await agreed([first, second])
        second.members.stage(LayoutChange("join", second.members.me))
        with pytest.raises(QuorumMissed, match="founded the cluster"):
            await second.members.commit(second.members.plan())
        # Force is for the case that the founder is permanently gone.
        assert (await second.members.commit(second.members.plan(), force=True)).names == ("birch",)
        await ended(first, second)

    run(scenario())


def test_only_members_are_staged() -> None:
    """A typo must not assign a share of the data to a node that does not exist."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        (first,) = await started(1, clock=clock, network=network)
        for change in (
            LayoutChange("join", NodeId("brich")),
            LayoutChange("replace", NodeId("amber"), other=NodeId("x")),
        ):
            with pytest.raises(InvalidRequest, match="not a member"):
                first.members.stage(change)
        await ended(first)

    run(scenario())


def test_a_failed_node_remains_a_member() -> None:
    """Dynamo 4.8.1: each node detects failures by itself, and a down node stays in the layout."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        first, second, third = runners
        view_numbers: list[int] = []
        first.members.subscribe(lambda view: view_numbers.append(view.number))
        await first.end.cut(third.end)
        assert first.members.view.up == (True, True, False)
        assert first.states["cedar"] == "suspect"
        assert second.states["cedar"] == "alive"
        clock.pass_ms(DEAD_AFTER_MS)
        assert first.states["cedar"] == "dead"
        assert first.members.statistics().live == 2
        await first.members.round()
        assert first.members.state.layout.names == NAMES[:3]
        network.heal()
        await agreed(runners)
        assert first.states["cedar"] == "alive"
        assert first.members.view.up == (True, True, True)
        assert len(view_numbers) == 2
        await ended(*runners)

    run(scenario())


def test_a_restart_keeps_the_state_and_raises_the_incarnation() -> None:
    """M3: members and layout persist. The incarnation rises, even with a wall clock set back ten years."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        await committed(runners)
        before = runners[0].members.member(NodeId("cedar"))
        assert before is not None
        await runners[2].members.stop()
        await runners[2].end.crash()
        clock.offset_ms -= 10 * 365 * 24 * 3_600_000
        restarted = Runner(network, "cedar", port=102, clock=clock, disk=runners[2].disk, actor=99)
        # Before it has any link, it knows its stored members, and dials them itself.
        assert restarted.members.view.nodes == NAMES[:3]
        assert restarted.members.view.up == (False, False, True)
        assert sorted(restarted.end.wanted) == ["amber", "birch"]
        runners[2] = restarted
        await agreed(runners)
        after = runners[0].members.member(NodeId("cedar"))
        assert after is not None
        assert after.incarnation > before.incarnation
        assert (after.actor, after.directory) == (99, 102)
        assert restarted.members.statistics().rivals == 0
        await ended(*runners)

    run(scenario())


def test_a_restored_backup_raises_its_incarnation_above_the_one_that_the_cluster_saw() -> None:
    """M3: with its old incarnation, the cluster would ignore its record forever."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        backup = Disk()
        backup.update(runners[1].disk)
        for actor in (50, 51, 52):
            await runners[1].end.crash()
            await runners[1].members.stop()
            runners[1] = Runner(network, "birch", port=101, clock=clock, disk=runners[1].disk, actor=actor)
            await agreed(runners)
        await runners[1].end.crash()
        await runners[1].members.stop()
        runners[1] = Runner(network, "birch", port=101, clock=clock, disk=backup, actor=60)
        await agreed(runners)
        record = runners[0].members.member(NodeId("birch"))
        assert record is not None
        assert record.actor == 60
        assert runners[1].members.statistics().rivals == 1
        assert runners[1].members.fault == ""
        await ended(*runners)

    run(scenario())


def test_a_second_process_of_a_live_id_is_refused() -> None:
    """M4, Z5: a cloned directory has the same node id and directory number. Only the actor differs."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        clone = Runner(
            network, "cedar", port=999, clock=clock, disk=Disk(), directory=102, actor=5, seeds=(100,)
        )
        await settle()
        assert clone.end.links == {}
        assert "duplicate" in clone.end.refusals[0]
        assert runners[0].end.links["cedar"] == runners[2].end.transport.identity
        await ended(*runners, clone)

    run(scenario())


def test_one_of_two_duplicate_processes_stops_even_if_they_share_no_peer() -> None:
    """M4: each is linked to a different node, and gossip carries each one's record to the other."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        first = Runner(network, "amber", port=100, clock=clock, founder=True)
        second = Runner(network, "birch", port=101, clock=clock, seeds=(100,))
        real = Runner(network, "cedar", port=102, clock=clock, actor=1, seeds=(100,))
        clone = Runner(network, "cedar", port=103, clock=clock, directory=102, actor=2, seeds=(101,))
        faults: list[str] = []
        clone.members.on_fault = faults.append
        for _ in range(40):
            await settle()
            for runner in (first, second, real, clone):
                await runner.members.round()
            await idle(first, second, real, clone)
        assert "duplicate" in clone.members.fault
        assert faults == [clone.members.fault]
        assert real.members.fault == ""
        await ended(first, second, real, clone)

    run(scenario())


def test_a_node_that_has_left_cannot_return_with_its_old_directory() -> None:
    """M3, Z26: no node admits its directory or an old copy of it. A new directory may join."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        leaver = runners[2]
        old = Disk()
        old.update(leaver.disk)
        await leaver.members.leave()
        await agreed(runners)
        assert runners[0].states["cedar"] == "left"
        for runner in runners[:2]:
            await runner.members.round()
            assert "cedar" not in runner.end.links
            assert "cedar" not in runner.end.wanted
        await leaver.end.crash()
        await leaver.members.stop()
        with pytest.raises(WrongFormat, match="left the cluster"):
            Runner(network, "cedar", port=102, clock=clock, disk=leaver.disk)
        old_copy = Runner(network, "cedar", port=102, clock=clock, disk=old, actor=77)
        await settle()
        assert old_copy.end.links == {}
        assert old_copy.end.refusals
        assert all("left the cluster" in reason for reason in old_copy.end.refusals)
        await old_copy.end.crash()
        await old_copy.members.stop()
        fresh = Runner(network, "cedar", port=102, clock=clock, directory=202, seeds=(100,))
        await agreed([*runners[:2], fresh])
        assert runners[1].states["cedar"] == "alive"
        await ended(runners[0], runners[1], fresh)

    run(scenario())


def test_a_departed_node_that_was_readmitted_is_expelled_again() -> None:
    """M3: it may connect to a node that has not yet heard that it left. Its record loses, and its link
    closes."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        old = Disk()
        old.update(runners[2].disk)
        await runners[0].end.cut(runners[1].end)
        await runners[2].end.cut(runners[1].end)
        await runners[2].members.leave()
        await runners[2].end.crash()
        await runners[2].members.stop()
        old_copy = Runner(
            network, "cedar", port=302, clock=clock, disk=old, directory=102, actor=77, seeds=(101,)
        )
        await settle()
        assert "cedar" in runners[1].end.links
        await idle(*runners[:2], old_copy)
        network.heal()
        for _ in range(4):
            await settle()
            for runner in (*runners[:2], old_copy):
                await runner.members.round()
            await idle(*runners[:2], old_copy)
        assert [runner.states["cedar"] for runner in runners[:2]] == ["left", "left"]
        assert "cedar" not in {**runners[0].end.links, **runners[1].end.links}
        assert any("left the cluster" in reason for reason in old_copy.end.refusals)
        await ended(*runners[:2], old_copy)

    run(scenario())


def test_a_node_in_the_layout_cannot_leave() -> None:
    """Leaving while it still holds data would amount to a failure."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        await committed(runners)
        with pytest.raises(InvalidRequest, match="in the layout"):
            await runners[1].members.leave()
        first = runners[0].members
        first.stage(LayoutChange("leave", NodeId("birch")))
        await first.commit(first.plan())
        with pytest.raises(InvalidRequest, match="still transferring its data"):
            await runners[1].members.leave()
        await moved(*runners)
        await runners[1].members.leave()
        assert runners[0].states["birch"] == "left"
        await ended(*runners)

    run(scenario())


def test_leaving_without_reaching_another_node_is_reported() -> None:
    """An operator who switched the machine off now would leave a dead member behind."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        await runners[0].end.cut(runners[1].end)
        with pytest.raises(Unavailable, match="any other node") as caught:
            await runners[1].members.leave()
        assert caught.value.maybe_applied
        assert runners[1].states["birch"] == "left"
        network.heal()
        await settle()
        await idle(*runners)
        assert runners[0].states["birch"] == "left"
        await ended(*runners)

    run(scenario())


@pytest.mark.parametrize(
    ("identity", "reason"),
    [
        (Identity("test", "d" * 32, NodeId("x"), 1, 1), "not dddd"),
        (Identity("other", CLUSTER_ID, NodeId("x"), 1, 1), "not other"),
        (Identity("other", "", NodeId("x"), 1, 0), "not other"),
        (Identity("test", CLUSTER_ID, NodeId("amber"), 1, 1), "own id"),
        (Identity("test", "", NodeId("birch"), 1, 0), "duplicate"),
        (Identity("test", CLUSTER_ID, NodeId("x"), 1, 1), ""),
        (Identity("test", "", NodeId("x"), 1, 0), ""),
        (Identity("", "", NodeId("x"), 1, 0), ""),
    ],
)
def test_a_refused_peer_gets_the_reason(identity: Identity, reason: str) -> None:
    """Two clusters that meet through a wrong seed list must not merge. A node without a cluster may join."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        refusal = runners[0].members.admit(identity)
        assert reason in refusal
        assert bool(reason) == bool(refusal)
        await ended(*runners)

    run(scenario())


def test_a_node_without_an_identity_record_is_not_a_member() -> None:
    """It may send JOIN and nothing else. It holds no data, whatever the layout says about its id."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        await committed(runners)
        await runners[1].end.crash()
        joiner = End(network, Identity("test", "", NodeId("birch"), 5, 0), 500)
        await joiner.transport.start()
        joiner.transport.introduce(runners[0].end.address)
        await settle()
        assert "amber" in joiner.links
        assert runners[0].members.view.up == (True, False)
        for kind in (Kind.GOSSIP, Kind.VOTE):
            with pytest.raises(InvalidRequest, match="not a member"):
                await joiner.call(NodeId("amber"), kind, b"", timeout_ms=1)
        await ended(*runners)

    run(scenario())


def test_a_malformed_gossip_message_is_refused() -> None:
    """A peer's bytes are validated before they are used."""

    async def scenario() -> None:
        runners = await started(2, clock=HandClock(), network=ScriptedNetwork())
        with pytest.raises(ProtocolError):
            await runners[1].end.call(NodeId("amber"), Kind.GOSSIP, b"\x93garbage", timeout_ms=1000)
        await agreed(runners)
        await ended(*runners)

    run(scenario())


def test_a_wiped_node_rejoins_with_a_new_directory() -> None:
    """The node keeps its id after losing its disk. It is admitted, and its old disk is refused if it
    returns."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        old = Disk()
        old.update(runners[2].disk)
        await runners[2].end.crash()
        await runners[2].members.stop()
        answer = decode_answer(
            runners[0].members._on_join(NodeId("cedar"), encode(JoinRequest(NodeId("cedar"), LEVEL)))
        )
        empty = Disk()
        empty.update(answer.stored())
        runners[2] = Runner(network, "cedar", port=102, clock=clock, disk=empty, directory=777, seeds=(100,))
        await agreed(runners)
        record = runners[1].members.member(NodeId("cedar"))
        assert record is not None
        assert (record.directory, record.former) == (777, (102,))
        await runners[2].end.crash()
        stale = Runner(
            network, "cedar", port=402, clock=clock, disk=old, directory=102, actor=3, seeds=(100,)
        )
        await settle()
        assert stale.end.links == {}
        assert "older life" in stale.end.refusals[0]
        await ended(*runners, stale)

    run(scenario())


def test_revert_spreads_like_a_change() -> None:
    """A change that one node has reverted must not be committed by another."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        runners[0].members.stage(LayoutChange("join", NodeId("birch")))
        await idle(*runners)
        assert runners[1].members.state.staged
        runners[1].members.revert()
        await idle(*runners)
        assert runners[0].members.state.staged == ()
        await ended(*runners)

    run(scenario())


def test_other_shared_tables_spread_with_the_same_gossip() -> None:
    """Buckets and future tables need no gossip protocol of their own."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        mine, theirs = SharedWords("words", "a"), SharedWords("words", "b")
        first = Runner(network, "amber", port=100, clock=clock, founder=True, shared=(mine,))
        second = Runner(network, "birch", port=101, clock=clock, seeds=(100,), shared=(theirs,))
        await agreed([first, second])
        assert mine.words == theirs.words == {"a", "b"}
        mine.add("c")
        first.members.local_change()
        await idle(first, second)
        assert "c" in theirs.words
        await ended(first, second)

    run(scenario())


def test_a_local_change_is_pushed_to_a_few_peers_in_one_message_each() -> None:
    """The peers' known digests show what they lack. The other nodes learn of it in gossip rounds."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(5, clock=clock, network=network)
        first = runners[0]
        await first.members.round()
        for runner in runners:
            await first.members._gossip_with(runner.members.me)
        first.end.calls.clear()
        first.members.stage(LayoutChange("join", NodeId("birch")))
        await idle(*runners)
        assert len(first.end.calls) == SPREAD_PEERS
        assert sum(bool(runner.members.state.staged) for runner in runners) == 1 + SPREAD_PEERS
        await agreed(runners)
        await ended(*runners)

    run(scenario())


def test_every_few_rounds_a_node_gossips_with_a_seed() -> None:
    """Dynamo 4.8.2: the seeds reunite the parts of a logically partitioned cluster."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(5, clock=clock, network=network)
        last = runners[4]
        while last.members.statistics().rounds % SEED_ROUNDS != SEED_ROUNDS - 1:
            await last.members.round()
        for _ in range(3):
            last.end.calls.clear()
            await last.members.round()
            assert [node for node, _, _ in last.end.calls] == ["amber"]
            for _ in range(SEED_ROUNDS - 1):
                await last.members.round()
        await ended(*runners)

    run(scenario())


def test_an_unresponsive_node_is_counted_as_failed_and_does_not_block_gossip() -> None:
    """A process that hangs keeps its link for a while, and gossip continues with the other nodes."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        runners[2].end._served_kinds[Kind.GOSSIP] = lambda *request: None
        clock.pass_ms(5000)
        assert runners[0].members.statistics().gossip_age_ms == 5000
        for _ in range(10):
            await runners[0].members.round()
        statistics = runners[0].members.statistics()
        assert statistics.failed > 0
        assert statistics.gossip_age_ms == 0
        await ended(*runners)

    run(scenario())


def test_rounds_do_not_pile_up() -> None:
    """With every node silent and a short interval, the number of pending calls is still bounded."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        members: Membership = runners[0].members
        held = asyncio.Event()

        async def hang(*_: object, **__: object) -> bytes:
            await held.wait()
            raise Unavailable("silent")

        runners[0].end.call = hang  # type: ignore[method-assign]
        for _ in range(TASKS_MAX):
            members._spawn(members.round)
        members._begin_round()
        await asyncio.sleep(0)
        # Those tasks, plus the one that schedules the rounds.
        assert len(members._tasks) == TASKS_MAX + 1
        held.set()
        await idle(*runners)
        await ended(*runners)

    run(scenario())


def stored_layout(runner: Runner) -> LayoutState:
    """The layout state that the next start would load."""
    return open_layout(runner.members.node_info, runner.disk)


def test_a_full_disk_delays_persistence_and_loses_nothing() -> None:
    """A node without free space stays a member, and stores its state as soon as it can."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        runners[1].disk.full = True
        runners[0].members.stage(LayoutChange("join", NodeId("birch")))
        await idle(*runners)
        assert stored_layout(runners[1]).digest() != runners[1].members.state.digest()
        runners[1].disk.full = False
        await runners[1].members.round()
        assert stored_layout(runners[1]).digest() == runners[1].members.state.digest()
        await ended(*runners)

    run(scenario())


def test_the_last_alive_time_is_stored_periodically_and_at_shutdown() -> None:
    """It decides whether a start is refused, but writing it every second would be too expensive."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        (only,) = await started(1, clock=clock, network=network)
        assert only.disk[ALIVE] == encode_alive(NOON)
        clock.pass_ms(ALIVE_INTERVAL_MS - 1)
        await only.members.round()
        assert only.disk[ALIVE] == encode_alive(NOON)
        clock.pass_ms(1)
        await only.members.round()
        assert only.disk[ALIVE] == encode_alive(NOON + ALIVE_INTERVAL_MS)
        clock.pass_ms(7)
        await ended(only)
        assert only.disk[ALIVE] == encode_alive(NOON + ALIVE_INTERVAL_MS + 7)

    run(scenario())


def test_idle_nodes_send_very_little_gossip() -> None:
    """A round between nodes with equal state costs about a hundred bytes each way."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(5, clock=clock, network=network)
        await committed(runners)
        await agreed(runners)
        for runner in runners:
            for node in sorted(runner.end.links):
                await runner.members._gossip_with(node)
        before = runners[0].members.statistics()
        for _ in range(10):
            await runners[0].members.round()
        after = runners[0].members.statistics()
        assert after.bytes_out - before.bytes_out < 10 * 110
        assert after.changes == before.changes
        await ended(*runners)

    run(scenario())


def test_a_large_layout_is_used_once_its_preference_lists_are_computed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Computing them takes seconds, and must not block the event loop."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(2, clock=clock, network=network)
        monkeypatch.setattr(ordering, "AT_ONCE_MAX", 16)
        waiting: list[tuple[Callable[[], object], Callable[[None], None]]] = []
        members = runners[0].members
        members._preferences._compute = lambda work, done: waiting.append((work, done))
        before = members.view
        members.stage(LayoutChange("join", runners[1].members.me))
        await members.commit(members.plan())
        assert members.state.layout.version == 2
        assert members.view.layout is before.layout
        (work, done), *others = waiting
        assert not others
        work()
        done(None)
        assert members.view.layout is members.state.layout
        await ended(*runners)

    run(scenario())


def test_a_returning_node_sends_no_requests_by_an_outdated_large_layout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Data may have moved meanwhile, so it treats the other nodes as down until the current layout is
    usable."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        runners = await started(3, clock=clock, network=network)
        first, second, third = (runner.members for runner in runners)
        first.stage(LayoutChange("join", second.me))
        first.stage(LayoutChange("join", third.me))
        await first.commit(first.plan())
        while not first.state.layout.is_settled:
            first.advance(first.state.layout)
        await agreed(runners)
        for runner in runners[:2]:
            await runner.end.cut(runners[2].end)
        first.stage(LayoutChange("weight", second.me, 50))
        await first.commit(first.plan())
        monkeypatch.setattr(ordering, "AT_ONCE_MAX", 16)
        waiting: list[tuple[Callable[[], object], Callable[[None], None]]] = []
        third._preferences._compute = lambda work, done: waiting.append((work, done))
        network.heal()
        await agreed(runners)
        assert third.view.layout is not third.state.layout
        assert third.view.up == (False, False, True)
        (work, done), *_ = waiting
        work()
        done(None)
        assert third.view.layout is third.state.layout
        assert third.view.up == (True, True, True)
        await ended(*runners)

    run(scenario())


def test_a_feature_waits_for_the_nodes_of_earlier_versions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Data that a node cannot read is not shared until it is upgraded. A down node's level is remembered."""

    async def scenario() -> None:
        network, clock = ScriptedNetwork(), HandClock()
        amber, birch, cedar = runners = await started(3, clock=clock, network=network)
        amber.members.check_level(LEVEL, "limits")
        monkeypatch.setattr(gossip, "LEVEL", LEVEL + 1)
        await cedar.members._gossip_with(amber.members.me)
        monkeypatch.undo()
        with pytest.raises(Unavailable, match=r"limits need a newer version of Sadik on node birch$"):
            amber.members.check_level(LEVEL + 1, "limits")
        birch.members.check_level(LEVEL, "limits")
        await cedar.end.crash()
        amber.members.check_level(LEVEL, "limits")
        await ended(*runners)

    run(scenario())
