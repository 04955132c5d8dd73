"""Sloppy quorums and hinted handoff (Dynamo 4.6): who counts for a quorum, and who stores and gets hints."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.errors import Overloaded, QuorumMissed, StorageError, StorageFailed, StorageFull
from sadik.features.transactions.transaction import Transaction
from sadik.ids import NodeId
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.items import Item
from sadik.node.quorums.options import RequestOptions
from sadik.node.repair.hints.records import OwnerRange
from tests.node.cluster import BUCKET, GET, SET, Cluster, dots, payloads, run

KEYS = [b"key-%d" % number for number in range(200)]


def writes(value: bytes, keys: list[bytes] = KEYS) -> list[tuple[int, bytes, bytes]]:
    return [(SET, key, value) for key in keys]


def primaries_and_fallbacks(cluster: Cluster, key: bytes) -> tuple[list[str], list[str]]:
    """A key's preference list, split into its primaries and the other nodes."""
    order = cluster.preference(key)
    return order[:3], order[3:]


def test_with_one_of_three_nodes_down_writes_succeed_and_reach_it_on_its_return() -> None:
    """This is the purpose of N=3, W=2: no write is refused, and none stays on only two nodes."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.answer(cluster.submit("n1", writes(b"before")))
            cluster.crash("n3")
            await cluster.wait_until(cluster.is_agreed, "n3 counts as down")
            for name in ("n1", "n2"):
                replies = await cluster.answer(cluster.submit(name, writes(b"after")))
                assert all(reply.ok for reply in replies)
            await cluster.restart("n3")
            await cluster.wait_until(cluster.no_hints, "hints are delivered")
            assert cluster.equal()
            assert [cluster.values("n3", key) for key in KEYS] == [[b"after"]] * len(KEYS)

    run(scenario())


def test_without_a_fallback_repeated_writes_leave_one_key_only_hint() -> None:
    """With three nodes and N=3 the value is stored locally, and many writes must not fill the hint store."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.kill("n3")
            for number in range(20):
                await cluster.set("n1", b"k", b"%d" % number)
            assert cluster.hints("n1") == {"n3": 1}
            assert cluster.kept("n1", b"k") == b""
            assert cluster.hints("n2") == {}
            await cluster.restart("n3")
            await cluster.wait_until(cluster.no_hints)
            assert cluster.values("n3", b"k") == [b"19"]

    run(scenario())


def test_hints_survive_a_restart_of_the_node_that_stores_them() -> None:
    """A restart of the coordinator must not make a replica miss a write permanently (Z9)."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.kill("n3")
            await cluster.answer(cluster.submit("n1", writes(b"v")))
            cluster.crash("n1")
            await cluster.restart("n1")
            assert cluster.hints("n1") == {"n3": len(KEYS)}
            await cluster.restart("n3")
            await cluster.wait_until(cluster.no_hints)
            assert cluster.equal()
            assert len(cluster.local_replica("n3")) == len(KEYS)

    run(scenario())


def test_five_nodes_keep_writing_with_two_primaries_down_and_bring_them_up_to_date() -> None:
    """Sloppy quorum: the first N reachable nodes store the write, so one primary and its fallbacks meet
    W=2."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            for name in ("n4", "n5"):
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            replies = await cluster.answer(cluster.submit("n1", writes(b"v")))
            assert all(reply.ok for reply in replies)
            for name in ("n4", "n5"):
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.no_hints, "hints are delivered")
            assert cluster.equal()
            for key in KEYS:
                primaries, others = primaries_and_fallbacks(cluster, key)
                assert [cluster.values(name, key) for name in primaries] == [[b"v"]] * 3
                assert [cluster.holds(name, key) for name in others] == [b""] * 2

    run(scenario())


