"""The stale reads that nodes infer from late replica responses, compared with those that clients observe."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.node.instruments import CoordinatorInstruments
from sadik.sim.latency import Constant
from sadik.sim.load import Mixed
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady


def loaded(sync: int, **quorum: int) -> tuple[Load, list[CoordinatorInstruments]]:
    """Three nodes 10 ms apart, clients that write what others read, and a disk that takes 3 ms."""

    async def scenario(bed: Testbed) -> Any:
        await bed.set_properties(**quorum)
        load = await bed.load(Mixed(keys=5), per_s=300, seconds=4)
        return load, [node.node.instruments for node in bed.nodes]

    shape = steady(nodes=3, sync="always" if sync else "interval")
    return measure(scenario, shape, link=Constant(10), client_link=Constant(0.1), sync=Constant(sync))


def test_nodes_estimate_the_number_of_stale_reads() -> None:
    """The counts differ: clients cannot know of acknowledgements in flight, nor nodes of writes in flight."""
    load, nodes = loaded(0, r=1, w=1)
    reported = sum(node.stale_reads.value for node in nodes)
    assert load.reads.stale > 30
    assert reported == pytest.approx(load.reads.stale, rel=0.3)


def test_a_later_write_of_a_hot_key_hides_no_stale_read() -> None:
    """Sites are 40 ms apart, so most late answers also bring a write that began after the read."""

    async def scenario(bed: Testbed) -> tuple[int, float]:
        await bed.set_properties(r=1, w=1)
        load = await bed.load(Mixed(keys=2), per_s=200, seconds=3)
        await bed.sleep(1)
        return load.reads.stale, sum(node.node.instruments.stale_reads.value for node in bed.nodes)

    shape = steady(nodes=3, sync="interval")
    seen, reported = measure(scenario, shape, link=Constant(40), client_link=Constant(0.05))
    assert seen > 100
    assert reported == pytest.approx(seen, rel=0.1)


def test_overlapping_quorums_have_no_stale_reads() -> None:
    """Late responses bring only writes that were in flight."""
    load, nodes = loaded(0, r=2, w=2)
    assert load.reads.stale == 0
    assert sum(node.stale_reads.value for node in nodes) < load.reads.count / 50


def test_each_replica_is_timed_even_after_the_quorum() -> None:
    """The round trip takes 20 ms and a sync 3 ms, and sometimes a write queues behind another sync."""
    load, nodes = loaded(3, r=1, w=1)
    for operation, count, seconds in (
        ("read", 2 * load.reads.count, 0.02),
        ("write", 2 * load.writes.count, 0.023),
        ("disk", load.writes.count, 0.003),
    ):
        timed = [node.replicas.labels(operation) for node in nodes]
        assert sum(sum(histogram.counts) for histogram in timed) == pytest.approx(count, rel=0.05)
        assert sum(histogram.sum for histogram in timed) / count == pytest.approx(seconds, rel=0.3)
