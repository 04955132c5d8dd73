"""Simulated CPU costs: a node is a single-server queue, and can be overloaded."""

from __future__ import annotations

from pathlib import Path

import pytest

from sadik.errors import InvalidRequest
from sadik.sim.latency import Constant
from sadik.sim.load import Client, Mixed
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady
from sadik.sim.work import Costs
from sadik.study import Options
from sadik.study.catalogue import find_study
from sadik.study.experiment import Experiment, Setting

STORM = Path(__file__).resolve().parents[2] / "docs/studies/retry-storm.py"


def run(scenario, costs: Costs | None, nodes: int = 1):
    return measure(scenario, steady(nodes=nodes, sync="interval"), link=Constant(0), costs=costs)


async def lone_write_ms(bed: Testbed) -> float:
    client = bed.client(node=0)
    await client.open()
    await bed.sleep(0.1)
    began_s = bed.now_s
    assert await client.ask(b"key", b"SET", b"key", bytes(10_000)) == b"OK"
    return 1000 * (bed.now_s - began_s)


@pytest.mark.parametrize(
    ("costs", "nodes", "time_ms"),
    [
        (None, 3, 0),
        (Costs(client_us=1000), 1, 2),
        (Costs(batch_us=1000), 1, 1),
        (Costs(operation_us=1000), 1, 1),
        (Costs(byte_us=0.1), 1, 1),
        (Costs(peer_us=1000), 1, 0),
        # The coordinator sends, the replica reads and answers, and the coordinator reads.
        (Costs(peer_us=1000), 2, 4),
        (Costs(operation_us=1000), 2, 1),
        (Costs(operation_us=1000, replica_us=2000), 2, 3),
    ],
)
def test_a_lone_request_takes_the_sum_of_its_costs(costs: Costs | None, nodes: int, time_ms: float) -> None:
    assert run(lone_write_ms, costs, nodes) == pytest.approx(time_ms, abs=0.05)


@pytest.mark.parametrize(("costs", "per_s"), [(Costs(operation_us=2000), 500), (Costs(batch_us=2000), 2500)])
def test_throughput_of_a_saturated_node_is_bound_by_its_cpu(costs: Costs, per_s: float) -> None:
    """Ten clients form two batches that take turns."""

    async def scenario(bed: Testbed) -> float:
        async def read_on(client: Client) -> None:
            for _ in range(100):
                await client.get(b"key")

        began_s, load = bed.now_s, Load()
        await bed.together(*(read_on(bed.client(load)) for _ in range(10)))
        assert bed.processors["n1"].busy_s == pytest.approx(bed.now_s - began_s, rel=0.05)
        return load.reads.count / (bed.now_s - began_s)

    assert 0.75 * per_s < run(scenario, costs) <= per_s


def test_cpu_slowdown_can_be_injected_and_cleared() -> None:
    async def scenario(bed: Testbed) -> list[float]:
        bed.slow(bed.nodes[0], work=5)
        slow_ms = await lone_write_ms(bed)
        bed.slow(bed.nodes[0])
        return [slow_ms, await lone_write_ms(bed)]

    assert run(scenario, Costs(operation_us=1000)) == pytest.approx([5, 1], abs=0.05)
    with pytest.raises(InvalidRequest, match="a cluster with CPU costs"):
        run(scenario, None)


def test_finished_cpu_work_does_not_end_a_pause_and_a_restart_drops_pending_work() -> None:
    async def scenario(bed: Testbed) -> float:
        node, client = bed.nodes[0], bed.client()
        await client.open()
        bed.meanwhile(client.get(b"key"))
        await bed.sleep(0.01)
        node.pause()
        await bed.sleep(1)
        assert node.process.paused
        node.resume()
        bed.slow(node, work=1000)
        bed.meanwhile(client.get(b"key"))
        await bed.sleep(0.01)
        node.kill()
        bed.slow(node)
        await bed.start(node)
        await bed.cluster.wait_until(bed.cluster.is_ready, "the node is ready", 10)
        return await lone_write_ms(bed)

    assert run(scenario, Costs(operation_us=100_000)) == pytest.approx(100, abs=0.05)


def test_the_replicas_of_a_hot_key_are_busier_than_other_nodes() -> None:
    async def scenario(bed: Testbed) -> tuple[list[str], list[str]]:
        await bed.load(Mixed(reads=0, keys=1), per_s=200, seconds=1, clients=10)
        busy = [name for name, cpu in bed.processors.items() if cpu.busy_s > 0.1]
        return busy, sorted(bed.cluster.preference(b"key 0")[:3])

    busy, replicas = run(scenario, Costs(operation_us=1000, replica_us=1000), 5)
    assert busy == replicas


def test_an_experiment_varies_the_speed_of_the_processors() -> None:
    table = Experiment(Setting(seconds=0.5, keys=10, clients=3), work=[0, 1, 10]).run(Options(repetitions=1))
    free, usual, slow = table.column("mean_ms")
    assert free < usual < slow
    for wrong in (-1, "fast"):
        with pytest.raises(InvalidRequest, match="invalid `work`: expected a CPU cost factor"):
            Setting(work=wrong)
    with pytest.raises(InvalidRequest, match="costs must not be negative"):
        Costs(byte_us=float("nan"))


def test_retries_keep_a_node_overloaded_after_its_pause() -> None:
    table = find_study(str(STORM)).run(Options(effort=0.1, repetitions=1))
    assert min(table.select(time_s=0).column("answered")) > 0.95
    stuck, without_retries, at_low_load = table.select(time_s=24).column("answered")
    assert (stuck, without_retries > 0.95, at_low_load > 0.95) == (0, True, True)