def test_fallback_stores_the_version_set_as_a_hint_and_not_as_its_own_data() -> None:
    """A fallback is not a replica of the key, and removes the value after the handoff."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            key = b"k"
            first, _, third, fallback_node, _ = cluster.preference(key)
            await cluster.kill(third)
            assert (await cluster.set(first, key, b"v")).ok
            await cluster.wait_until(lambda: bool(cluster.kept(fallback_node, key)))
            assert payloads(cluster.kept(fallback_node, key)) == [b"v"]
            assert cluster.holds(fallback_node, key) == b""
            assert cluster.hints(fallback_node) == {third: 1}
            assert cluster.hints(first) == {}
            await cluster.restart(third)
            await cluster.wait_until(cluster.no_hints)
            assert cluster.values(third, key) == [b"v"]
            assert cluster.kept(fallback_node, key) == cluster.holds(fallback_node, key) == b""

    run(scenario())


def test_hint_does_not_hide_that_the_local_record_is_unreadable() -> None:
    """A node may have both a local record and a hint for a key, for example after a change of N. It returns
    the hint, but that does not count for the quorum, because the unreadable record may be newer."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            (first, second, down), (fallback_node, _) = primaries_and_fallbacks(cluster, b"k")
            await cluster.kill(down)
            assert (await cluster.set(first, b"k", b"v", w=3)).ok
            cluster.engines[fallback_node].spoil(cluster.digest(b"k"))
            for reader in (first, fallback_node):
                assert isinstance(
                    await cluster.read(reader, b"k", options=RequestOptions(r=3)), QuorumMissed
                ), reader
            for name in (first, second):
                cluster.put(name, b"k", b"")
            await cluster.read(first, b"k", options=RequestOptions(r=3))
            await cluster.wait_until(
                lambda: cluster.values(first, b"k") == cluster.values(second, b"k") == [b"v"]
            )

    run(scenario())


def test_pw_is_not_met_by_fallbacks() -> None:
    """PW requires primaries because reads with PR query them (Q3), so a fallback cannot count."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            key = b"k"
            first, second, third, *_ = cluster.preference(key)
            cluster.crash(second)
            await cluster.kill(third)
            assert (await cluster.set(first, key, b"sloppy", w=3)).ok
            reply = await cluster.set(first, key, b"strict", w=1, pw=2)
            assert reply.refused
            assert isinstance(reply.error, QuorumMissed)
            # Three replicas are reachable, so the error must name the primaries.
            assert str(reply.error) == "1 of 2 primaries can be reached; nothing was done"
            assert (reply.error.required, reply.error.received) == (2, 0)
            assert (await cluster.get(first, key, r=1, pr=2)).refused
            assert (await cluster.get(first, key, r=3)).value == b"sloppy"

    run(scenario())


def test_a_fallback_draws_a_new_actor_when_delivered_hints_are_gone() -> None:
    """The node no longer holds the writes of that actor. The same actor could issue a dot twice, and a
    replica would mistake the new value for the old one."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            key = b"k"
            *primaries, fallback_node, _ = cluster.preference(key)
            for name in primaries:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            before = cluster.node(fallback_node).fallback.actor
            assert (await cluster.set(fallback_node, key, b"v")).ok
            assert [actor for actor, _ in dots(cluster.kept(fallback_node, key))] == [before]
            assert before != cluster.node(fallback_node).store.actor
            for name in primaries:
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.no_hints, "hints are delivered")
            assert cluster.node(fallback_node).fallback.actor != before

    run(scenario())


