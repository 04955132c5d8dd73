"""What becomes of records that cannot be read, and of what else there may have been."""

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
from tests.node.exchange_sides import BUCKET, ExchangeCluster, Side, address, one, run

KEY = 7


def rot(side: Side, key: int = KEY) -> None:
    """A record rots, and the trees are built anew, as when a read has met it."""
    side.engine.corrupt.add(address(key))
    side.trees.rebuild()
    side.build()


def only_copy(cluster: ExchangeCluster) -> Side:
    """A write that got to the first node alone, and rotted there; beside keys that all have."""
    for side in cluster.sides.values():
        side.fill([1, 2, 3])
    first = cluster.sides[cluster.names[0]]
    first.put(KEY, one(9, 9))
    rot(first)
    return first


def silence(cluster: ExchangeCluster, name: NodeId) -> None:
    """Have a node answer nobody."""

    def refuse(node: NodeId) -> None:
        if node == name:
            raise Unavailable("no answer")

    cluster.on_call = refuse


def test_what_no_other_replica_has_is_given_up() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        assert first.get(KEY) is None
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 1
        assert not first.trees.unreadable
        assert [first.get(key) for key in (1, 2, 3)] == [one(1, key) for key in (1, 2, 3)]

    run(scenario)


def test_the_timer_does_it_too() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        await cluster.until(lambda: first.get(KEY) == b"")

    run(scenario, interval_ms=1)


def test_it_stays_an_error_until_every_other_replica_has_said_so() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        silence(cluster, cluster.names[2])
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
            side.put(KEY, one(9, 9))
        rot(first)
        await cluster.repair(next(name for name, side in cluster.sides.items() if side is first))
        assert first.get(KEY) == one(9, 9)

    run(scenario, count=5)


def test_what_another_replica_cannot_read_either_is_not_nothing() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        second = cluster.sides[cluster.names[1]]
        second.put(KEY, one(9, 9))
        rot(second)
        for name in cluster.names:
            await cluster.repair(name)
        assert first.get(KEY) is None
        assert second.get(KEY) is None

    run(scenario)


@pytest.mark.parametrize("holder", [1, 2])
def test_what_another_replica_has_is_brought_back(holder: int) -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        other = cluster.sides[cluster.names[holder]]
        other.put(KEY, one(9, 9))
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == other.get(KEY) == one(9, 9)
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 0

    run(scenario)


def test_it_is_brought_back_from_nodes_that_hints_wait_for_here() -> None:
    """Found by a seed (rot/5000770): hints that name an unreadable key cannot be delivered, and whom hints
    wait for is left out of the timer's comparisons. All others are asked: each may have missed a write.
    """

    async def scenario(cluster: ExchangeCluster) -> None:
        cluster.hints.waiting = set(cluster.names)
        first = only_copy(cluster)
        for name, actor in zip(cluster.names[1:], (7, 8), strict=True):
            cluster.sides[name].put(KEY, one(actor, 9))
        await cluster.until(lambda: first.get(KEY) is not None)
        assert first.get(KEY) == versions.merge(one(7, 9), one(8, 9))
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 0

    run(scenario, interval_ms=1)


@pytest.mark.parametrize("is_listed", [False, True])
def test_an_older_set_in_its_place_does_not_end_the_search(is_listed: bool) -> None:
    """An old hint makes the key readable again; what has rotted is still with another replica alone."""

    async def scenario(cluster: ExchangeCluster) -> None:
        cluster.hints.waiting = set(cluster.names)
        first, second = (cluster.sides[name] for name in cluster.names[:2])
        for side in (first, second):
            side.put(KEY, one(9, 9))
        if is_listed:
            rot(first)
        else:
            first.engine.corrupt.add(address(KEY))
        first.put(KEY, one(8, 1))
        assert first.get(KEY) == one(8, 1)
        silence(cluster, cluster.names[2])
        rounds = cluster.services[cluster.names[0]].statistics
        await cluster.until(lambda: rounds().rounds > 1)
        cluster.on_call = lambda node: None
        done = rounds().rounds + 2
        await cluster.until(lambda: rounds().rounds > done)
        assert first.get(KEY) == versions.merge(one(8, 1), one(9, 9))
        assert not first.trees.unreadable

    run(scenario, interval_ms=1)


def listen(cluster: ExchangeCluster, name: NodeId, hear: Callable[[], None]) -> None:
    """Call ``hear`` when a node is asked what it has of ``KEY``."""
    answer = cluster.handlers[name]

    def asked(node: NodeId, payload: bytes) -> bytes | Awaitable[bytes]:
        question = messages.decode_exchange_request(payload)
        if isinstance(question, messages.Sets) and question.digests == address(KEY):
            hear()
        return answer(node, payload)

    cluster.handlers[name] = asked


def test_what_is_written_again_meanwhile_stays() -> None:
    """Here, after the others have said that they have nothing."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        listen(cluster, cluster.names[2], lambda: first.put(KEY, one(8, 8)))
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == one(8, 8)
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 0

    run(scenario)


def test_the_same_is_not_nothing() -> None:
    """The others had the same as this node when they were asked, and then it rotted here."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        for side in cluster.sides.values():
            side.put(KEY, one(8, 1))
        assert first.trees.unreadable
        listen(cluster, cluster.names[2], lambda: first.engine.corrupt.add(address(KEY)))
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 0

    run(scenario)


