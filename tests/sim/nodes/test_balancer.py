"""A load balancer between clients and nodes."""

from __future__ import annotations

import pytest

from sadik.sim.latency import Constant
from sadik.sim.load import Mixed
from sadik.sim.testbed import Testbed, Through, measure, steady


def test_a_balancer_costs_a_hop_and_a_client_that_knows_the_layout_saves_one() -> None:
    async def scenario(bed: Testbed) -> list[float]:
        ways: tuple[Through, ...] = ("balancer", "node", "layout")
        loads = [await bed.load(Mixed(), per_s=20, seconds=20, through=way) for way in ways]
        return [load.writes.mean_ms for load in loads]

    balancer, node, layout = measure(scenario, steady(nodes=6, sync="never"), link=Constant(1))
    assert layout == pytest.approx(4, abs=0.2)
    # Half of the nodes hold no replica of a given key.
    assert node == pytest.approx(5, abs=0.4)
    assert balancer == pytest.approx(node + 2, abs=0.4)
