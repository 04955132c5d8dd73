"""An anti-entropy round counts as complete only if it has skipped nothing. Tombstone purging relies on
that."""

from __future__ import annotations

import asyncio
from itertools import chain, repeat
from unittest.mock import AsyncMock, Mock, call

import pytest

from sadik.errors import Unavailable
from sadik.members.layout_change import LayoutChange
from sadik.members.staging import LayoutState
from sadik.members.view import View
from sadik.node.repair.anti_entropy.partners import shared_partitions
from sadik.node.throttle import Throttle
from tests.members.layouts import layout_of, nodes_of
from tests.network import in_virtual_time, pass_ms
from tests.node.coordinator.scripted_peers import THREE_SITES
from tests.node.exchange_sides import BASE_TIMESTAMP, ExchangeCluster, address, name_of, single_value

NAMES = FIRST, SECOND, THIRD = "n000", "n001", "n002"


def started(**options):
    cluster = ExchangeCluster(**options)
    cluster.services[FIRST].start()
    return cluster, cluster.services[FIRST]


def results(service):
    return service.rounds_with_all_nodes, service.last_round_with_live_peers, service.last_round_for_proof


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ("none", (1, 1, 1)),
        ("down", (0, 1, 1)),
        ("error", (0, 0, 0)),
        ("unbuilt", (0, 0, 0)),
        ("new view", (1, 1, 0)),
        ("refused", (1, 1, 0)),
    ],
)
@in_virtual_time
async def test_a_requested_round_counts_for_what_it_has_covered(fault, expected):
    cluster, service = started()
    side = cluster.sides[SECOND]
    match fault:
        case "down":
            cluster.show(cluster.layout, NAMES[:2])
        case "error":
            cluster.on_call = Mock(side_effect=Unavailable("no link"))
        case "unbuilt":
            side.fill([1])
            side.trees.rebuild()
        case "new view":
            cluster.on_call = lambda node: cluster.show(cluster.layout, NAMES)
        case "refused":
            side.engine.put(
                address(1),
                name_of(1),
                single_value(1, BASE_TIMESTAMP),
                side.buckets.of_record(name_of(1)).space,
            )
            side.trees.rebuild()
            side.build()
    cluster.sides[FIRST].fill([2])
    began_s = asyncio.get_running_loop().time()
    assert await service.compare_with_live(30_000) == expected[1]
    assert results(service) == expected
    assert asyncio.get_running_loop().time() - began_s < 20


@in_virtual_time
async def test_rounds_for_single_partitions_run_once_each_and_prove_nothing():
    _, service = started()
    for partition in (1, 2, 1):
        service.repair(partition)
    await pass_ms(1000)
    assert (service.statistics().rounds, results(service)) == (2, (0, 0, 0))


@pytest.mark.parametrize(
    ("waiting", "up", "complete"), [((), NAMES, 1), ([THIRD], NAMES, 0), ([THIRD], NAMES[:2], 1)]
)
@in_virtual_time
async def test_a_periodic_round_is_incomplete_while_a_live_node_gets_its_hints(waiting, up, complete):
    cluster, service = started(interval_ms=1000)
    cluster.hints.waiting = {*waiting}
    cluster.show(cluster.layout, up)
    await pass_ms(1400)
    assert (results(service), service.statistics().errors) == ((0, 0, complete), ())


@in_virtual_time
async def test_a_gap_starts_rounds_until_one_has_reached_all_nodes():
    cluster, service = started()
    cluster.show(cluster.layout, NAMES[:2])
    await pass_ms(1)
    service.note_gap(b"0")
    await pass_ms(1000)
    assert (service.statistics().rounds, service.is_complete, service.last_round_for_proof) == (1, False, 0)
    cluster.show(cluster.layout, NAMES)
    await pass_ms(13_000)
    assert (service.statistics().rounds, service.is_complete) == (2, True)


@pytest.mark.parametrize(("kind", "percent"), [("refill", 99), ("repair", 50)])
@in_virtual_time
async def test_progress_after_the_first_of_two_peers(kind, percent):
    (cluster, service), seen, on_empty = started(), {}, Mock()
    for bucket in (b"two", b"three"):
        cluster.sides[FIRST].buckets.resize(bucket, 3, 1)
    cluster.sides[SECOND].fill(range(50))
    cluster.on_call = lambda node: seen.setdefault(node, [work[:2] for work in service.progress()])
    service.on_empty.subscribe(on_empty)
    if kind == "refill":
        service.is_empty = True
    else:
        service.repair(None)
    await pass_ms(1000)
    assert (seen, service.progress()) == ({SECOND: [(kind, 0)], THIRD: [(kind, percent)]}, [])
    assert on_empty.mock_calls == ([call(True), call(False)] if kind == "refill" else [])