def test_with_all_primaries_down_a_fallback_coordinates_writes_and_reads() -> None:
    """An always writeable store: while a fallback is reachable, writes are accepted and readable, and reach
    the primaries later."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            key = b"k"
            primaries, others = primaries_and_fallbacks(cluster, key)
            for name in primaries:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            for name in others:
                assert (await cluster.set(name, key, b"by " + name.encode())).ok
                for reader in others:
                    assert (await cluster.get(reader, key)).value == b"by " + name.encode()
                    record = await cluster.read(reader, key)
                    assert not isinstance(record, Exception)
                    assert record.payload == b"by " + name.encode()
            for name in primaries:
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.no_hints, "hints are delivered")
            # Two fallbacks stored hints for three owners. Anti-entropy or read repair updates the third.
            last = b"by " + others[-1].encode()
            for name in primaries:
                assert (await cluster.get(name, key, r=3)).value == last
            await cluster.wait_until(cluster.equal)
            assert cluster.values(primaries[0], key) == [last]

    run(scenario())


def test_hinted_write_does_not_expire_with_the_write_that_it_replaced() -> None:
    """It was acknowledged seconds ago and only fallbacks have it, so anti-entropy could not restore it."""

    async def scenario() -> None:
        async with Cluster(5, peers={"hint_age_ms": 60_000}, engine="log") as cluster:
            key = b"k"
            primaries, (fallback_node, _) = primaries_and_fallbacks(cluster, key)
            for name in primaries:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            assert (await cluster.set(fallback_node, key, b"first")).ok
            await cluster.pass_s(50)
            assert (await cluster.set(fallback_node, key, b"second")).ok
            await cluster.pass_s(15)
            for name in primaries:
                await cluster.restart(name, agreed=False)
            await cluster.settle()
            for name in primaries:
                assert cluster.values(name, key) == [b"second"]

    run(scenario())


def test_expired_hints_trigger_anti_entropy_with_their_owner() -> None:
    """A node was down for longer than the hint age limit, and periodic anti-entropy is off. The loss of the
    hints starts a round as soon as their owner is back."""

    async def scenario() -> None:
        async with Cluster(3, peers={"hint_age_ms": 60_000}, engine="log") as cluster:
            await cluster.kill("n3")
            assert (await cluster.set("n1", b"k", b"v")).ok
            await cluster.pass_s(200)
            assert cluster.node("n1").hints.statistics().expired == 1
            assert cluster.hints("n1") == {}
            await cluster.restart("n3")
            assert cluster.values("n3", b"k") == []
            await cluster.wait_until(cluster.equal, "n3 is compared with", within_s=100)
            assert cluster.values("n3", b"k") == [b"v"]

    run(scenario())


@pytest.mark.parametrize("fallbacks_restart", [False, True])
def test_a_write_that_only_fallbacks_have_outlasts_the_age_limit_of_hints(fallbacks_restart: bool) -> None:
    """Anti-entropy cannot replace these hints, because no primary has the write."""

    async def scenario() -> None:
        async with Cluster(5, peers={"hint_age_ms": 10_000}, engine="log") as cluster:
            primaries, fallbacks = cluster.preference(b"k")[:3], cluster.preference(b"k")[3:]
            await cluster.kill(*primaries)
            assert (await cluster.set(fallbacks[0], b"k", b"v")).ok
            if fallbacks_restart:
                await cluster.kill(*fallbacks)
            await cluster.pass_s(70)
            for name in [*primaries, *fallbacks * fallbacks_restart]:
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.no_hints, "no hint waits", within_s=100)
            assert [b"v"] in [cluster.values(name, b"k") for name in primaries]

    run(scenario())


def test_the_hints_of_a_fallback_expire_once_each_partition_has_a_primary_again() -> None:
    async def scenario() -> None:
        async with Cluster(5, peers={"hint_age_ms": 10_000}, engine="log") as cluster:
            first, second, third, *fallbacks = cluster.preference(b"k")
            await cluster.kill(first, second, third)
            assert (await cluster.set(fallbacks[0], b"k", b"v")).ok
            for name in (second, third):
                await cluster.restart(name, agreed=False)
            await cluster.pass_s(130)
            assert cluster.no_hints()

    run(scenario())


def test_hint_that_cannot_be_stored_triggers_anti_entropy() -> None:
    """W replicas have acknowledged the write, but no hint records which one has not. So the coordinator
    compares with all peers, even if periodic anti-entropy is off."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.kill("n3")

            def fail(*rest: object) -> int:
                raise StorageFull("no room for hints")

            cluster.hint_engines["n1"].write_batch = fail  # type: ignore[method-assign]
            assert (await cluster.set("n1", b"k", b"v")).ok
            assert cluster.hints("n1") == {}
            await cluster.restart("n3")
            assert cluster.values("n3", b"k") == []
            await cluster.wait_until(cluster.equal, "n3 is compared with", within_s=100)
            assert cluster.values("n3", b"k") == [b"v"]

    run(scenario())


def test_a_hint_is_kept_until_its_owner_has_it_on_disk() -> None:
    """The fallback synced it long ago, and removes it when the owner acknowledges. A power cut may lose the
    last second of writes, but this write is much older."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n=1))
            await cluster.pass_s(3)
            owner, fallback_node = cluster.preference(b"k")[:2]
            await cluster.kill(owner)
            assert (await cluster.set(fallback_node, b"k", b"v")).ok
            await cluster.pass_s(10)
            await cluster.restart(owner)
            await cluster.wait_until(cluster.no_hints)
            disk = cluster.crash(owner)
            disk.power_cut(random.Random(1), keep="none")
            await cluster.restart(owner, files=disk)
            assert (await cluster.get(owner, b"k")).value == b"v"

    run(scenario())


def test_update_through_fallbacks_reads_their_hints() -> None:
    """Updates such as APPEND and DEL read first, and the fallbacks' hints are the only copies."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            key = b"k"
            *primaries, fallback_node, _ = cluster.preference(key)
            for name in primaries:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            assert (await cluster.set(fallback_node, key, b"a")).ok
            assert (
                await cluster.update(fallback_node, key, lambda record: record.put(record.payload + b"b"))
                is None
            )
            assert (await cluster.get(cluster.preference(key)[4], key)).value == b"ab"
            assert payloads(cluster.kept(fallback_node, key)) == [b"ab"]

    run(scenario())


