"""Partitions that a node is no replica of leave it once a present replica has all that was there."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from sadik.comms.messages import REPLY, Kind, encode
from sadik.errors import StorageFull
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.node.buckets.registry import BucketProperties
from sadik.node.rebalancing import cleanup
from sadik.node.rebalancing.cleanup import PartitionCleanup
from sadik.node.repair.anti_entropy.messages import Flags
from sadik.sim.runtime.outside import SeededEntropy
from tests.node.cluster import Cluster, run
from tests.node.rebalancing.stories import KEYS, TWO, fill, missing


class Giver:
    """A node with copies of what it is no replica of, as after a move."""

    def __init__(self, made: Cluster, name: str) -> None:
        self.cluster = made
        self.name = name
        node = self.node = made.node(name)
        self.layout = 0
        """Another layout than the one that the node acts by."""
        self.giving = PartitionCleanup(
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

    def keep_all(self) -> None:
        """It has what the owners have."""
        for key in self.keys:
            owner = str(self.owners[self.partition(key)][0])
            if one := self.cluster.holds(owner, key, TWO):
                items = [(self.cluster.digest(key, TWO), digest.address_name(TWO, key), one)]
                self.node.store.merge_items(items)

    async def give(self) -> set[int]:
        return await self.giving.clean_up(2, sorted(self.owners), self.owners.__getitem__)


def test_what_the_owners_have_goes_and_nothing_else() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(KEYS))
            assert (await made.set("n1", b"other", b"bucket")).ok
            giver = Giver(made, "n3")
            giver.keep_all()
            own = missing(made, "n3")
            actor = giver.node.store.actor
            assert await giver.give() == set(giver.owners)
            assert missing(made, "n3") == own + len(giver.keys)
            assert made.values("n3", b"other") == [b"bucket"]
            assert giver.node.store.actor != actor
            assert giver.giving.progress.keys == len(giver.keys) > KEYS // 5
            assert not giver.giving.progress.keys_sent
            # The trees have heard of it.
            for partition in giver.owners:
                assert not any(giver.node.trees.sums(2, partition))
            # Nothing is left to do, and no actor is drawn for nothing.
            actor = giver.node.store.actor
            assert await giver.give() == set(giver.owners)
            assert giver.node.store.actor == actor

    run(scenario())


def test_what_only_this_node_has_is_sent_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cleanup, "PAGE_KEYS", 10)

    async def scenario() -> None:
        async with Cluster(3, engine="log") as made:
            await fill(made, range(KEYS))
            giver = Giver(made, "n3")
            giver.keep_all()
            lost = giver.keys[::7]
            values = {key: made.holds("n3", key, TWO) for key in lost}
            for key in lost:
                for name in ("n1", "n2"):
                    made.put(name, key, b"", TWO)
            assert await giver.give() == set(giver.owners)
            assert giver.giving.progress.keys_sent == len(lost)
            for key in lost:
                owner = str(giver.owners[giver.partition(key)][0])
                assert made.holds(owner, key, TWO) == values[key]
                assert not made.holds("n3", key, TWO)

    run(scenario())


def test_a_key_that_was_written_meanwhile_stays() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(KEYS))
            giver = Giver(made, "n3")
            giver.keep_all()
            busy = giver.keys[3]
            hand_over = giver.giving._hand_over

            async def late(*arguments: Any) -> Any:
                safe = await hand_over(*arguments)
                if made.digest(busy, TWO) in bytes(arguments[0].digests):
                    assert (await made.set("n1", busy, b"new", bucket=TWO)).ok
                    owner = str(giver.owners[giver.partition(busy)][0])
                    made.put("n3", busy, made.holds(owner, busy, TWO), TWO)
                return safe

            giver.giving._hand_over = late  # type: ignore[method-assign]
            assert await giver.give() == set(giver.owners) - {giver.partition(busy)}
            assert made.values("n3", busy, TWO) == [b"new"]
            giver.giving._hand_over = hand_over  # type: ignore[method-assign]
            assert await giver.give() == set(giver.owners)

    run(scenario())


def test_nothing_goes_without_an_owner_that_has_it() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(200))
            giver = Giver(made, "n3")
            giver.keep_all()
            await made.isolate("n3")
            absent = missing(made, "n3", range(200))
            assert await giver.give() < set(giver.owners)
            assert missing(made, "n3", range(200)) == absent
            await made.heal()
            # The layout changes while an owner is asked.
            ask = giver.giving._call

            async def ask_late(node: NodeId, payload: bytes) -> bytes:
                given = await ask(node, payload)
                giver.layout = 6
                return given

            giver.giving._call = ask_late  # type: ignore[method-assign]
            await giver.give()
            assert missing(made, "n3", range(200)) == absent
            # And this node has heard of another layout than the owners.
            giver.giving._call = ask  # type: ignore[method-assign]
            await giver.give()
            assert missing(made, "n3", range(200)) == absent
            assert giver.giving.progress.errors

    run(scenario())


def test_what_one_owner_has_no_room_for_another_one_takes() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(KEYS))
            giver = Giver(made, "n3")
            giver.keep_all()
            for key in giver.keys:
                made.put("n1", key, b"", TWO)

            def refuse(*arguments: object) -> int:
                raise StorageFull("no room")

            made.engines["n1"].write_batch = refuse  # type: ignore[method-assign]
            assert await giver.give() == set(giver.owners)
            assert all(made.holds("n2", key, TWO) for key in giver.keys)

    run(scenario())


def test_an_owner_that_takes_things_and_does_not_answer_holds_up_nothing_for_long() -> None:
    """As one does whose sync has failed."""

    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(200))
            giver = Giver(made, "n3")
            giver.keep_all()
            for key in giver.keys:
                made.put("n1", key, b"", TWO)
                made.put("n2", key, b"", TWO)
            await giver.node.rebalancing.stop()
            peers = made.node("n1").peers
            send, silenced = peers.send, (Kind.SETS | REPLY, Kind.REPAIRS | REPLY)
            peers.send = lambda node, kind, *rest: kind in silenced or send(node, kind, *rest)
            began = made.loop.time()
            assert await giver.give() == set(giver.owners)
            assert made.loop.time() - began < 100

    run(scenario())


def test_unreadable_records_go_where_no_bucket_may_need_them() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as made:
            await fill(made, range(200))
            giver = Giver(made, "n3")
            giver.keep_all()
            engine: Any = giver.node.engine
            corrupt = made.digest(giver.keys[0], TWO)
            found = engine._keydir.find(corrupt)
            path = engine._log.segments[found.segment].path
            made.disks["n3"].flip(path, found.offset + 60)
            assert await giver.give() == set(giver.owners)
            assert engine.get(corrupt) is None

    run(scenario())


def test_an_owner_that_answers_for_no_key_is_not_asked_again() -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(50))
            giver = Giver(made, "n3")
            giver.keep_all()
            asked: list[NodeId] = []

            async def nothing(node: NodeId, payload: bytes) -> bytes:
                assert node not in asked
                asked.append(node)
                return encode(Flags("", b""))

            giver.giving._call = nothing  # type: ignore[method-assign]
            assert await giver.give() < set(giver.owners)
            assert "0 answers" in giver.giving.progress.errors[0]
            assert not missing(made, "n3", range(50))

    run(scenario())


def test_keys_beyond_a_short_read_stay_for_the_next_cleanup(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(KEYS))
            giver = Giver(made, "n3")
            giver.keep_all()
            with monkeypatch.context() as patch:
                patch.setattr(cleanup, "VALUE_BYTES_MAX", 500)
                assert await giver.give() < set(giver.owners)
            assert await giver.give() == set(giver.owners)

    run(scenario())


def test_the_removal_of_a_corrupt_record_alone_draws_a_new_actor() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as made:
            await fill(made, range(200))
            giver = Giver(made, "n3")
            giver.keys = giver.keys[:1]
            giver.keep_all()
            engine: Any = giver.node.engine
            found = engine._keydir.find(made.digest(giver.keys[0], TWO))
            made.disks["n3"].flip(engine._log.segments[found.segment].path, found.offset + 60)
            actor = giver.node.store.actor
            assert await giver.give() == set(giver.owners)
            assert giver.node.store.actor != actor

    run(scenario())


def test_a_storage_error_of_one_owner_leaves_the_keys_to_another(monkeypatch: pytest.MonkeyPatch) -> None:
    push = cleanup.push

    async def refuse_at_n1(peers: Any, node: NodeId, *items: Any, **reason: Any) -> bytes:
        if node == "n1":
            raise StorageFull("the disk is full")
        return await push(peers, node, *items, **reason)

    monkeypatch.setattr(cleanup, "push", refuse_at_n1)

    async def scenario() -> None:
        async with Cluster(3) as made:
            await fill(made, range(50))
            giver = Giver(made, "n3")
            giver.keep_all()
            for key in giver.keys:
                made.put("n1", key, b"", TWO)
            assert await giver.give() == set(giver.owners)

    run(scenario())


def test_a_corrupt_record_of_a_strongly_consistent_bucket_stays() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as made:
            await fill(made, range(200))
            giver = Giver(made, "n3")
            await giver.node.rebalancing.stop()
            giver.keys = giver.keys[:1]
            giver.keep_all()
            partition = giver.partition(giver.keys[0])
            giver.node.buckets.set_properties(b"strong", BucketProperties(n=2, consistent=True))
            view, keys = giver.node.members.view, (b"%d" % i for i in range(100_000))
            key = next(key for key in keys if view.partition_of(made.digest(key, b"strong")) == partition)
            strong, other = made.digest(key, b"strong"), made.digest(giver.keys[0], TWO)
            engine: Any = giver.node.engine
            made.put("n3", key, engine.get(other), b"strong")
            for found in map(engine._keydir.find, (strong, other)):
                made.disks["n3"].flip(engine._log.segments[found.segment].path, found.offset + 60)
            assert await giver.give() == set(giver.owners)
            assert [entry.digest for entry in engine.entries(strong + other)] == [strong]

    run(scenario())
