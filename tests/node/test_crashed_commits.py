"""A coordinator crashes during a commit. All of the commit's writes take effect, or none."""

from __future__ import annotations

import pytest

from sadik.config import ClusterConfig
from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.node.cluster import DIRECTORY, Cluster, run

PERIODIC = {"exchange_interval_ms": ClusterConfig().exchange_interval_ms}
FIRST_SEGMENT = f"{DIRECTORY}/log/0000000001.segment"
CREATE = ["RPUSH q x y"]
REPLACE = ["MULTI", "DEL q", "SADD q a b c", "EXEC"]
OLD, NEW = [b"x", b"y"], [b"a", b"b", b"c"]


def send(cluster, name, lines):
    client = cluster.connect(name)
    client.send(b"".join(command(*line.encode().split()) for line in lines))
    return client


async def ask(cluster, name, *lines):
    return [decode(reply) for reply in await send(cluster, name, lines).wait(len(lines))]


async def elements(cluster, name):
    (found,) = await ask(cluster, name, "SORT_RO q ALPHA")
    return found


async def crash_before_replicating(cluster):
    """Crash the key's coordinator when it alone has stored the commit. Returns its name."""
    await ask(cluster, "n1", *CREATE)
    await cluster.pass_s(1)
    name = cluster.preference(b"q")[0]
    before, cluster.delay = cluster.local_replica(name), lambda: 0.02
    send(cluster, name, REPLACE)
    await cluster.wait_until(lambda: cluster.local_replica(name) != before, "the commit is stored")
    cluster.cut(name)
    await cluster.kill(name)
    cluster.delay = None
    cluster.network.heal()
    return name


def test_a_commit_that_was_written_in_part_has_no_effect():
    async def scenario():
        async with Cluster(1, engine="log") as cluster:
            await ask(cluster, "n1", *CREATE)
            start = len(cluster.disks["n1"].content(FIRST_SEGMENT))
            await ask(cluster, "n1", *REPLACE)
            disk = cluster.crash("n1")
            end = len(disk.content(FIRST_SEGMENT))
            for length in [*range(start, end, 47), end]:
                torn = disk.fork()
                torn.open(FIRST_SEGMENT, write=True).truncate(length)
                await cluster.restart("n1", files=torn)
                assert await elements(cluster, "n1") == (NEW if length == end else OLD)
                cluster.crash("n1")

    run(scenario())


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_commit_that_was_not_replicated_spreads_after_the_restart(nodes):
    """Meanwhile read repair copies the key's record alone, which hides the old elements."""

    async def scenario():
        async with Cluster(nodes, engine="log", **PERIODIC) as cluster:
            name = await crash_before_replicating(cluster)
            await cluster.restart(name)
            await ask(cluster, name, "TYPE q")
            await cluster.pass_s(3)
            await cluster.kill(name)
            for other in cluster.running:
                assert await elements(cluster, other) == NEW

    run(scenario())


def test_the_repair_after_a_crash_waits_for_all_nodes_even_through_a_graceful_restart():
    async def scenario():
        async with Cluster(3, engine="log", **PERIODIC) as cluster:
            name = await crash_before_replicating(cluster)
            absent, _ = cluster.running
            await cluster.stop(absent)
            await cluster.restart(name)
            await cluster.pass_s(3)
            await cluster.stop(name)
            await cluster.restart(absent)
            await cluster.restart(name)
            await cluster.pass_s(3)
            assert cluster.equal()

    run(scenario())


@pytest.mark.parametrize(
    ("options", "has_crashed"), [(PERIODIC, False), ({}, True), ({"exchange_interval_ms": 3_600_000}, True)]
)
def test_no_early_round_follows_a_graceful_restart_or_runs_if_rounds_are_off_or_rare(options, has_crashed):
    async def scenario():
        async with Cluster(3, engine="log", **options) as cluster:
            await (cluster.kill if has_crashed else cluster.stop)("n1")
            node = await cluster.restart("n1")
            await cluster.pass_s(10)
            assert node.anti_entropy.rounds_begun == 0

    run(scenario())