@pytest.mark.torture
def test_writes_continue_with_a_full_hint_store_and_the_node_is_refilled_later() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log", peers={"hint_bytes_max": 1 << 20}) as cluster:
            await cluster.kill("n3")
            keys = [b"%d" % number + bytes(8000) for number in range(200)]
            for first in range(0, len(keys), 20):
                replies = await cluster.answer(cluster.submit("n1", writes(b"v", keys[first : first + 20])))
                assert all(reply.ok for reply in replies)
            assert cluster.node("n1").hints.given_up
            assert (await cluster.get("n1", keys[-1])).value == b"v"
            await cluster.restart("n3")
            await cluster.wait_until(
                lambda: cluster.no_hints() and cluster.equal(), "n3 is refilled", within_s=120
            )
            assert cluster.equal()
            assert (await cluster.set("n1", b"k", b"v")).ok

    run(scenario())


def test_too_many_requests_that_wait_for_other_nodes_are_refused_as_busy() -> None:
    """Overload is an early, explicit and retryable refusal, never a growing queue."""

    async def scenario() -> None:
        async with Cluster(3, peers={"in_flight_bytes_max": 1 << 20}) as cluster:
            cluster.cut("n1")
            requests = [
                cluster.submit("n1", [(SET, b"k%d" % number, bytes(200_000))]) for number in range(10)
            ]
            replies = [request.replies[0] for request in requests]
            busy = [reply for reply in replies if reply is not None]
            assert busy
            assert replies.count(None) >= 2
            assert all(reply.refused and isinstance(reply.error, Overloaded) for reply in busy)
            assert len(cluster.local_replica("n1")) == replies.count(None)
            (read,) = cluster.submit("n1", [(GET, b"k0", b"")]).replies
            assert read is not None
            assert isinstance(read.error, Overloaded)
            error = await cluster.update("n1", b"k0", lambda record: record.put(b"v"))
            assert isinstance(error, Overloaded)
            await cluster.heal()
            await cluster.wait_until(lambda: not len(cluster.node("n1").batches))
            assert (await cluster.set("n1", b"k", b"v")).ok

    run(scenario())


def test_missed_quorum_says_whether_the_write_may_have_been_applied() -> None:
    """A refused write is never visible, while one with an unknown outcome may be (D3)."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            # The replicas are known to be down, so the write is refused and leaves no trace.
            cluster.crash("n2")
            await cluster.kill("n3")
            reply = await cluster.set("n1", b"refused", b"v")
            assert isinstance(reply.error, QuorumMissed)
            assert reply.refused
            assert (reply.error.required, reply.error.received) == (2, 0)
            assert sorted(reply.error.reasons) == [("n2", "down"), ("n3", "down")]
            assert cluster.holds("n1", b"refused") == b""
            assert (await cluster.get("n1", b"refused")).refused
            assert (await cluster.set("n1", b"alone", b"v", w=1)).ok
            error = await cluster.update("n1", b"refused", lambda record: record.put(b"v"))
            assert isinstance(error, QuorumMissed)
            assert not error.maybe_applied
            # The links are cut as the write is sent, so its outcome is unknown.
            await cluster.restart("n2", agreed=False)
            await cluster.restart("n3")
            cluster.cut("n1")
            began_s = cluster.loop.time()
            reply = await cluster.set("n1", b"unknown", b"v")
            assert isinstance(reply.error, QuorumMissed)
            assert reply.unknown
            assert (reply.error.required, reply.error.received) == (2, 1)
            assert {node for node, _ in reply.error.reasons} == {"n2", "n3"}
            # The error comes as soon as the silent links are closed, long before the deadline.
            assert cluster.loop.time() - began_s < 0.6
            assert cluster.values("n1", b"unknown") == [b"v"]
            await cluster.heal()
            await cluster.wait_until(cluster.no_hints)
            assert cluster.values("n2", b"unknown") == [b"v"]

    run(scenario())


def test_missed_pw_error_counts_primaries_and_not_replicas() -> None:
    """A fallback has completed W, so "2 of 2 replicas answered" would explain nothing."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", storage={"sync": "always"}) as cluster:
            key = b"k"
            first, second, third, *_ = cluster.preference(key)
            await cluster.kill(third)
            cluster.running[second].worker.delay_s = 3.0
            reply = await cluster.set(first, key, b"v", w=2, pw=2, timeout_ms=400)
            assert reply.unknown
            assert isinstance(reply.error, QuorumMissed)
            assert str(reply.error).startswith("1 of 2 primaries answered")
            assert (reply.error.required, reply.error.received) == (2, 1)

    run(scenario())


