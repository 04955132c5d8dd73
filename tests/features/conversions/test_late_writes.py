"""Writes that only an absent node had when the other nodes converted a bucket that looked empty."""

from __future__ import annotations

import random

import pytest

from sadik.api.overview.buckets import conversion_findings
from sadik.features.conversions.late_writes import _late_bucket
from sadik.node.buckets.properties import BucketProperties
from sadik.sim.campaign.plan import BucketPlan, TrialPlan
from sadik.sim.campaign.simulated import simulate
from tests.node.cluster import BUCKET, Cluster, run

KEYS = [b"key%d" % number for number in range(12)]
SETS = [b"SET %b late" % key for key in KEYS]


async def ask(cluster, name, command):
    """Return the last word of a reply."""
    return (await cluster.connect(name).call(*command.split())).split()[-1]


async def write_alone(cluster, commands):
    await cluster.isolate("n1")
    await cluster.pass_s(2)
    client = cluster.connect("n1")
    assert await client.call(*b"SADIK.QUORUM r 1 w 1".split()) == b"+OK\r\n"
    for command in commands:
        assert not (await client.call(*command.split())).startswith(b"-")


async def convert(cluster, **properties):
    await cluster.node("n2").bucket_changes.set_properties(BUCKET, BucketProperties(**properties))


async def bring_back(cluster):
    if "n1" not in cluster.running:
        await cluster.restart("n1", agreed=False)
    await cluster.heal()
    await cluster.pass_s(5)
    assert cluster.no_hints()


def late_buckets(cluster):
    return [name for name in cluster.node("n2").buckets.names() if name.startswith(b"sadik.spare.")]


@pytest.mark.parametrize(
    ("count", "kinds", "dies"),
    [(3, ["together"], True), (6, ["slots"], True), (6, ["tags", "together"], False)],
)
def test_late_writes_merge_with_those_after_the_conversion(count, kinds, dies):
    async def scenario():
        async with Cluster(count, engine="log") as cluster:
            await write_alone(cluster, [*SETS, b"INCRBY sum 5", b"SADD set a b", b"SET both old"])
            if dies:
                cluster.crash("n1")
            for kind in kinds:
                await convert(cluster, **{kind: True})
            for command in (b"INCR sum", b"SADD set c", b"SET both new"):
                await ask(cluster, "n2", command)
            await bring_back(cluster)
            await cluster.kill("n1")
            assert {await ask(cluster, "n3", b"GET " + key) for key in KEYS} == {b"late"}
            reads = b"GET sum", b"SCARD set", b"GET both"
            assert [await ask(cluster, "n3", read) for read in reads] == [b"6", b":3", b"new"]
            assert not late_buckets(cluster)

    run(scenario())


def test_many_late_writes_survive_full_hints_and_a_power_cut_after_the_switch():
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await write_alone(cluster, [b"MSET" + b"".join(b" %d late" % number for number in range(600))])
            await convert(cluster, together=True)
            node = cluster.node("n1")
            node.hints._bytes_max = node.hints._free_bytes = 0
            node.buckets.merge(cluster.node("n2").buckets.export())
            node.sync.sync_now()
            cluster.crash("n1").power_cut(random.Random(0), "none")
            await bring_back(cluster)
            assert await ask(cluster, "n3", b"DBSIZE") == b":600"

    run(scenario())


def test_an_increment_right_after_the_switch_does_not_replace_the_late_ones():
    async def scenario():
        async with Cluster(3) as cluster:
            await write_alone(cluster, [b"INCRBY sum 5"])
            await convert(cluster, together=True)
            node = cluster.node("n1")
            await node.handoff.stop()
            node.buckets.merge(cluster.node("n2").buckets.export())
            await write_alone(cluster, [b"INCR sum"])
            node.handoff.start()
            await bring_back(cluster)
            assert await ask(cluster, "n3", b"GET sum") == b"6"

    run(scenario())


