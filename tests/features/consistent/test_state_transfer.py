"""A replica that is behind, or ahead, gets exactly the source's records."""

from __future__ import annotations

import random

import pytest

from sadik.features.consistent import state_transfer
from sadik.features.consistent.messages import Compare
from sadik.features.consistent.sessions import ReplicaSession
from sadik.features.consistent.voting import INTACT, MIXED
from tests.features.consistent.harness import (
    UNKNOWN,
    at_rest,
    bucket_at,
    call,
    partition_of,
    records_at,
    replicas_of,
    strong_cluster,
    until_served,
)
from tests.node.cluster import run


async def write_some(cluster, name, rng, count):
    for _ in range(count):
        key = f"{{{rng.randrange(2)}}}{rng.randrange(20)}"
        words = rng.choice(
            [("SET", key, rng.random()), ("DEL", key), ("HSET", "h" + key, rng.randrange(4), 1)]
        )
        await until_served(cluster, name, *words)


@pytest.mark.parametrize(("page_records", "held_bytes"), [(1024, 1 << 20), (3, 1 << 20), (3, 0)])
def test_pages_of_any_size_end_in_the_same_records_under_concurrent_writes(
    page_records, held_bytes, monkeypatch
):
    monkeypatch.setattr(state_transfer, "PAGE_RECORDS", page_records)
    monkeypatch.setattr(state_transfer, "BUFFER_BYTES_MAX", held_bytes)
    rng = random.Random(page_records)

    async def scenario():
        async with strong_cluster(3) as cluster:
            await write_some(cluster, "n1", rng, 80)
            cluster.crash("n3")
            await write_some(cluster, "n1", rng, 80)
            cluster.delay = lambda: 0.005
            await cluster.restart("n3", agreed=False)
            await write_some(cluster, "n1", rng, 80)
            await at_rest(cluster)
            assert records_at(cluster, "n3") == records_at(cluster, "n1")

    run(scenario())


@pytest.mark.parametrize(("held_bytes", "meanwhile"), [(1 << 20, INTACT), (0, MIXED)])
def test_a_partition_with_small_differences_changes_in_one_step(held_bytes, meanwhile, monkeypatch):
    """So a source that dies half-way leaves a copy that can still be a source."""
    monkeypatch.setattr(state_transfer, "PAGE_RECORDS", 4)
    monkeypatch.setattr(state_transfer, "BUFFER_BYTES_MAX", held_bytes)

    async def scenario():
        async with strong_cluster(3) as cluster:
            await cluster.isolate("n3")
            for number in range(20):
                await until_served(cluster, "n1", "SET", f"{{t}}{number}", "v")
            partition, source, hard_state = (
                partition_of(cluster, b"t"),
                bucket_at(cluster, "n1").hard_state,
                bucket_at(cluster, "n3").hard_state,
            )
            cursor = hard_state.new_cursor(source.cursors[partition].position)
            copy, seen = state_transfer.CopyReceiver(hard_state, [partition], lambda partition: cursor), set()
            while copy.uncopied:
                seen.add((hard_state.conditions[partition], bool(records_at(cluster, "n3"))))
                copy.store_reply(
                    state_transfer.differences(source, copy.next_request(), skips_unreadable=False)
                )
            assert seen == {(INTACT, False), (meanwhile, meanwhile == MIXED)}
            assert (hard_state.conditions[partition], hard_state.cursors[partition]) == (INTACT, cursor)
            assert records_at(cluster, "n3") == records_at(cluster, "n1")
            assert await call(cluster, "n1", "DBSIZE") == b":20\r\n"

    run(scenario())


@pytest.mark.parametrize("held_bytes", [1 << 20, 0])
def test_a_write_to_already_compared_records_reaches_the_copy(held_bytes, monkeypatch):
    """The leader changes or deletes every key between any two pages."""
    monkeypatch.setattr(state_transfer, "PAGE_RECORDS", 4)
    monkeypatch.setattr(state_transfer, "BUFFER_BYTES_MAX", held_bytes)
    keys, send, waiting = [f"{{t}}{number}" for number in range(16)], ReplicaSession.send, []

    def held_back(session, message):
        if isinstance(message, Compare):
            waiting.append((session, message))
            return True
        return send(session, message)

    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, _, third = replicas_of(cluster, b"t")
            await cluster.isolate(third)
            for key in keys:
                await until_served(cluster, leader, "SET", key, "first")
            partition, hard_state = partition_of(cluster, b"t"), bucket_at(cluster, third).hard_state
            monkeypatch.setattr(ReplicaSession, "send", held_back)
            await cluster.heal()
            await cluster.wait_until(lambda: waiting)
            pages = 0
            while waiting:
                pages += 1
                for number, key in enumerate(keys):
                    words = ("DEL", key) if number % 4 == pages % 4 else ("SET", key, pages)
                    await until_served(cluster, leader, *words)
                assert hard_state.conditions[partition] == INTACT or not held_bytes
                send(*waiting.pop(0))
                await cluster.pass_s(0.01)
            assert pages > 2
            assert records_at(cluster, third) == records_at(cluster, leader)

    run(scenario())


def test_a_key_that_only_a_deposed_leader_has_is_removed():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            cluster.cut(leader)
            assert UNKNOWN in await call(cluster, leader, "SET", "k", "unconfirmed")
            await until_served(cluster, second, "SET", "{k}2", "confirmed")
            await cluster.heal()
            await at_rest(cluster)
            assert await call(cluster, leader, "EXISTS", "k") == b":0\r\n"

    run(scenario())
