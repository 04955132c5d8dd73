"""Regression tests for bugs that the simulator's ``exact`` profile has found, and for related ones."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace

import pytest

from sadik.errors import StorageFull
from sadik.features.consistent.hard_state import stored_states
from sadik.features.consistent.leader_requests import Clear
from sadik.features.consistent.messages import Compare
from sadik.features.consistent.sessions import ReplicaSession
from sadik.features.consistent.voting import INTACT, UNVERIFIED
from sadik.node.buckets.registry import BucketProperties
from sadik.sim.runtime.files import SimFiles
from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    UNKNOWN,
    accept_loss,
    at_rest,
    bucket_at,
    call,
    leaders_of,
    partition_of,
    records_at,
    replicas_of,
    strong_cluster,
    until_served,
)
from tests.node.cluster import BUCKET, Cluster, run


@pytest.mark.parametrize(("start", "count"), [(strong_cluster, 3), (Cluster, 3), (Cluster, 1)])
@pytest.mark.parametrize(
    ("add", "length"), [("'RPUSH', KEYS[1], 'v'", "LLEN"), ("'XADD', KEYS[1], '*', 'f', 'v'", "XLEN")]
)
def test_a_script_stores_the_first_element_of_a_list_or_a_stream(start, count, add, length):
    async def scenario():
        async with start(count) as cluster:
            await call(cluster, "n1", "EVAL", f"return redis.call({add})", 1, "key")
            assert await call(cluster, "n1", length, "key") == b":1\r\n"

    run(scenario())


def test_pops_that_wait_for_an_election_go_to_the_new_leader(caplog):
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, _, third = replicas_of(cluster, b"k")
            await call(cluster, leader, "RPUSH", "k", "a", "b", "c")
            cluster.crash(leader)
            cluster.delay = lambda: 0.01
            await cluster.wait_until(lambda: not cluster.sees(third, leader))
            replies = await asyncio.gather(*(call(cluster, third, "LPOP", "k", 1) for _ in range(3)))
            assert sorted(replies) == [b"*1\r\n" + bulk(value) for value in (b"a", b"b", b"c")]

    run(scenario())
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


def test_a_transaction_that_has_waited_for_a_leader_sees_its_own_short_lived_key():
    async def scenario():
        async with strong_cluster(3) as cluster:
            _, second, third = replicas = replicas_of(cluster, b"k")
            cluster.crash(replicas[0])
            cluster.cut(third)
            client = cluster.connect(second)
            await cluster.wait_until(lambda: not cluster.sees(second, replicas[0]))
            for words in ([b"MULTI"], [b"SET", b"k", b"v", b"PX", b"20"], [b"GET", b"k"]):
                await client.call(*words)
            cluster.loop.call_later(0.1, cluster.network.heal)
            assert await client.call(b"EXEC") == b"*2\r\n" + OK + bulk(b"v")

    run(scenario())


def test_an_acknowledged_flush_deletes_no_later_write():
    """The first leader hangs while it holds the request, and forwards it when it resumes."""

    async def scenario():
        async with strong_cluster(3, limits={"request_timeout_ms": 5000}) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            records, awake = cluster.node(leader).strong_records, asyncio.Event()
            run_or_forward = records._run_or_forward

            async def late(request, *arguments, **named):
                if isinstance(request, Clear):
                    cluster.cut(leader)
                    await awake.wait()
                return await run_or_forward(request, *arguments, **named)

            records._run_or_forward = late
            flushed = await call(cluster, second, "FLUSHDB")
            assert await until_served(cluster, second, "SET", "k", "later") == OK
            await cluster.heal()
            await at_rest(cluster)
            awake.set()
            await cluster.pass_s(0.5)
            assert UNKNOWN in flushed or await call(cluster, second, "GET", "k") == bulk(b"later")

    run(scenario())


def test_one_start_with_accept_loss_is_enough_whatever_follows():
    async def scenario():
        async with strong_cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            incarnation = bucket_at(cluster, "n2").hard_state.incarnation
            await cluster.stop("n2")
            accept_loss(cluster, "n2", True)
            await cluster.open("n2")
            cluster.crash("n2").power_cut(random.Random(1), "none")
            accept_loss(cluster, "n2", False)
            await cluster.restart("n2")
            assert bucket_at(cluster, "n2").hard_state.incarnation != incarnation

    run(scenario())


def test_a_start_with_accept_loss_fails_if_the_new_incarnation_cannot_be_stored(monkeypatch):
    def refuse(*arguments):
        raise StorageFull("the disk is full")

    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            await cluster.stop("n2")
            accept_loss(cluster, "n2", True)
            with monkeypatch.context() as patch:
                patch.setattr("sadik.features.consistent.hard_state.store_step", refuse)
                with pytest.raises(StorageFull):
                    await cluster.open("n2")

    run(scenario())


async def stop_with_a_prepared_copy(cluster):
    """Stop n2 while it waits for the switch to its first strongly consistent bucket."""
    await cluster.set("n1", b"k", b"v")
    change = cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(consistent=True))
    conversion = asyncio.ensure_future(change)
    participant = cluster.node("n2")
    prepare = participant.strong.prepare

    def prepare_and_cut(*arguments, **named):
        prepare(*arguments, **named)
        cluster.cut("n2")

    participant.strong.prepare = prepare_and_cut
    await cluster.wait_until(lambda: participant.buckets.get(BUCKET).has_prepared_copy)
    assert staged_conditions(participant) == {INTACT}
    await cluster.stop("n2")
    await asyncio.gather(conversion, return_exceptions=True)


def staged_conditions(node):
    states = stored_states(dict(node.engine.system_items()), node.buckets.staged_form(BUCKET).space)
    return {condition for _, condition in states.values()}


def test_one_start_with_accept_loss_is_enough_for_a_prepared_copy():
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await stop_with_a_prepared_copy(cluster)
            accept_loss(cluster, "n2", True)
            await cluster.open("n2")
            cluster.crash("n2").power_cut(random.Random(1), "none")
            accept_loss(cluster, "n2", False)
            assert staged_conditions(await cluster.restart("n2", agreed=False)) == {UNVERIFIED}

    run(scenario())


@pytest.mark.parametrize("option", ["accept_loss", "accept_old_copy"])
def test_a_start_fails_if_a_prepared_copy_cannot_record_the_declared_loss(monkeypatch, option):
    def refuse(*arguments):
        raise StorageFull("the disk is full")

    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await stop_with_a_prepared_copy(cluster)
            config = cluster.configs["n2"]
            cluster.configs["n2"] = replace(config, storage=replace(config.storage, **{option: True}))
            with monkeypatch.context() as patch:
                patch.setattr("sadik.features.consistent.hard_state.store_step", refuse)
                with pytest.raises(StorageFull):
                    await cluster.open("n2")

    run(scenario())


def test_a_prepared_copy_records_a_lost_region_once_the_disk_has_space(monkeypatch):
    def refuse(*arguments):
        raise StorageFull("the disk is full")

    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await stop_with_a_prepared_copy(cluster)
            node = await cluster.open("n2")
            monkeypatch.setattr(type(node.engine), "in_doubt", property(lambda engine: engine is node.engine))
            with monkeypatch.context() as patch:
                patch.setattr(node.engine, "write_step", refuse)
                await cluster.pass_s(0.2)
            assert staged_conditions(node) == {INTACT}
            await cluster.pass_s(0.2)
            assert staged_conditions(node) == {UNVERIFIED}

    run(scenario())


def test_a_lost_region_is_not_accepted_before_the_new_incarnation_is_stored(monkeypatch):
    """After a crash, nothing would show that the replica has lost records, and it would vote as before."""
    accepted = []

    def refuse(*arguments):
        raise StorageFull("the disk is full")

    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            node = cluster.node("n2")
            monkeypatch.setattr(type(node.engine), "in_doubt", property(lambda engine: engine is node.engine))
            monkeypatch.setattr(node.engine, "accept_loss", lambda: accepted.append(True))
            with monkeypatch.context() as patch:
                patch.setattr(node.engine, "write_step", refuse)
                await cluster.pass_s(0.2)
                with pytest.raises(StorageFull):
                    await node.anti_entropy.accept_lost_regions()
            assert not accepted
            await node.anti_entropy.accept_lost_regions()
            assert accepted

    run(scenario())


def test_a_follower_whose_compare_request_is_not_sent_catches_up(monkeypatch):
    send, refused = ReplicaSession.send, []

    def refuse_once(session, message):
        if isinstance(message, Compare) and not message.positions and not refused:
            refused.append(message)
            return False
        return send(session, message)

    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, _, third = replicas_of(cluster, b"k")
            await cluster.isolate(third)
            assert await call(cluster, leader, "SET", "k", "v") == OK
            monkeypatch.setattr(ReplicaSession, "send", refuse_once)
            await cluster.heal()
            await at_rest(cluster)
            assert refused
            assert records_at(cluster, third) == records_at(cluster, leader)

    run(scenario())


@pytest.mark.parametrize(
    ("before", "meanwhile", "runs"),
    [
        ("", "SET k v, DEL k", False),
        ("", "SET k v PX 10", False),
        ("", "SET k v, FLUSHDB", False),
        ("INCR k", "INCR k, DECR k", False),
        ("SADD k a", "SADD k b, SREM k b", False),
        ("SET k v", "FLUSHDB", False),
        ("SET k v PX 300", "", False),
        ("SET k v PX 10", "", True),
        ("SET k v, DEL k", "", True),
        ("SET k v", "GET k, SET {k}2 v, SET k w NX", True),
    ],
)
def test_watch_detects_every_change_even_if_it_was_undone(before, meanwhile, runs):
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            client = cluster.connect(second)
            for commands, wait_s, last in ((before, 0.05, b"WATCH k"), (meanwhile, 3, b"MULTI")):
                for command in filter(None, commands.split(", ")):
                    await call(cluster, leader, *command.split())
                await cluster.pass_s(wait_s)
                assert await client.call(*last.split()) == OK
            await client.call(b"SET", b"k", b"mine")
            assert await client.call(b"EXEC") == (b"*1\r\n" + OK if runs else b"*-1\r\n")

    run(scenario())


def test_no_request_goes_to_a_replica_that_has_only_a_link(monkeypatch):
    async def scenario():
        async with strong_cluster(4) as cluster:
            first, second, _ = replicas = replicas_of(cluster, b"k")
            (outsider,) = {*cluster.names} - {*replicas}
            cluster.crash(first)
            await cluster.wait_until(lambda: not cluster.sees(outsider, first))
            bucket = bucket_at(cluster, outsider)
            with monkeypatch.context() as patch:
                patch.setattr(bucket.sessions.peers, "is_up", lambda node: True)
                bucket.on_change()
                assert bucket.routes()[partition_of(cluster, b"k")] == second

    run(scenario())


@pytest.mark.parametrize("index", [0, 1])
def test_a_read_of_two_collections_in_one_slot_sees_one_state(index):
    async def scenario():
        async with strong_cluster(3) as cluster:
            replicas, rng = replicas_of(cluster, b"k"), random.Random(1)
            await call(cluster, replicas[0], "SADD", "{k}a", "x")
            cluster.delay = lambda: rng.uniform(0, 0.004)

            async def move():
                for source, target in [("{k}a", "{k}b"), ("{k}b", "{k}a")] * 20:
                    assert await call(cluster, replicas[0], "SMOVE", source, target, "x") == b":1\r\n"

            mover, seen = asyncio.ensure_future(move()), set()
            while not mover.done():
                seen.add(await call(cluster, replicas[index], "SUNION", "{k}a", "{k}b"))
            await mover
            assert seen == {b"*1\r\n" + bulk(b"x")}

    run(scenario())


def test_a_wiped_replica_that_knows_few_members_starts_no_term():
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            await call(cluster, "n1", "SET", "k", "v")
            cluster.crash("n3")
            node = await cluster.restart("n3", files=SimFiles(), agreed=False)
            node.strong.on_tick = lambda now_ns: None
            await cluster.wait_until(lambda: cluster.is_agreed() and node.strong.buckets)
            await cluster.isolate("n3")
            node.strong.members = lambda: {"n3"}
            del node.strong.on_tick
            await cluster.pass_s(5)
            assert bucket_at(cluster, "n3").terms == []

    run(scenario())


@pytest.mark.sampled
@pytest.mark.parametrize("cut_from", [(1, 2), (1,)], ids=["both other replicas", "the next owner"])
@pytest.mark.parametrize("command", ["INCR k", "SET k 1", "HSET k f v"])
def test_a_non_replica_avoids_a_replica_that_has_no_leader(cut_from, command):
    async def scenario():
        async with strong_cluster(4) as cluster:
            replicas = replicas_of(cluster, b"k")
            (outsider,) = {*cluster.names} - {*replicas}
            await cluster.isolate(replicas[0], *replicas[1:])
            await cluster.wait_until(lambda: leaders_of(cluster, b"k") == [replicas[1]])
            cluster.network.heal()
            cluster.cut(replicas[0], *(replicas[index] for index in cut_from))
            await cluster.pass_s(3)
            for _ in range(10):
                assert not (await call(cluster, outsider, *command.split())).startswith(b"-")
                await cluster.pass_s(0.7)
            await cluster.heal()
            await at_rest(cluster)
            await cluster.pass_s(6)
            assert bucket_at(cluster, outsider).routes()[partition_of(cluster, b"k")] == replicas[0]

    run(scenario())