@pytest.mark.parametrize(
    "steps",
    ["flush together", "together flush", "flush consistent", "remove together", "together remove slots"],
)
def test_flushed_and_removed_keys_stay_gone(steps):
    async def scenario():
        async with Cluster(5) as cluster:
            changes = cluster.node("n2").bucket_changes
            await convert(cluster, lww=True)
            await write_alone(cluster, SETS)
            await cluster.pass_s(1)
            for step in steps.split():
                if step == "flush":
                    await changes.flush([BUCKET])
                elif step == "remove":
                    assert await changes.remove(BUCKET)
                else:
                    await convert(cluster, **{step: True})
            await bring_back(cluster)
            assert {await ask(cluster, "n1", b"GET " + key) for key in KEYS} == {b"$-1"}
            assert not late_buckets(cluster)

    run(scenario())


@pytest.mark.parametrize("is_converted_back", [False, True])
def test_late_writes_to_a_strongly_consistent_bucket_are_kept_in_a_separate_bucket(is_converted_back):
    async def scenario():
        async with Cluster(5) as cluster:
            await write_alone(cluster, SETS)
            await convert(cluster, consistent=True)
            await ask(cluster, "n2", b"SET key0 new")
            assert await ask(cluster, "n2", b"DEL key0") == b":1"
            if is_converted_back:
                await cluster.pass_s(5)
                await convert(cluster, consistent=False)
            await bring_back(cluster)
            assert {await ask(cluster, "n1", b"GET " + key) for key in KEYS} == {b"$-1"}
            (late,), node = late_buckets(cluster), cluster.node("n2")
            for key in KEYS:
                assert [cluster.values(name, key, late) for name in cluster.running].count([b"late"]) == 3
            ((_, _, advice),) = conversion_findings(node, {})
            assert late.decode() in advice
            assert await node.bucket_changes.remove(late)
            assert not [*conversion_findings(node, {})]

    run(scenario())


@pytest.mark.deep
@pytest.mark.parametrize("is_planted", [False, True])
def test_the_campaign_notices_a_lost_late_write(is_planted, monkeypatch):
    if is_planted:
        monkeypatch.setattr("sadik.api.full_node.save_late_writes", lambda *arguments: None)
    # With this seed, the absent node is cut off instead of killed.
    plan = TrialPlan(0, 4, (BucketPlan("app", ("counters",), ("slots",)),), (), False, link_ms=100, absent=1)
    assert ["conversion has lost" in str(violation) for violation in simulate(plan).violations] == [
        True
    ] * is_planted


@pytest.mark.parametrize("n", [2, 4])
def test_the_bucket_for_late_writes_inherits_n_from_the_original_bucket(n):
    async def scenario():
        async with Cluster(5) as cluster:
            await convert(cluster, n=n)
            await cluster.pass_s(5)
            node = cluster.node("n1")
            late = _late_bucket(node, node.buckets.get(BUCKET)).name
            # A hint that arrives before the gossip creates the bucket with default properties.
            cluster.node("n2").buckets.for_merge(late)
            await cluster.pass_s(5)
            assert {cluster.node(name).buckets.get(late).n for name in cluster.running} == {n}

    run(scenario())


@pytest.mark.parametrize("readable", [0, 2])
def test_unreadable_late_writes_are_reported(readable, caplog):
    async def scenario():
        async with Cluster(3, engine="log") as cluster:
            await write_alone(cluster, [b"SET rotten precious", *SETS[:readable]])
            await convert(cluster, together=True)
            node, disk = cluster.node("n1"), cluster.disks["n1"]
            node.sync.sync_now()
            for path in disk.paths():
                if b"precious" in disk.content(path):
                    disk.flip(path, disk.content(path).index(b"precious"))
            node.buckets.merge(cluster.node("n2").buckets.export())
            assert node.buckets.get(BUCKET).properties.together
            assert caplog.text.count("discarding 1 unreadable record") == 1
            assert ("moving 2 records" in caplog.text) == bool(readable)

    run(scenario())
