"""Anti-entropy rounds: which node initiates each exchange, on the timer or on request, and the statistics."""

from __future__ import annotations

import asyncio

from sadik.comms.messages import encode
from sadik.errors import ProtocolError, SadikError, StorageFull, Unavailable
from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.view import View
from sadik.node.repair.anti_entropy.partners import shared_partitions
from sadik.node.repair.anti_entropy.rounds import CALL_TIMEOUT_MS, ERRORS_KEPT
from tests.members.layouts import layout_of, nodes_of
from tests.network import in_virtual_time
from tests.node.exchange_sides import (
    ExchangeCluster,
    run,
    single_value,
)


def test_rounds_make_all_replicas_equal() -> None:
    """One round on each node repairs a coordinator crash between two sends, a lost log tail or a wiped
    node."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, third = cluster.names
        cluster.sides[first].fill(range(100))
        cluster.sides[second].fill(range(50, 150))
        cluster.sides[third].put(7, single_value(9, 9))

        def done() -> bool:
            return all(service.statistics().rounds >= 2 for service in cluster.services.values())

        await cluster.until(done)
        contents = [cluster.sides[name].contents() for name in cluster.names]
        assert contents[0] == contents[1] == contents[2]
        assert len(contents[0]) == 150
        totals = [service.statistics().total for service in cluster.services.values()]
        assert sum(total.keys_repaired for total in totals) >= 200

    run(scenario, interval_ms=1)


def test_smaller_node_id_initiates_the_exchange_of_each_pair() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        await cluster.until(lambda: len(cluster.calls) > 20)
        assert all(initiator < responder for initiator, responder in cluster.calls)
        assert len(set(cluster.calls)) == 3

    run(scenario, interval_ms=1)


def test_periodic_rounds_skip_a_node_with_pending_hints() -> None:
    """Its hints deliver the same version sets. An operator's repair does not wait for them."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, third = cluster.names
        cluster.hints.waiting = {second}
        cluster.calls.clear()
        done = cluster.services[first].statistics().rounds + 3
        await cluster.until(lambda: cluster.services[first].statistics().rounds > done)
        assert (first, second) not in cluster.calls
        assert (first, third) in cluster.calls
        await cluster.repair(first)
        assert (first, second) in cluster.calls

    run(scenario, interval_ms=1)


def test_after_lost_hints_rounds_include_every_node_until_one_completes() -> None:
    """Any node may have missed writes, so the round includes peers that normally initiate the exchange. It is
    repeated while a peer is down or still has hints pending."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, third = cluster.names
        last = cluster.services[third]

        async def pass_rounds(count: int) -> None:
            done = last.statistics().rounds + count
            await cluster.until(lambda: last.statistics().rounds >= done)

        await pass_rounds(2)
        assert third not in {initiator for initiator, _ in cluster.calls}
        cluster.show(cluster.layout, [second, third])
        cluster.hints.losses = 1
        await pass_rounds(2)
        assert (third, second) in cluster.calls
        assert (third, first) not in cluster.calls
        cluster.hints.waiting.add(first)
        cluster.show(cluster.layout, cluster.names)
        await pass_rounds(2)
        assert (third, first) not in cluster.calls
        cluster.hints.waiting.clear()
        await pass_rounds(2)
        assert (third, first) in cluster.calls
        cluster.calls.clear()
        await pass_rounds(2)
        assert third not in {initiator for initiator, _ in cluster.calls}

    run(scenario, interval_ms=1)


def test_without_an_interval_no_round_starts_automatically() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        for _ in range(50):
            await asyncio.sleep(0)
        assert not cluster.calls

    run(scenario)


def test_repair_compares_with_all_peers_and_reports_statistics() -> None:
    """The node that the operator asked also initiates exchanges with peers of smaller ids."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, third = cluster.names
        cluster.sides[first].fill(range(60))
        await cluster.repair(third)
        assert {responder for _, responder in cluster.calls} == {first, second}
        assert cluster.sides[third].contents() == cluster.sides[first].contents()
        statistics = cluster.services[third].statistics()
        last_round = statistics.round
        # 60 keys twice: third pulls them from first, and then pushes them to second, which has nothing.
        assert (last_round.keys_repaired, last_round.keys_compared) == (120, 120)
        assert (last_round.partitions_done, last_round.partitions_total) == (16, 16)
        assert (statistics.running, statistics.errors, last_round.unbuilt) == (False, (), 0)
        assert last_round.bytes_sent + last_round.bytes_received > 120 * 30
        await cluster.repair(third)
        assert cluster.services[third].statistics().round.keys_compared == 0
        assert cluster.services[third].statistics().total.keys_repaired == 120

    run(scenario)


def test_repair_of_one_partition_leaves_the_others() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, _ = cluster.names
        cluster.sides[first].fill(range(100))
        await cluster.repair(first, 5)
        assert {key[0] >> 5 for key in cluster.sides[second].contents()} == {5}

    run(scenario)


