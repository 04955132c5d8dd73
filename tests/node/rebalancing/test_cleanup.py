"""Cleanup: a former replica removes a partition once a current replica has all of its data."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from sadik.comms.messages import REPLY, Kind, encode
from sadik.errors import StorageFull, Unavailable
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.node.buckets.registry import BucketProperties
from sadik.node.rebalancing import cleanup
from sadik.node.rebalancing.cleanup import PartitionCleanup
from sadik.node.repair.anti_entropy.messages import Flags
from sadik.node.throttle import Throttle, ThrottleController, WorkTimer
from sadik.sim.runtime.outside import SeededEntropy
from tests.clocks import HandClock
from tests.node.cluster import Cluster, run
from tests.node.rebalancing.scenarios import KEYS, TWO, fill, missing


class FormerReplica:
    """A node with records of partitions that it does not replicate, as after a rebalancing."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        node = self.node = cluster.node(name)
        self.layout = 0
        """If not 0, a layout mark that overrides the node's own."""
        self.partition_cleanup = PartitionCleanup(
            store=node.store,
            oversized=node.oversized,
            partition_bits=node.identity.partitions.bit_length() - 1,
            peers=node.peers,
            throttle=node.rebalancing_throttle,
            clock=node.clock,
            entropy=SeededEntropy(1),
            layout_mark=lambda: self.layout or node.anti_entropy.begin().layout,
            before_removal=node.fallback.copy_into_hints,
        )
        view = node.members.view
        found = {partition: view.preference(partition, 2) for partition in range(1 << view.partition_bits)}
        self.owners: dict[int, Sequence[NodeId]] = {
            partition: nodes for partition, nodes in found.items() if NodeId(name) not in nodes
        }
        self.keys = [key for key in (b"%d" % i for i in range(KEYS)) if self.partition(key) in self.owners]

    def partition(self, key: bytes) -> int:
        return self.node.members.view.partition_of(self.cluster.digest(key, TWO))

    def copy_from_owners(self) -> None:
        """Copy the owners' records to this node."""
        for key in self.keys:
            owner = str(self.owners[self.partition(key)][0])
            if encoded := self.cluster.holds(owner, key, TWO):
                items = [(self.cluster.digest(key, TWO), digest.address_name(TWO, key), encoded)]
                self.node.store.merge_items(items)

    async def give(self) -> set[int]:
        return await self.partition_cleanup.clean_up(2, sorted(self.owners), self.owners.__getitem__)


def test_cleanup_removes_the_records_that_the_owners_have_and_nothing_else() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(KEYS))
            assert (await cluster.set("n1", b"other", b"bucket")).ok
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            own = missing(cluster, "n3")
            actor = former.node.store.actor
            assert await former.give() == set(former.owners)
            assert missing(cluster, "n3") == own + len(former.keys)
            assert cluster.values("n3", b"other") == [b"bucket"]
            assert former.node.store.actor != actor
            assert former.partition_cleanup.progress.keys == len(former.keys) > KEYS // 5
            assert not former.partition_cleanup.progress.keys_sent
            # The Merkle trees reflect the removal.
            for partition in former.owners:
                assert not any(former.node.trees.sums(2, partition))
            # Nothing is left to remove, so no new actor is drawn.
            actor = former.node.store.actor
            assert await former.give() == set(former.owners)
            assert former.node.store.actor == actor

    run(scenario())


def test_records_that_only_this_node_has_are_sent_before_their_removal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cleanup, "PAGE_KEYS", 10)

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await fill(cluster, range(KEYS))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            lost = former.keys[::7]
            values = {key: cluster.holds("n3", key, TWO) for key in lost}
            for key in lost:
                for name in ("n1", "n2"):
                    cluster.put(name, key, b"", TWO)
            assert await former.give() == set(former.owners)
            assert former.partition_cleanup.progress.keys_sent == len(lost)
            for key in lost:
                owner = str(former.owners[former.partition(key)][0])
                assert cluster.holds(owner, key, TWO) == values[key]
                assert not cluster.holds("n3", key, TWO)

    run(scenario())


def test_a_key_that_was_written_meanwhile_stays() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(KEYS))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            busy = former.keys[3]
            hand_over = former.partition_cleanup._hand_over

            async def late(*arguments: Any) -> Any:
                safe = await hand_over(*arguments)
                if cluster.digest(busy, TWO) in bytes(arguments[0].digests):
                    assert (await cluster.set("n1", busy, b"new", bucket=TWO)).ok
                    owner = str(former.owners[former.partition(busy)][0])
                    cluster.put("n3", busy, cluster.holds(owner, busy, TWO), TWO)
                return safe

            former.partition_cleanup._hand_over = late  # type: ignore[method-assign]
            assert await former.give() == set(former.owners) - {former.partition(busy)}
            assert cluster.values("n3", busy, TWO) == [b"new"]
            former.partition_cleanup._hand_over = hand_over  # type: ignore[method-assign]
            assert await former.give() == set(former.owners)

    run(scenario())


def test_nothing_is_removed_unless_an_owner_confirms_it() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(200))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            await cluster.isolate("n3")
            absent = missing(cluster, "n3", range(200))
            assert await former.give() < set(former.owners)
            assert missing(cluster, "n3", range(200)) == absent
            await cluster.heal()
            # The layout changes while an owner is asked.
            ask = former.partition_cleanup._call

            async def ask_late(node: NodeId, payload: bytes) -> bytes:
                given = await ask(node, payload)
                former.layout = 6
                return given

            former.partition_cleanup._call = ask_late  # type: ignore[method-assign]
            await former.give()
            assert missing(cluster, "n3", range(200)) == absent
            # Now this node knows a different layout than the owners.
            former.partition_cleanup._call = ask  # type: ignore[method-assign]
            await former.give()
            assert missing(cluster, "n3", range(200)) == absent
            assert former.partition_cleanup.progress.errors

    run(scenario())


