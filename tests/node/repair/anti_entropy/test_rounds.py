"""Exchanges of whole nodes: who asks whom, on the timer and on request, and what is told of it."""

from __future__ import annotations

import asyncio

from sadik.errors import ProtocolError, SadikError, StorageFull, Unavailable
from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.view import View
from sadik.node.repair.anti_entropy.partners import shared_partitions
from sadik.node.repair.anti_entropy.rounds import ERRORS_KEPT
from tests.members.layouts import layout_of, nodes_of
from tests.node.exchange_sides import (
    ExchangeCluster,
    one,
    run,
)


def test_rounds_make_all_replicas_equal() -> None:
    """A coordinator that died between two sends, a lost tail, a wiped node: one round of each node later it
    is as if nothing had been.
    """

    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, third = cluster.names
        cluster.sides[first].fill(range(100))
        cluster.sides[second].fill(range(50, 150))
        cluster.sides[third].put(7, one(9, 9))

        def done() -> bool:
            return all(service.statistics().rounds >= 2 for service in cluster.services.values())

        await cluster.until(done)
        contents = [cluster.sides[name].contents() for name in cluster.names]
        assert contents[0] == contents[1] == contents[2]
        assert len(contents[0]) == 150
        totals = [service.statistics().total for service in cluster.services.values()]
        assert sum(total.keys_repaired for total in totals) >= 200

    run(scenario, interval_ms=1)


def test_pair_compares_once_in_a_round_by_the_smaller_id() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        await cluster.until(lambda: len(cluster.calls) > 20)
        assert all(asker < asked for asker, asked in cluster.calls)
        assert len(set(cluster.calls)) == 3

    run(scenario, interval_ms=1)


def test_node_that_is_caught_up_by_hints_is_left_alone_by_the_timer() -> None:
    """Its hints bring the same sets; an operator's repair does not wait for them."""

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


def test_after_a_loss_of_hints_rounds_have_every_node_until_one_had_all() -> None:
    """Nobody knows which of them has missed something: also those whose part it is to ask are compared with,
    and one that is down, or is still being sent hints, is waited for.
    """

    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, third = cluster.names
        last = cluster.services[third]

        async def pass_rounds(count: int) -> None:
            done = last.statistics().rounds + count
            await cluster.until(lambda: last.statistics().rounds >= done)

        await pass_rounds(2)
        assert third not in {asker for asker, _ in cluster.calls}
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
        assert third not in {asker for asker, _ in cluster.calls}

    run(scenario, interval_ms=1)


def test_without_an_interval_nothing_happens_by_itself() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        for _ in range(50):
            await asyncio.sleep(0)
        assert not cluster.calls

    run(scenario)


def test_repair_compares_with_everybody_and_shows_what_it_did() -> None:
    """Also with those of smaller ids, from the node that an operator asked."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first, second, third = cluster.names
        cluster.sides[first].fill(range(60))
        await cluster.repair(third)
        assert {asked for _, asked in cluster.calls} == {first, second}
        assert cluster.sides[third].contents() == cluster.sides[first].contents()
        told = cluster.services[third].statistics()
        done = told.round
        # Twice: second has nothing, and by then third has what it pulled from first.
        assert (done.keys_repaired, done.keys_compared) == (120, 120)
        assert (done.partitions_done, done.partitions_total) == (16, 16)
        assert (told.running, told.errors, done.unbuilt) == (False, (), 0)
        assert done.bytes_sent + done.bytes_received > 120 * 30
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


def test_exchange_that_breaks_off_is_told_and_the_next_one_goes_on() -> None:
    """A node down, a link lost, an engine full, or a peer that talks nonsense: the others are still
    compared.
    """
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


def test_errors_kept_are_bounded() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.names[0]
        cluster.show(cluster.layout, [first])
        await cluster.repair(first)
        assert len(cluster.services[first].statistics().errors) == ERRORS_KEPT < len(cluster.names) - 1

    run(scenario, count=12)


def test_layout_that_changes_ends_exchanges_on_the_old_one() -> None:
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


def test_node_outside_the_layout_compares_with_nobody() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.names[0]
        others = layout_of(nodes_of(4)[1:], partitions=8)
        cluster.show(others, cluster.names)
        await cluster.repair(first)
        assert not cluster.calls

    run(scenario)


def test_stop_in_the_middle_is_prompt() -> None:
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
    """For n=1 nobody shares, for n >= nodes everything."""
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