def test_write_to_slow_replicas_times_out_with_an_unknown_outcome() -> None:
    """A replica that is connected but slow must not block the client forever. The client gets "unknown" at
    its deadline, and the value still arrives."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            for name in ("n2", "n3"):
                cluster.running[name].worker.delay_s = 3.0
            began_s = cluster.loop.time()
            reply = await cluster.set("n1", b"k", b"v", timeout_ms=400)
            assert 0.35 < cluster.loop.time() - began_s < 0.6
            assert reply.unknown
            assert isinstance(reply.error, QuorumMissed)
            assert ("n2", "it did not answer in time") in reply.error.reasons
            assert (await cluster.get("n1", b"k")).value == b"v"
            for name in ("n2", "n3"):
                cluster.running[name].worker.delay_s = 0.0
            await cluster.wait_until(cluster.no_hints)
            assert cluster.equal()

    run(scenario())


def test_each_batch_has_its_own_deadline_whatever_their_order() -> None:
    """A short deadline ends its batch even if batches with longer ones began before and after it, and those
    still end on time."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            for name in ("n2", "n3"):
                cluster.running[name].worker.delay_s = 3.0
            began_s = cluster.loop.time()
            ended_s: dict[int, float] = {}

            async def write(timeout_ms: int) -> None:
                reply = await cluster.set("n1", b"k%d" % timeout_ms, b"v", timeout_ms=timeout_ms)
                assert reply.unknown
                ended_s[timeout_ms] = cluster.loop.time() - began_s

            await asyncio.gather(*(write(timeout_ms) for timeout_ms in (800, 300, 1500, 600)))
            assert list(ended_s) == [300, 600, 800, 1500]
            for timeout_ms, taken_s in ended_s.items():
                assert timeout_ms / 1000 <= taken_s < timeout_ms / 1000 + 0.2

    run(scenario())


def test_sync_always_acknowledges_only_after_w_fsyncs() -> None:
    """In this mode an acknowledged write survives power cuts, so local and remote replicas count only after
    their fsync."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            for name in cluster.names:
                cluster.running[name].worker.delay_s = 0.1
            request = cluster.submit("n1", [(SET, b"k", b"v")])
            await cluster.pass_s(0.08)
            assert not request.done
            (reply,) = await cluster.answer(request)
            assert reply.ok
            cluster.running["n1"].worker.delay_s = 5.0
            (reply,) = await cluster.answer(cluster.submit("n1", [(SET, b"k", b"w")]))
            assert reply.ok, "two others are W"
            cluster.running["n1"].worker.delay_s = 0.0

    run(scenario())


def test_quorums_of_a_request_override_those_of_its_bucket() -> None:
    """The operator sets R and W per bucket, and the client per request."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.isolate("n3")
            assert (await cluster.set("n1", b"k", b"v", w=3)).refused
            assert (await cluster.set("n1", b"k", b"v", w=2)).ok
            assert (await cluster.set("n3", b"k", b"v")).refused
            assert (await cluster.set("n3", b"k", b"v", w=1)).ok
            assert (await cluster.get("n3", b"k", r=2)).refused
            error = await cluster.update(
                "n1", b"k", lambda record: record.put(b"v"), options=RequestOptions(w=3)
            )
            assert isinstance(error, QuorumMissed)
            await cluster.heal()

    run(scenario())