def test_a_record_that_rots_while_the_replicas_are_asked_is_not_lost() -> None:
    """The others have it, so purging and rebalancing must still wait for its repair."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        for side in cluster.sides.values():
            side.put(KEY, one(8, 1))
        listen(cluster, cluster.names[2], lambda: first.engine.corrupt.add(address(KEY)))
        await cluster.repair(cluster.names[0])
        assert first.trees.unreadable == {address(KEY): False}
        assert cluster.services[cluster.names[0]].last_round_for_proof == 0

    run(scenario)


def test_a_node_in_doubt_does_not_say_that_it_has_nothing() -> None:
    """It may have had the key."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        cluster.sides[cluster.names[1]].engine.doubtful = True
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        cluster.sides[cluster.names[1]].engine.doubtful = False
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""

    run(scenario)


def test_what_the_disk_may_give_another_time_is_not_given_up() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        first.engine.refusing = True
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        first.engine.refusing = False
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""

    run(scenario)


def test_who_does_not_answer_is_asked_once_in_a_round() -> None:
    """Each time would take a timeout, and there may be thousands of such records."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        for key in range(10, 30):
            first.put(key, one(9, key))
            first.engine.corrupt.add(address(key))
        rot(first)
        silence(cluster, cluster.names[1])
        await cluster.repair(cluster.names[0])
        # For the comparison, and for the first of the records.
        assert cluster.calls.count((cluster.names[0], cluster.names[1])) == 2
        cluster.on_call = lambda node: None
        await cluster.repair(cluster.names[0])
        assert cluster.services[cluster.names[0]].statistics().total.keys_given_up == 21

    run(scenario)


def test_a_bug_does_not_end_the_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        service = cluster.services[cluster.names[0]]

        def fail(digest: object) -> bool:
            raise ValueError("a bug")

        with monkeypatch.context() as patch:
            patch.setattr(first.engine, "is_rotten", fail)
            await cluster.until(lambda: service.statistics().failures > 0)
        await cluster.until(lambda: first.get(KEY) == b"")

    run(scenario, interval_ms=1)


def test_single_copies_are_not_given_up_and_no_others_are_kept_for_them() -> None:
    """Nobody else is expected to have a single copy; whose record it is the engine knows."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        first.buckets.set_properties(b"single", BucketProperties(n=1))
        first.put(KEY, one(9, 9), b"single")
        first.engine.corrupt.add(address(KEY, b"single"))
        rot(first)
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""
        assert first.get(KEY, b"single") is None
        first.buckets.set_properties(b"single", BucketProperties(n=2))
        await cluster.repair(cluster.names[0])
        assert first.get(KEY, b"single") == b""

    run(scenario)


def test_what_is_of_no_known_bucket_may_be_a_single_copy() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        first.buckets.set_properties(b"single", BucketProperties(n=1))
        first.engine.spaceless = True
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None
        first.engine.spaceless = False
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) == b""

    run(scenario)


def test_a_full_disk_is_told_and_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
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


def test_so_many_are_known_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The others are met by the next build."""
    monkeypatch.setattr(trees, "UNREADABLE_MAX", 2)
    side = Side()
    side.fill(range(5))
    for key in range(3):
        side.engine.corrupt.add(address(key))
    side.trees.rebuild()
    side.build()
    assert len(side.trees.unreadable) == 2


# Doubt.


def test_a_node_in_doubt_first_gets_what_others_have_and_then_gives_up_the_rest() -> None:
    """Found by seeds (default/7001018, 7001521): a disk failed at a start, and every key that nobody had
    stayed an error on that node.
    """

    async def scenario(cluster: ExchangeCluster) -> None:
        last = cluster.sides[cluster.names[2]]
        cluster.sides[cluster.names[0]].fill([1, 2])
        cluster.sides[cluster.names[1]].fill([2, 3])
        last.engine.doubtful = True
        await cluster.repair(cluster.names[2])
        assert [last.get(key) for key in (1, 2, 3)] == [one(1, key) for key in (1, 2, 3)]
        assert last.engine.in_doubt
        # What came from the one goes to the other, and then there is nothing left to do.
        await cluster.repair(cluster.names[2])
        assert last.engine.in_doubt
        await cluster.repair(cluster.names[2])
        assert not last.engine.in_doubt

    run(scenario)


def test_the_timer_of_a_node_in_doubt_compares_with_all() -> None:
    """Also with those whose part it would be to ask."""

    async def scenario(cluster: ExchangeCluster) -> None:
        last = cluster.sides[cluster.names[2]]
        last.engine.doubtful = True
        await cluster.until(lambda: not last.engine.in_doubt)

    run(scenario, interval_ms=1)


def test_doubt_lasts_while_another_node_cannot_be_asked() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.sides[cluster.names[0]]
        first.engine.doubtful = True
        silence(cluster, cluster.names[2])
        await cluster.repair(cluster.names[0])
        assert first.engine.in_doubt
        cluster.on_call = lambda node: None
        await cluster.repair(cluster.names[0], 3)
        assert first.engine.in_doubt, "of one partition only"
        await cluster.repair(cluster.names[0])
        assert not first.engine.in_doubt

    run(scenario)


def test_doubt_lasts_while_a_bucket_has_single_copies() -> None:
    async def scenario(cluster: ExchangeCluster) -> None:
        first = cluster.sides[cluster.names[0]]
        first.engine.doubtful = True
        first.buckets.set_properties(b"single", BucketProperties(n=1))
        await cluster.repair(cluster.names[0])
        assert first.engine.in_doubt

    run(scenario)


def test_nothing_is_given_up_of_single_keys_in_doubt() -> None:
    """Such a record may be readable after all, once the doubt has ended."""

    async def scenario(cluster: ExchangeCluster) -> None:
        first = only_copy(cluster)
        first.engine.doubtful = True
        cluster.on_call = lambda node: setattr(first.engine, "doubtful", True)
        await cluster.repair(cluster.names[0])
        assert first.get(KEY) is None

    run(scenario)