@in_virtual_time
async def test_an_unreadable_record_is_fetched_at_once():
    cluster, service = started()
    for side in cluster.sides.values():
        side.fill([1])
    cluster.sides[FIRST].engine.corrupt = {address(1)}
    service.repair_record(address(1))
    await pass_ms(1000)
    assert (cluster.sides[FIRST].get(1), service.rounds_with_all_nodes) == (single_value(1, 1), 0)


@in_virtual_time
async def test_both_sides_yield_to_clients_before_each_message(monkeypatch):
    monkeypatch.setattr(Throttle, "rest", rest := AsyncMock())
    monkeypatch.setattr(Throttle, "count", count := Mock())
    cluster, _ = started(count=2)
    cluster.sides[FIRST].fill([1])
    await cluster.repair(FIRST)
    calls, pushes = len(cluster.calls), 1
    assert (rest.await_count, count.call_count) == (2 * calls + pushes, calls)


@pytest.mark.parametrize(
    ("count", "zones", "interval_ms", "hops"), [(1, 1, 9, 0), (3, 1, 9, 1), (6, 3, 0, 1), (6, 3, 9, 3)]
)
def test_only_periodic_rounds_between_sites_take_several_hops(count, zones, interval_ms, hops):
    cluster, layout = ExchangeCluster(1, interval_ms=interval_ms), layout_of(nodes_of(count, zones=zones), 8)
    cluster.show(layout, layout.names)
    assert cluster.services[FIRST].hops == hops


@pytest.mark.parametrize("down", ["", "n004"])
def test_two_of_three_sites_compare_each_partition_once(down):
    up, n = {*THREE_SITES.names} - {down}, "z0=2,z1=2,z2=2"
    views = [View(1, THREE_SITES, me, up) for me in ("n000", "n003")]
    shared = [
        p
        for view in views
        for remote in {"n001", "n004"} & up
        for p in shared_partitions(view, remote, n, once_per_site=True)
    ]
    assert sorted(shared) == shared_partitions(views[0], "n003", n, once_per_site=True) == list(range(16))
    assert shared_partitions(views[0], "n001", n) == list(range(16))


@pytest.mark.parametrize(("refusals", "expected"), [(2, (1, 1, 1)), (100, (0, 0, 0))])
@in_virtual_time
async def test_a_round_waits_briefly_for_a_flush_to_spread(refusals, expected):
    """A failback needs one round without a failure, and some buckets are flushed every few seconds."""
    cluster, service = started()
    side = cluster.sides[SECOND]
    bucket_metadata = chain([b"flushed"] * refusals, repeat(side.facts))
    cluster.on_call = lambda node: setattr(side, "facts", next(bucket_metadata))
    service.repair(None)
    await pass_ms(10_000)
    assert results(service) == expected


@in_virtual_time
async def test_a_round_counts_for_nothing_if_a_long_flush_interrupts_its_descent():
    cluster, service = started(count=2)
    cluster.sides[SECOND].fill([1])

    def flush_during_second_roots(node):
        if len(cluster.calls) == 3:
            cluster.sides[FIRST].trees.retiring[99] = 3, b""

    cluster.sides[FIRST].buckets.resize(b"two", 3, 1)
    for side in cluster.sides.values():
        side.trees.forests.pop(2, None)
    cluster.on_call = flush_during_second_roots
    service.repair(None)
    await pass_ms(10_000)
    assert (cluster.sides[FIRST].get(1), results(service)) == (b"", (0, 0, 0))


@in_virtual_time
async def test_a_round_repairs_no_loss_if_the_layout_changes_during_its_last_call():
    cluster, service = started(count=2)
    service.repair(None)
    await pass_ms(1000)
    calls_per_round = len(cluster.calls)
    state = LayoutState(cluster.layout)
    state.stage(LayoutChange("leave", SECOND))
    state.committed(state.plan())

    def change_layout(node):
        if len(cluster.calls) == 2 * calls_per_round:
            service.on_view(View(2, state.layout, FIRST, cluster.names))

    cluster.on_call = change_layout
    service.repair(None)
    await pass_ms(1000)
    assert (service.rounds_begun, results(service)) == (2, (1, 1, 1))


@in_virtual_time
async def test_a_refill_also_fetches_the_keys_that_clients_keep_writing():
    cluster, service = started(count=2)
    local, remote = cluster.sides.values()
    remote.put(1, single_value(9, 1, b"sibling"))

    async def write_during_pause():
        for side in (local, remote):
            side.put(1, single_value(1, 5 + len(cluster.calls)))

    service._pause = write_during_pause
    service.is_empty = True
    await pass_ms(1000)
    assert (service.is_empty, b"sibling" in local.get(1)) == (False, True)


@in_virtual_time
async def test_a_node_that_has_lost_a_region_of_its_log_repairs_itself_without_periodic_rounds():
    cluster, service = started(interval_ms=0)
    cluster.sides[FIRST].engine.doubtful = True
    await pass_ms(100_000)
    assert service.is_complete
