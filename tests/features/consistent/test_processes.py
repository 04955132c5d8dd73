"""A strongly consistent bucket keeps its keys and serves while nodes change their number of processes."""

from __future__ import annotations

import pytest

from sadik.api.supervision.scaling import is_spare
from sadik.ids import node_of, process_number
from tests.features.consistent.harness import at_rest, bucket_at, call, counting, records_at, strong_cluster
from tests.features.processes.scenarios import KEYS, arrange, fill, scaler_of, step, values
from tests.node.cluster import run


async def end_spare(cluster, node, count):
    """End the processes that are no longer wanted, and delete their directories, as the supervisor does."""
    spare = [name for name in cluster.running if node_of(name) == node and process_number(name) > count]
    for name in spare:
        await cluster.wait_until(lambda name=name: is_spare(cluster.node(name)), f"{name} holds nothing", 60)
        cluster.crash(name)
        del cluster.disks[name]
    scaler = scaler_of(cluster, node, count)
    for _ in range(100):
        if cluster.node(node).members.present().isdisjoint(spare):
            return
        await step(cluster, node, scaler)
    raise AssertionError(f"{spare} are still members")


@pytest.mark.parametrize("nodes", [1, 3])
def test_keys_stay_and_counters_count_while_the_number_of_processes_changes(nodes):
    async def scenario():
        async with strong_cluster(nodes, engine="log") as cluster:
            await fill(cluster)
            await call(cluster, "n1", "SADD", "set", *range(20))
            for count in (3, 2, 1, 2):
                cluster.crash("n1")
                await cluster.restart("n1")
                async with counting(cluster, ["n1"], [b"a", b"b", b"c"]):
                    await arrange(cluster, n1=count)
                    await end_spare(cluster, "n1", count)
                await at_rest(cluster)
                assert await values(cluster) == [b"v"] * len(KEYS)
                assert await call(cluster, "n1", "SCARD", "set") == b":20\r\n"
                for key in "abc":
                    assert await call(cluster, "n1", "DEL", key) == b":1\r\n"
                for wanted in bucket_at(cluster, "n1").assigned:
                    assert len({*map(node_of, wanted)}) == len(wanted) == nodes
                await cluster.pass_s(5)
                await cluster.collect(0)
                assert sum(len(records_at(cluster, name)) for name in cluster.running) == nodes * (
                    len(KEYS) + 21
                )

    run(scenario())
