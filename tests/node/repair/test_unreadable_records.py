"""Repair of unreadable records, and of records that a lost region of the log may have held."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest

from sadik.errors import StorageFull, Unavailable
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.members.layout import COPYING, ResizedBucket
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data import trees
from sadik.node.repair.anti_entropy import messages as messages
from tests.node.exchange_sides import BUCKET, ExchangeCluster, Side, address, run, single_value

KEY = 7


def corrupt_record(side: Side, key: int = KEY) -> None:
    """Corrupt a record and rebuild the trees, as happens when a read finds it."""
    side.engine.corrupt.add(address(key))
    side.trees.rebuild()
    side.build()


def corrupt_only_copy(cluster: ExchangeCluster) -> Side:
    """Corrupt a write that reached only the first node. All nodes also share some intact keys."""
    for side in cluster.sides.values():
        side.fill([1, 2, 3])
    first = cluster.sides[cluster.names[0]]
    first.put(KEY, single_value(9, 9))
    corrupt_record(first)
    return first


def make_unreachable(cluster: ExchangeCluster, name: NodeId) -> None:
    """Fail all calls to a node."""

    def refuse(node: NodeId) -> None:
        if node == name:
            raise Unavailable("no answer")

    cluster.on_call = refuse


def test_record_that_no_other_replica_has_is_given_up() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        assert first.get(KEY) is None
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 1
        assert not first.trees.unreadable
        assert [first.get(key) for key in (1, 2, 3)] == [single_value(1, key) for key in (1, 2, 3)]

    run(scenario)


def test_periodic_round_gives_up_such_a_record_too() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        await cluster.until(lambda: first.get(KEY) == b"")

    run(scenario, interval_ms=1)


def test_record_stays_an_error_until_all_other_replicas_report_it_absent() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        make_unreachable(cluster, cluster.names[2])
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        cluster.on_call = lambda node: None
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""

    run(scenario)


def test_replicas_that_a_bucket_is_about_to_lose_are_asked_too() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        settled = cluster.layout
        fewer = ResizedBucket(BUCKET, 5, 3)
        moving = replace(settled, version=2, before=settled, step=COPYING, resized=(fewer,))
        cluster.show(moving, cluster.names)
        partition = View(1, settled, cluster.names[0], ()).partition_of(address(KEY))
        first, *_, last = (cluster.sides[settled.names[i]] for i in settled.order[partition])
        for side in (first, last):
            side.put(KEY, single_value(9, 9))
        corrupt_record(first)
        await cluster.repair(next(name for name, side in cluster.sides.items() if side is first))
        assert first.get(KEY) == single_value(9, 9)

    run(scenario, count=5)


def test_record_that_is_unreadable_on_another_replica_too_is_not_given_up() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        second = cluster.sides[cluster.names[1]]
        second.put(KEY, single_value(9, 9))
        corrupt_record(second)
        for name in cluster.names:
            await cluster.repair(name)
        assert first.get(KEY) is None
        assert second.get(KEY) is None

    run(scenario)


@pytest.mark.parametrize("holder", [1, 2])
def test_record_is_restored_from_another_replica(holder: int) -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        other = cluster.sides[cluster.names[holder]]
        other.put(KEY, single_value(9, 9))
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == other.get(KEY) == single_value(9, 9)
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 0

    run(scenario)


def test_record_is_restored_from_nodes_with_pending_hints() -> None:
    """Found by a seed (rot/5000770): hints for an unreadable key cannot be delivered, and periodic rounds
    skip nodes with pending hints. All other replicas are asked, because each may have missed a write."""

    async def scenario(cluster: ExchangeCluster) -> None:
        cluster.hints.waiting = set(cluster.names)
        first = corrupt_only_copy(cluster)
        for name, actor in zip(cluster.names[1:], (7, 8), strict=True):
            cluster.sides[name].put(KEY, single_value(actor, 9))
        await cluster.until(lambda: first.get(KEY) is not None)
        assert first.get(KEY) == versions.merge(single_value(7, 9), single_value(8, 9))
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 0

    run(scenario, interval_ms=1)


@pytest.mark.parametrize("is_listed", [False, True])
def test_overwriting_with_an_older_version_set_does_not_end_the_repair(is_listed: bool) -> None:
    """An old hint makes the key readable again, but only another replica has the version that was
    corrupted."""

    async def scenario(cluster: ExchangeCluster) -> None:
        cluster.hints.waiting = set(cluster.names)
        first, second = (cluster.sides[name] for name in cluster.names[:2])
        for side in (first, second):
            side.put(KEY, single_value(9, 9))
        if is_listed:
            corrupt_record(first)
        else:
            first.engine.corrupt.add(address(KEY))
        first.put(KEY, single_value(8, 1))
        assert first.get(KEY) == single_value(8, 1)
        make_unreachable(cluster, cluster.names[2])
        rounds = cluster.services[cluster.names[0]].statistics
        await cluster.until(lambda: rounds().rounds > 1)
        cluster.on_call = lambda node: None
        done = rounds().rounds + 2
        await cluster.until(lambda: rounds().rounds > done)
        assert first.get(KEY) == versions.merge(single_value(8, 1), single_value(9, 9))
        assert not first.trees.unreadable

    run(scenario, interval_ms=1)


def on_key_request(cluster: ExchangeCluster, name: NodeId, callback: Callable[[], None]) -> None:
    """Call ``callback`` when a node is asked for its version set of ``KEY``."""
    answer = cluster.handlers[name]

    def handle(node: NodeId, payload: bytes) -> bytes | Awaitable[bytes]:
        request = messages.decode_exchange_request(payload)
        if isinstance(request, messages.Sets) and request.digests == address(KEY):
            callback()
        return answer(node, payload)

    cluster.handlers[name] = handle


def test_record_rewritten_during_the_repair_is_kept() -> None:
    """It is written locally, after the other replicas have reported it absent."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        on_key_request(cluster, cluster.names[2], lambda: first.put(KEY, single_value(8, 8)))
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == single_value(8, 8)
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 0

    run(scenario)


