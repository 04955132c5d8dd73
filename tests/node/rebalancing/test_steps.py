"""The steps of one node in a rebalancing, with scripted copying, cleanup and reports of the other nodes."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from sadik.members.layout_change import LayoutChange
from sadik.members.staging import LayoutState
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.rebalancing import service as moves
from sadik.node.rebalancing.cleanup import CleanupProgress
from sadik.node.rebalancing.copying import FetchStatistics
from sadik.node.rebalancing.progress import RebalancingMeter
from sadik.node.throttle import Throttle, ThrottleController
from sadik.sim.runtime.outside import NodeClock
from sadik.storage.memory_engine import MemoryEngine
from tests.members.layouts import layout_of, nodes_of
from tests.network import in_virtual_time, pass_ms

ME, LEAVING = "n000", "n003"


class RebalancingNode:
    """A node in a three-site cluster. The other node of its site leaves, so it gets 8 of the 16
    partitions."""

    def __init__(self, monkeypatch):
        monkeypatch.setattr(moves, "waits_for", lambda *reports: "")
        clock, self.state = (
            NodeClock(asyncio.get_running_loop(), 0),
            LayoutState(layout_of(nodes_of(6, zones=3), 16)),
        )
        self.present, self.silent, self.stored = {*self.state.layout.names}, set(), {}
        self.members = Mock(me=ME, state=self.state, present=lambda: self.present, linked=set)
        self.fetcher = Mock(
            statistics=FetchStatistics(), fetch_partitions=AsyncMock(side_effect=self.fetch_partitions)
        )
        self.clean_up = AsyncMock(side_effect=lambda n, partitions, owners: partitions)
        self.buckets, self.sync_layout = BucketRegistry(MemoryEngine()), AsyncMock()
        self.oldest_view, self.blocker, self.has_hints_for_only_replica = 1, "", False
        cleanup = Mock(progress=CleanupProgress(), clean_up=self.clean_up)
        meter = RebalancingMeter(
            members=self.members,
            fetcher=self.fetcher,
            cleanup=cleanup,
            live_bytes=lambda: 8000,
            usage=Mock(),
            other_work=list,
            clock=clock,
        )
        self.service = moves.RebalancingService(
            members=self.members,
            buckets=self.buckets,
            fetcher=self.fetcher,
            cleanup=cleanup,
            throttle=Throttle(ThrottleController(clock, lambda: 0)),
            oldest_view=lambda: self.oldest_view,
            sync_layout=self.sync_layout,
            has_hints_for_only_replica=lambda: self.has_hints_for_only_replica,
            blocker=lambda: self.blocker,
            meter=meter,
            clock=clock,
            stored={},
            persist=self.stored.__setitem__,
        )
        self.show()
        self.service.start()

    def show(self):
        self.members.view = View(1, self.state.layout, ME, self.present)
        self.service.on_view(self.members.view)

    def commit(self):
        self.state.stage(LayoutChange("leave", LEAVING))
        self.state.committed(self.state.plan())
        self.show()

    async def fetch_partitions(self, version, n, sources, sites, neighbours):
        """Copy a partition of 1,000 bytes every second."""
        for self.fetcher.statistics.copied in range(1, len(sources) + 1):
            self.fetcher.statistics.bytes += 1000
            await pass_ms(1000)
        return {partition: {*nodes} - self.silent for partition, nodes in sources.items()}

    def reports_complete(self):
        return self.members.report.call_args.kwargs["is_whole"]


@in_virtual_time
async def test_statistics_follow_the_copy_of_this_layout(monkeypatch):
    node = RebalancingNode(monkeypatch)
    node.service.limit(5000)
    node.fetcher.statistics.bytes = 77
    await pass_ms(1)
    node.commit()
    await pass_ms(3500)
    statistics = node.service.statistics()
    assert (
        statistics.partitions_done,
        statistics.partitions_total,
        statistics.bytes,
        statistics.bytes_total,
    ) == (4, 8, 4000, 8000)
    assert (statistics.partition_bytes, statistics.bytes_per_second_max, node.reports_complete()) == (
        1000,
        5000,
        False,
    )
    assert statistics.bytes_per_second > 0
    node.fetcher.statistics.errors.append("n001: no link")
    await pass_ms(4600)
    statistics = node.service.statistics()
    assert (statistics.bytes_per_second, statistics.error, node.reports_complete()) == (
        0,
        "n001: no link",
        True,
    )
    node.members.advance.assert_called_once()


@in_virtual_time
async def test_nothing_is_reported_before_old_requests_have_ended_and_the_layout_is_on_disk(monkeypatch):
    node = RebalancingNode(monkeypatch)
    node.oldest_view, node.sync_layout.side_effect = 0, OSError("no space")
    node.commit()
    for node.oldest_view, reason in ((0, "earlier requests"), (1, "no space")):
        await pass_ms(1000)
        assert reason in node.service.statistics().error
    node.members.report.assert_not_called()


@in_virtual_time
async def test_a_new_layout_ends_the_copy(monkeypatch):
    node = RebalancingNode(monkeypatch)
    node.commit()
    await pass_ms(1500)
    node.state.advance()
    node.show()
    await pass_ms(5000)
    assert (node.fetcher.statistics.copied, node.service.statistics().partitions_done) == (2, 8)


@pytest.mark.parametrize(
    ("w", "silent", "blocker", "reason"),
    [
        (2, [LEAVING], "", ""),
        (2, [], "a leader is missing", "a leader is missing"),
        (2, [LEAVING, "n001", "n004"], "", "not yet been synced"),
        (1, ["n001", "n004"], "", "not yet been synced"),
        ("local", ["n001", "n004"], "", ""),
        ("local", [LEAVING], "", "not yet been synced"),
    ],
)
@in_virtual_time
async def test_the_layout_waits_for_old_replicas_that_may_hold_an_acknowledged_write(
    monkeypatch, w, silent, blocker, reason
):
    node = RebalancingNode(monkeypatch)
    node.buckets.set_properties(b"b", BucketProperties(w=w))
    node.silent, node.blocker = {*silent}, blocker
    node.commit()
    await pass_ms(9000)
    assert reason in node.service.waits
    assert node.members.advance.called == (not reason)


@pytest.mark.parametrize("is_lost", [False, True])
@in_virtual_time
async def test_partitions_whose_replicas_have_all_left_are_reported_lost(monkeypatch, is_lost):
    node, on_loss = RebalancingNode(monkeypatch), Mock()
    node.service.on_loss.subscribe(on_loss)
    node.present = {ME} if is_lost else {ME, LEAVING}
    node.silent = {*node.state.layout.names} - node.present
    node.commit()
    await pass_ms(9000)
    assert (on_loss.called, node.members.advance.called) == (is_lost, True)


@in_virtual_time
async def test_cleanup_is_complete_after_late_requests_and_repeats_on_demand(monkeypatch):
    node = RebalancingNode(monkeypatch)
    node.buckets.set_properties(b"everywhere", BucketProperties(n=6))
    await pass_ms(9000)
    assert (node.reports_complete(), node.stored) == (False, {})
    await pass_ms(2000)
    assert (node.reports_complete(), list(node.stored)) == (True, [moves.CLEANED_UP])
    node.clean_up.reset_mock()
    node.has_hints_for_only_replica = True
    await pass_ms(61_000)
    assert (node.reports_complete(), node.clean_up.called) == (False, False)
    node.clean_up.side_effect = [[], range(8)]
    for _ in range(2):
        assert not node.service.ensure_cleaned_up()
        await pass_ms(600)
    assert node.service.ensure_cleaned_up()


@in_virtual_time
async def test_compared_replicas_that_have_left_do_not_replace_an_uncompared_member(monkeypatch):
    node = RebalancingNode(monkeypatch)
    node.buckets.set_properties(b"b", BucketProperties(w=1))
    node.present, node.silent = {ME, LEAVING}, {LEAVING}
    node.commit()
    await pass_ms(9000)
    assert ("not yet been synced" in node.service.waits, node.members.advance.called) == (True, False)


@in_virtual_time
async def test_a_cleanup_that_begins_before_the_last_late_request_is_repeated(monkeypatch):
    async def slow(n, partitions, replicas_of):
        await pass_ms(11_000)
        return partitions

    node = RebalancingNode(monkeypatch)
    node.clean_up.side_effect = slow
    await pass_ms(12_000)
    assert not node.reports_complete()
    await pass_ms(12_000)
    assert node.reports_complete()
