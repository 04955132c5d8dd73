"""A key whose siblings fit into no message holds up no other key, and the doctor names it."""

from __future__ import annotations

import pytest

from sadik.node.quorums.options import RequestOptions
from tests.api.node_reports import overview_of
from tests.node import cluster as clusters
from tests.node.cluster import BUCKET, SET, Cluster, run

MESSAGE_BYTES = 2 << 20
KEYS = [b"k%d" % number for number in range(60)]
ALONE = RequestOptions(w=1)


@pytest.fixture(autouse=True)
def short_messages(monkeypatch):
    links = clusters.SimulatedLinks
    monkeypatch.setattr(
        clusters,
        "SimulatedLinks",
        lambda *given, **named: links(*given, **named | {"payload_bytes_max": MESSAGE_BYTES}),
    )


async def write_at(one, name):
    """Give a node that is cut off an oversized key, and many small ones."""
    for _ in range(3):
        await one.plain(name).write(BUCKET, b"big", bytes(800_000), context=None, metadata=b"", options=ALONE)
    await one.answer(one.submit(name, [(SET, key, b"v") for key in KEYS], options=ALONE))


def has_small_keys(one, *names):
    return all(one.holds(name, key) for name in names for key in KEYS)


async def findings(overview):
    return [it for it in (await overview.document())["troubles"] if it["text"].startswith("Key")]


async def follow_the_advice(one, name):
    overview = {it: overview_of(one, it) for it in one.lives}["n2"]
    (finding,) = await findings(overview)
    assert finding["text"].startswith(f"Key big in bucket 0 has 2 MiB of siblings on node {name}")
    assert f"SET on node {name}" in finding["advice"]
    assert await one.connect(name).call(b"SET", b"big", b"small") == b"+OK\r\n"
    await one.pass_s(2)
    assert await findings(overview) == []


def test_hints_of_other_keys_are_delivered():
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await cluster.isolate("n1")
            await write_at(cluster, "n1")
            await cluster.heal()
            await cluster.wait_until(cluster.no_hints, "no hint waits")
            assert has_small_keys(cluster, "n2", "n3")
            await follow_the_advice(cluster, "n1")
            await cluster.wait_until(cluster.equal)

    run(scenario())


@pytest.mark.parametrize("asker", ["n1", "n3"])
def test_the_exchange_repairs_other_keys_and_does_not_count_as_complete(asker):
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await cluster.isolate("n1")
            await write_at(cluster, "n1")
            listen = cluster.deafen("n2"), cluster.deafen("n3")
            await cluster.heal()
            await cluster.wait_until(cluster.no_hints, "all hints are lost", within_s=60)
            for again in listen:
                again()
            assert not has_small_keys(cluster, "n3")
            await cluster.repair(asker)
            exchange = cluster.node(asker).anti_entropy
            assert has_small_keys(cluster, "n3")
            assert (exchange.statistics().errors, exchange.last_round_for_proof) == ((), 0)
            await follow_the_advice(cluster, "n1")
            await cluster.repair()
            assert cluster.equal()

    run(scenario())


def test_a_move_copies_other_keys_and_ends_once_the_key_is_replaced():
    async def scenario():
        async with Cluster(2, engine="log", spares=1, partitions=8) as cluster:
            await write_at(cluster, "n1")
            operator = cluster.node("n1").administration
            await operator.commit(
                (await operator.stage({"action": "join", "node": "n2"}))["version"], force=False
            )
            await cluster.wait_until(lambda: has_small_keys(cluster, "n2"), "the small keys have moved")
            await cluster.pass_s(5)
            assert not cluster.is_settled()
            await follow_the_advice(cluster, "n1")
            await cluster.wait_until(cluster.is_settled, "the move ends", within_s=60)
            assert cluster.values("n2", b"big") == [b"small"]

    run(scenario())