def test_writes_without_context_through_a_fallback_stay_siblings_across_handoffs() -> None:
    """Regression: a fallback wrote under the node's own actor, and ignored its hints. That actor's next write
    then claimed to have seen the first one, and the merge dropped an acknowledged write. Now the fallback
    writes under its own actor, on top of its hints."""

    async def scenario() -> None:
        async with Cluster(5, engine="log") as cluster:
            primaries, others = primaries_and_fallbacks(cluster, b"k")
            fallback_node = cluster.node(others[0])

            async def put(value: bytes) -> None:
                await cluster.plain(others[0]).write(
                    b"0", b"k", value, context=None, metadata=b"", options=RequestOptions()
                )

            for name in primaries:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            await put(b"a")
            await put(b"b")
            assert sorted(payloads(cluster.kept(others[0], b"k"))) == [b"a", b"b"]
            for name in primaries:
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.no_hints, "hints are delivered")
            for name in primaries:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            await put(b"c")
            actors = {actor for actor, _ in dots(cluster.kept(others[0], b"k"))}
            assert fallback_node.store.actor not in actors
            for name in primaries:
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.no_hints, "hints are delivered")
            await cluster.repair()
            assert cluster.equal()
            assert sorted(cluster.values(primaries[0], b"k")) == [b"a", b"b", b"c"]

    run(scenario())


def test_transaction_whose_hinted_part_fails_reports_an_unknown_outcome() -> None:
    """One key is a local record and succeeds at once. The other needs a hint, which cannot be stored. The
    part that ends last reports the failure, and that the transaction may have been applied."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            primaries, others = primaries_and_fallbacks(cluster, b"k")
            for name in primaries:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            me = others[0]
            own = next(key for key in KEYS if me in cluster.preference(key)[:3])

            def fail(*arguments: object) -> int:
                raise StorageFull("no room for hints")

            cluster.hint_engines[me].put_many = fail  # type: ignore[method-assign]

            def change(transaction: Transaction) -> None:
                for key in (own, b"k"):
                    transaction.key(key).put(b"v")

            with pytest.raises(StorageError) as failure:
                await cluster.transact(me, change, options=RequestOptions(r=1, w=1))
            assert failure.value.maybe_applied, "one of the two keys is written"
            assert cluster.values(me, own) == [b"v"]
            del cluster.hint_engines[me].put_many

    run(scenario())


def test_timestamps_too_far_ahead_are_rejected_and_the_error_names_the_clock() -> None:
    """A node with a fast clock must not win over all others for as long as it is ahead. It keeps its write,
    but gets no acknowledgement for it until the clocks agree."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            cluster.running["n1"].clock.offset_ms = 2000
            reply = await cluster.set("n1", b"k", b"ahead")
            assert reply.unknown
            assert isinstance(reply.error, QuorumMissed)
            ((node, reason),) = set(reply.error.reasons)
            assert node == "this node"
            assert "ms ahead of those of the other nodes" in reason
            assert cluster.holds("n2", b"k") == cluster.holds("n3", b"k") == b""
            assert (await cluster.set("n2", b"k", b"right")).ok
            cluster.running["n1"].clock.offset_ms = 0
            await cluster.pass_s(2.5)
            await cluster.settle()
            assert set(cluster.values("n2", b"k")) == {b"ahead", b"right"}

    run(scenario())