def test_equal_reply_is_not_mistaken_for_an_absent_record() -> None:
    """The other replicas had the same version set when they were asked, and then the local one was
    corrupted."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        for side in cluster.sides.values():
            side.put(KEY, single_value(8, 1))
        assert first.trees.unreadable
        on_key_request(cluster, cluster.names[2], lambda: first.engine.corrupt.add(address(KEY)))
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 0

    run(scenario)


def test_record_corrupted_while_the_replicas_are_asked_is_not_lost() -> None:
    """The others have it, so purging and rebalancing must still wait for its repair."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        for side in cluster.sides.values():
            side.put(KEY, single_value(8, 1))
        on_key_request(cluster, cluster.names[2], lambda: first.engine.corrupt.add(address(KEY)))
        await cluster.repair(cluster.names[0])
        assert first.trees.unreadable == {address(KEY): False}
        assert cluster.services[cluster.names[0]].last_round_for_proof == 0

    run(scenario)


def test_unverified_replica_does_not_report_a_record_as_absent() -> None:
    """It may have had the key."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        cluster.sides[cluster.names[1]].engine.doubtful = True
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        cluster.sides[cluster.names[1]].engine.doubtful = False
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""

    run(scenario)


def test_record_with_a_transient_read_error_is_not_given_up() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        first.engine.refusing = True
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        first.engine.refusing = False
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""

    run(scenario)


def test_unresponsive_replica_is_asked_only_once_per_round() -> None:
    """Each request would wait for a timeout, and there may be thousands of such records."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        for key in range(10, 30):
            first.put(key, single_value(9, key))
            first.engine.corrupt.add(address(key))
        corrupt_record(first)
        make_unreachable(cluster, cluster.names[1])
        await cluster.repair(cluster.names[0])
        # Once for the comparison, and once for the first record.
        assert cluster.calls.count((cluster.names[0], cluster.names[1])) == 2
        cluster.on_call = lambda node: None
        await cluster.repair(cluster.names[0])
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 21

    run(scenario)


def test_a_bug_does_not_end_the_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        service = cluster.services[cluster.names[0]]

        def fail(digest: object) -> bool:
            raise ValueError("a bug")

        with monkeypatch.context() as patch:
            patch.setattr(first.engine, "is_rotten", fail)
            await cluster.until(lambda: service.statistics().failures > 0)
        await cluster.until(lambda: first.get(KEY) == b"")

    run(scenario, interval_ms=1)