def test_records_go_to_another_owner_if_one_has_a_full_disk() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(KEYS))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            for key in former.keys:
                cluster.put("n1", key, b"", TWO)

            def refuse(*arguments: object) -> int:
                raise StorageFull("no room")

            cluster.engines["n1"].write_batch = refuse  # type: ignore[method-assign]
            assert await former.give() == set(former.owners)
            assert all(cluster.holds("n2", key, TWO) for key in former.keys)

    run(scenario())


def test_owner_that_stores_records_but_never_replies_does_not_block_the_cleanup() -> None:
    """An owner whose fsync has failed behaves like this."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(200))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            for key in former.keys:
                cluster.put("n1", key, b"", TWO)
                cluster.put("n2", key, b"", TWO)
            await former.node.rebalancing.stop()
            peers = cluster.node("n1").peers
            send, silenced = peers.send, (Kind.SETS | REPLY, Kind.REPAIRS | REPLY)
            peers.send = lambda node, kind, *rest: kind in silenced or send(node, kind, *rest)
            began = cluster.loop.time()
            assert await former.give() == set(former.owners)
            assert cluster.loop.time() - began < 100

    run(scenario())


def test_unreadable_records_are_removed_if_no_bucket_may_need_them() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await fill(cluster, range(200))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            engine: Any = former.node.engine
            corrupt = cluster.digest(former.keys[0], TWO)
            found = engine._keydir.find(corrupt)
            path = engine._log.segments[found.segment].path
            cluster.disks["n3"].flip(path, found.offset + 60)
            assert await former.give() == set(former.owners)
            assert engine.get(corrupt) is None

    run(scenario())


def test_an_owner_that_answers_for_no_key_is_not_asked_again() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(50))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            asked: list[NodeId] = []

            async def nothing(node: NodeId, payload: bytes) -> bytes:
                assert node not in asked
                asked.append(node)
                return encode(Flags("", b""))

            former.partition_cleanup._call = nothing  # type: ignore[method-assign]
            assert await former.give() < set(former.owners)
            assert "0 answers" in former.partition_cleanup.progress.errors[0]
            assert not missing(cluster, "n3", range(50))

    run(scenario())


def test_keys_beyond_a_short_read_stay_for_the_next_cleanup(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(KEYS))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            with monkeypatch.context() as patch:
                patch.setattr(cleanup, "VALUE_BYTES_MAX", 500)
                assert await former.give() < set(former.owners)
            assert await former.give() == set(former.owners)

    run(scenario())


def test_the_removal_of_a_corrupt_record_alone_draws_a_new_actor() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await fill(cluster, range(200))
            former = FormerReplica(cluster, "n3")
            former.keys = former.keys[:1]
            former.copy_from_owners()
            engine: Any = former.node.engine
            found = engine._keydir.find(cluster.digest(former.keys[0], TWO))
            cluster.disks["n3"].flip(engine._log.segments[found.segment].path, found.offset + 60)
            actor = former.node.store.actor
            assert await former.give() == set(former.owners)
            assert former.node.store.actor != actor

    run(scenario())


def test_a_storage_error_of_one_owner_leaves_the_keys_to_another(monkeypatch: pytest.MonkeyPatch) -> None:
    push = cleanup.push

    async def refuse_at_n1(peers: Any, node: NodeId, *items: Any, **reason: Any) -> bytes:
        if node == "n1":
            raise StorageFull("the disk is full")
        return await push(peers, node, *items, **reason)

    monkeypatch.setattr(cleanup, "push", refuse_at_n1)

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(50))
            former = FormerReplica(cluster, "n3")
            former.copy_from_owners()
            for key in former.keys:
                cluster.put("n1", key, b"", TWO)
            assert await former.give() == set(former.owners)

    run(scenario())


def test_a_corrupt_record_of_a_strongly_consistent_bucket_stays() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await fill(cluster, range(200))
            former = FormerReplica(cluster, "n3")
            await former.node.rebalancing.stop()
            former.keys = former.keys[:1]
            former.copy_from_owners()
            partition = former.partition(former.keys[0])
            former.node.buckets.set_properties(b"strong", BucketProperties(n=2, consistent=True))
            view, keys = former.node.members.view, (b"%d" % i for i in range(100_000))
            key = next(key for key in keys if view.partition_of(cluster.digest(key, b"strong")) == partition)
            strong, other = cluster.digest(key, b"strong"), cluster.digest(former.keys[0], TWO)
            engine: Any = former.node.engine
            cluster.put("n3", key, engine.get(other), b"strong")
            for found in map(engine._keydir.find, (strong, other)):
                cluster.disks["n3"].flip(engine._log.segments[found.segment].path, found.offset + 60)
            assert await former.give() == set(former.owners)
            assert [entry.digest for entry in engine.entries(strong + other)] == [strong]

    run(scenario())


def test_the_wait_for_a_failed_handoff_does_not_count_as_work() -> None:
    """All rebalancing on the node would rest for up to 40 times as long."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(KEYS))
            former, clock = FormerReplica(cluster, "n3"), HandClock()
            former.copy_from_owners()
            controller = ThrottleController(clock, lambda: 0)
            former.partition_cleanup._work = WorkTimer(clock, Throttle(controller))

            async def time_out(*arguments: Any, **options: Any) -> bytes:
                clock.now_ms += cleanup.CALL_TIMEOUT_MS
                raise Unavailable("no answer")

            former.partition_cleanup._peers = SimpleNamespace(call=time_out, is_up=lambda node: True)
            assert await former.give() != set(former.owners)
            assert controller.worked_ns == 0

    run(scenario())
