"""A replica's hard state across restarts."""

from __future__ import annotations

import pytest

from sadik.errors import ProtocolError, StorageFull
from sadik.features.consistent.voting import INTACT, MIXED, Ballot
from sadik.node.data.items import EXCHANGE, encode_items
from tests.features.consistent.harness import at_rest, bucket_at, call, strong_cluster
from tests.node.cluster import run


def state_of(hard_state):
    return (
        hard_state.incarnation,
        list(hard_state.promised),
        [cursor.position for cursor in hard_state.cursors],
        list(hard_state.conditions),
    )


def test_a_killed_replica_knows_its_promises_and_positions():
    async def scenario():
        async with strong_cluster(3, engine="log") as cluster:
            for number in range(40):
                await call(cluster, "n1", "SET", number, "v")
            await at_rest(cluster)
            hard_state = bucket_at(cluster, "n2").hard_state
            hard_state.promise([3], Ballot(99, "n3", 7))
            hard_state.downgrade([4], MIXED)
            hard_state.save()
            before = state_of(hard_state)
            cluster.crash("n2")
            cluster.cut("n2")
            await cluster.restart("n2", agreed=False)
            assert state_of(bucket_at(cluster, "n2").hard_state) == before

    run(scenario())


def test_a_step_that_the_engine_refuses_changes_no_position(monkeypatch):
    async def scenario():
        async with strong_cluster(1) as cluster:
            hard_state = bucket_at(cluster, "n1").hard_state
            cursor, before = hard_state.cursors[0], state_of(hard_state)

            def refuse(*arguments):
                raise StorageFull("no room")

            with monkeypatch.context() as patch:
                patch.setattr(cluster.node("n1").engine, "write_step", refuse)
                with pytest.raises(StorageFull):
                    hard_state.append(cursor, cursor.stamp + 1, None, [], ((),))
                with pytest.raises(StorageFull):
                    hard_state.adopt(
                        None, [bytes(16)], {0: hard_state.new_cursor(cursor.position._replace(stamp=1))}
                    )
            assert state_of(hard_state) == before
            assert set(hard_state.conditions) == {INTACT}

    run(scenario())


def test_an_invalid_version_set_is_refused():
    async def scenario():
        async with strong_cluster(1) as cluster:
            with pytest.raises(ProtocolError, match="invalid version set"):
                bucket_at(cluster, "n1").hard_state.batch_of(
                    encode_items([(bytes(16), b"\x010\x00\x01k", b"?")], EXCHANGE)
                )

    run(scenario())