def test_only_records_of_buckets_with_one_replica_are_never_given_up() -> None:
    """With n=1 no other node is expected to have the record. The engine knows each record's bucket."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        first.buckets.set_properties(b"single", BucketProperties(n=1))
        first.put(KEY, single_value(9, 9), b"single")
        first.engine.corrupt.add(address(KEY, b"single"))
        corrupt_record(first)
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""
        assert first.get(KEY, b"single") is None
        first.buckets.set_properties(b"single", BucketProperties(n=2))
        await cluster.repair(cluster.names[0])
        assert first.get(KEY, b"single") == b""

    run(scenario)


def test_record_of_an_unknown_bucket_is_kept_while_any_bucket_has_one_replica() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        first.buckets.set_properties(b"single", BucketProperties(n=1))
        first.engine.spaceless = True
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        first.engine.spaceless = False
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""

    run(scenario)


def test_full_disk_is_reported_and_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        service = cluster.services[cluster.names[0]]

        def refuse(digest: object) -> int:
            raise StorageFull("the disk is full")

        with monkeypatch.context() as patch:
            patch.setattr(first.engine, "remove", refuse)
            await cluster.repair(cluster.names[0])
        assert service.statistics().errors == (f"{cluster.names[0]}: the disk is full",)
        assert first.get(KEY) is None
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""

    run(scenario)


def test_number_of_tracked_unreadable_records_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next rebuild of the trees finds the others."""
    monkeypatch.setattr(trees, "UNREADABLE_MAX", 2)
    side = Side()
    side.fill(range(5))
    for key in range(3):
        side.engine.corrupt.add(address(key))
    side.trees.rebuild()
    side.build()
    assert len(side.trees.unreadable) == 2


# Unverified data


def test_unverified_node_fetches_the_peers_data_before_it_gives_up_the_rest() -> None:
    """Found by seeds (default/7001018, 7001521): a disk failed at startup, and every key that no replica had
    remained an error on that node."""

    async def scenario(cluster: ExchangeCluster) -> None:
        last = cluster.sides[cluster.names[2]]
        cluster.sides[cluster.names[0]].fill([1, 2])
        cluster.sides[cluster.names[1]].fill([2, 3])
        last.engine.doubtful = True
        await cluster.repair(cluster.names[2])
        assert [last.get(key) for key in (1, 2, 3)] == [single_value(1, key) for key in (1, 2, 3)]
        assert last.engine.in_doubt
        # The next round pushes each peer's keys to the other, and the one after it finds no differences.
        await cluster.repair(cluster.names[2])
        assert last.engine.in_doubt
        await cluster.repair(cluster.names[2])
        assert not last.engine.in_doubt

    run(scenario)


def test_periodic_rounds_of_an_unverified_node_include_all_peers() -> None:
    """They include the peers that would normally initiate the exchange."""

    async def scenario(cluster: ExchangeCluster) -> None:
        last = cluster.sides[cluster.names[2]]
        last.engine.doubtful = True
        await cluster.until(lambda: not last.engine.in_doubt)

    run(scenario, interval_ms=1)


def test_node_stays_unverified_while_a_peer_is_unreachable() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.sides[cluster.names[0]]
        first.engine.doubtful = True
        make_unreachable(cluster, cluster.names[2])
        await cluster.repair(cluster.names[0])
        assert first.engine.in_doubt
        cluster.on_call = lambda node: None
        await cluster.repair(cluster.names[0], 3)
        assert first.engine.in_doubt, "of one partition only"
        await cluster.repair(cluster.names[0])
        assert not first.engine.in_doubt

    run(scenario)


def test_node_stays_unverified_while_a_bucket_has_one_replica() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.sides[cluster.names[0]]
        first.engine.doubtful = True
        first.buckets.set_properties(b"single", BucketProperties(n=1))
        await cluster.repair(cluster.names[0])
        assert first.engine.in_doubt

    run(scenario)


def test_unverified_node_gives_up_no_record() -> None:
    """Such a record may turn out to be readable once the node is verified."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = corrupt_only_copy(cluster)
        first.engine.doubtful = True
        cluster.on_call = lambda node: setattr(first.engine, "doubtful", True)
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None

    run(scenario)