def test_failed_exchange_is_reported_and_the_round_continues() -> None:
    """A node is down, a link is lost, an engine is full, or a peer sends garbage. The other peers are still
    compared."""
    faults: list[SadikError] = [Unavailable("link lost"), StorageFull("no room"), ProtocolError("nonsense")]

    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, third = cluster.names
        cluster.sides[first].fill(range(30))
        for fault in faults:

            def fail(node: NodeId, fault: SadikError = fault, failing: NodeId = second) -> None:
                if node == failing:
                    raise fault

            cluster.on_call = fail
            await cluster.repair(first)
            assert cluster.services[first].statistics().errors == (f"{second}: {fault}",)
        assert cluster.services[first].statistics().failures == len(faults)
        assert len(cluster.sides[third].contents()) == 30
        cluster.on_call = lambda node: None
        cluster.show(cluster.layout, [first, third])
        await cluster.repair(first)
        assert cluster.services[first].statistics().errors == (f"{second}: is down",)
        cluster.show(cluster.layout, cluster.names)
        await cluster.repair(first)
        assert len(cluster.sides[second].contents()) == 30
        assert cluster.services[first].statistics().errors == ()

    run(scenario)


def test_bug_in_an_exchange_does_not_end_the_timer() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.names[0]

        def fail(node: NodeId) -> None:
            raise RuntimeError("a bug")

        cluster.on_call = fail
        await cluster.until(lambda: cluster.services[first].statistics().failures > 3)
        cluster.on_call = lambda node: None
        failures = cluster.services[first].statistics().failures
        rounds = cluster.services[first].statistics().rounds
        await cluster.until(lambda: cluster.services[first].statistics().rounds > rounds + 2)
        assert cluster.services[first].statistics().failures <= failures + 1

    run(scenario, interval_ms=1)


def test_retained_errors_are_bounded() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.names[0]
        cluster.show(cluster.layout, [first])
        await cluster.repair(first)
        assert len(cluster.services[first].statistics().errors) == ERRORS_KEPT < len(cluster.names) - 1

    run(scenario, count=12)


def test_layout_change_ends_exchanges_on_the_old_layout() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.names[0]
        cluster.sides[first].fill(range(30))
        old = cluster.layout
        newer = Layout(old.version + 1, old.partitions, old.replicas, old.nodes, old.assignment)

        def change(node: NodeId) -> None:
            if len(cluster.calls) == 2:
                cluster.services[first].on_view(View(9, newer, first, cluster.names))

        cluster.on_call = change
        await cluster.repair(first)
        errors = cluster.services[first].statistics().errors
        assert "layout" in errors[0]
        assert not cluster.sides[cluster.names[1]].contents()

    run(scenario)


def test_node_outside_the_layout_starts_no_exchange() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.names[0]
        others = layout_of(nodes_of(4)[1:], partitions=8)
        cluster.show(others, cluster.names)
        await cluster.repair(first)
        assert not cluster.calls

    run(scenario)


def test_stop_during_an_exchange_is_prompt() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.names[0]
        cluster.sides[first].fill(range(3000))
        cluster.services[first].repair(None)
        await cluster.until(lambda: len(cluster.calls) > 3)
        await cluster.services[first].stop()
        calls = len(cluster.calls)
        for _ in range(20):
            await asyncio.sleep(0)
        assert len(cluster.calls) == calls
        assert cluster.services[first].statistics().peer == ""

    run(scenario)


def test_shared_partitions_are_those_where_both_are_primaries() -> None:
    """With n=1 no partition is shared, and with n >= nodes all are."""
    layout = layout_of(nodes_of(5), partitions=64)
    first, second = layout.names[:2]
    view = View(1, layout, first, layout.names)
    assert shared_partitions(view, second, 1) == []
    assert shared_partitions(view, second, 7) == list(range(64))
    shared = shared_partitions(view, second, 3)
    assert shared == [
        partition for partition in range(64) if {first, second} <= set(view.preference(partition, 3))
    ]
    assert 0 < len(shared) < 64


@in_virtual_time
async def test_the_wait_for_a_failed_call_does_not_count_as_work() -> None:
    """The node would rest for up to 40 times as long, and answer no exchange meanwhile."""
    cluster = ExchangeCluster()
    first, second, third = cluster.names
    service = cluster.services[first]

    def time_out(node: NodeId) -> None:
        if node == second:
            service._clock.now_ms += CALL_TIMEOUT_MS
            raise Unavailable("no answer")

    cluster.on_call = time_out
    service.start()
    await cluster.repair(first)
    await cluster.stop()
    assert {(first, second), (first, third)} <= {*cluster.calls}
    assert service._throttle._controller.worked_ns == 0


@in_virtual_time
async def test_a_node_that_rests_for_long_answers_before_its_peer_times_out() -> None:
    cluster = ExchangeCluster()
    first, second, _ = cluster.names
    cluster.services[second]._throttle.pause(100 * CALL_TIMEOUT_MS * 1_000_000)
    async with asyncio.timeout(CALL_TIMEOUT_MS / 1000):
        assert await cluster.handlers[second](first, encode(cluster.services[first].begin()))
