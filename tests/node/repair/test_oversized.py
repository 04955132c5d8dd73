"""A key whose siblings exceed the message limit blocks no other key, and the doctor reports it."""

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
        lambda *arguments, **options: links(*arguments, **options | {"payload_bytes_max": MESSAGE_BYTES}),
    )


async def write_at(cluster, name):
    """Write an oversized key and many small ones to an isolated node."""
    for _ in range(3):
        await cluster.plain(name).write(
            BUCKET, b"big", bytes(800_000), context=None, metadata=b"", options=ALONE
        )
    await cluster.answer(cluster.submit(name, [(SET, key, b"v") for key in KEYS], options=ALONE))


def has_small_keys(cluster, *names):
    return all(cluster.holds(name, key) for name in names for key in KEYS)


async def findings(overview):
    return [
        problem for problem in (await overview.document())["troubles"] if problem["text"].startswith("Key")
    ]


async def follow_the_advice(cluster, name):
    overview = {node: overview_of(cluster, node) for node in cluster.running}["n2"]
    (finding,) = await findings(overview)
    assert finding["text"].startswith(f"Key big in bucket 0 has 2 MiB of siblings on node {name}")
    assert f"SET on node {name}" in finding["advice"]
    assert await cluster.connect(name).call(b"SET", b"big", b"small") == b"+OK\r\n"
    await cluster.pass_s(2)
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


@pytest.mark.parametrize("initiator", ["n1", "n3"])
def test_the_exchange_repairs_other_keys_and_does_not_count_as_complete(initiator):
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await cluster.isolate("n1")
            await write_at(cluster, "n1")
            undeafen = cluster.deafen("n2"), cluster.deafen("n3")
            await cluster.heal()
            await cluster.wait_until(cluster.no_hints, "all hints are lost", within_s=60)
            for restore in undeafen:
                restore()
            assert not has_small_keys(cluster, "n3")
            await cluster.repair(initiator)
            exchange = cluster.node(initiator).anti_entropy
            assert has_small_keys(cluster, "n3")
            assert (exchange.statistics().errors, exchange.last_round_for_proof) == ((), 0)
            await follow_the_advice(cluster, "n1")
            await cluster.repair()
            assert cluster.equal()

    run(scenario())


def test_rebalancing_copies_other_keys_and_ends_once_the_key_is_replaced():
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