def test_full_hint_store_refuses_only_the_writes_that_do_not_fit() -> None:
    """A fallback stores a batch key by key. A stored hint is acknowledged and reaches its owner. A refused
    one reaches no node, or a client could read a refused write (D3)."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            primaries, others = primaries_and_fallbacks(cluster, b"k")
            me = others[0]
            second = next(key for key in KEYS if cluster.preference(key) == cluster.preference(b"k"))
            for name in primaries:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            store = cluster.hint_engines[me]
            write = store.put_many
            calls: list[int] = []

            def fail_later(items: list[Item], space: int = 0) -> int:
                calls.append(len(items))
                if len(calls) > 1:
                    raise StorageFull("no room for hints")
                return write(items, space)

            store.put_many = fail_later  # type: ignore[method-assign]
            replies = await cluster.answer(cluster.submit(me, [(SET, b"k", b"v"), (SET, second, b"v")]))
            assert len(calls) > 1
            assert [reply.ok for reply in replies] == [True, False]
            assert replies[1].refused
            (reply,) = await cluster.answer(cluster.submit(me, [(SET, b"k", b"w")]))
            assert reply.refused
            del store.put_many
            assert payloads(cluster.kept(me, b"k")) == [b"v"]
            for name in primaries:
                await cluster.restart(name, agreed=False)
            await cluster.wait_until(cluster.no_hints)
            assert any(cluster.values(name, b"k") == [b"v"] for name in primaries)
            assert not any(cluster.holds(name, second) for name in primaries)

    run(scenario())


def test_reads_succeed_despite_an_unreadable_hint_in_a_failed_hint_store() -> None:
    """A fallback drops an unreadable hint, which is a write. If that fails, reads are still answered, with
    the value from the remaining primaries."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            (first, second, down), (me, *_) = primaries_and_fallbacks(cluster, b"k")
            await cluster.kill(down)
            mine = next(key for key in KEYS if me in cluster.preference(key)[:3])
            assert (await cluster.set(first, b"k", b"v", w=3)).ok
            assert payloads(cluster.kept(me, b"k")) == [b"v"]

            def fail(*rest: object) -> int:
                raise StorageFailed("a sync failed")

            store = cluster.hint_engines[me]
            store.put_many = store.remove = fail  # type: ignore[method-assign]
            store.spoil(OwnerRange(NodeId(down)).hint_digest(cluster.digest(b"k")))
            for name in (first, second, me):
                assert (await cluster.get(name, b"k", r=3)).value == b"v"
            value = await cluster.connect(me).call(b"MGET", b"k", mine)
            assert value == b"*2\r\n$1\r\nv\r\n$-1\r\n"
            assert cluster.node(me).hints.statistics().present == 1

    run(scenario())


def test_replicas_span_the_zones_and_a_whole_zone_may_go_down_and_come_back() -> None:
    """A zone is a failure domain. Each key has a replica in the other zone, so writes continue, and all
    replicas are repaired afterwards."""

    async def scenario() -> None:
        zones = ["a", "b", "a", "b", "a"]
        async with Cluster(5, engine="log", zones=zones, partitions=64) as cluster:
            zone_of = dict(zip(cluster.names, zones, strict=True))
            for key in KEYS:
                assert {zone_of[name] for name in cluster.preference(key)[:3]} == {"a", "b"}
            assert all(reply.ok for reply in await cluster.answer(cluster.submit("n1", writes(b"before"))))
            for zone, entry in (("b", "n1"), ("a", "n2")):
                lost = [name for name in cluster.names if zone_of[name] == zone]
                for name in lost:
                    cluster.crash(name)
                await cluster.wait_until(cluster.is_agreed)
                for value in (b"first", b"second"):
                    replies = await cluster.answer(cluster.submit(entry, writes(value + zone.encode())))
                    assert all(reply.ok for reply in replies)
                replies = await cluster.answer(cluster.submit(entry, [(GET, key, b"") for key in KEYS]))
                assert [reply.value for reply in replies] == [b"second" + zone.encode()] * len(KEYS)
                for name in lost:
                    await cluster.restart(name, agreed=False)
                await cluster.settle()
                for key in KEYS:
                    for name in cluster.preference(key)[:3]:
                        assert cluster.values(name, key)[0] == b"second" + zone.encode()

    run(scenario())


def test_rolling_restart_fails_no_request_at_the_other_nodes() -> None:
    """Clients do not notice a rolling upgrade, except for requests in flight to the node that stops."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            written = 0
            for name in cluster.names:
                await cluster.stop(name)
                await cluster.wait_until(cluster.is_agreed)
                entries = [other for other in cluster.names if other != name]
                for step in range(10):
                    keys = [b"key-%d" % (written + number) for number in range(5)]
                    written += 5
                    entry = entries[step % 2]
                    assert all(
                        r.ok for r in await cluster.answer(cluster.submit(entry, [(SET, k, k) for k in keys]))
                    )
                    (reply,) = await cluster.answer(cluster.submit(entries[0], [(GET, keys[-1], b"")]))
                    assert reply.value == keys[-1]
                await cluster.restart(name)
            await cluster.wait_until(cluster.no_hints)
            assert cluster.equal(), cluster.differences()
            assert len(cluster.local_replica("n1")) == written

    run(scenario())
