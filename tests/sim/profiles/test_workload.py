"""Steps that are drawn for clients."""

from __future__ import annotations

import random

from sadik.sim.profiles.workload import WORKLOADS


def test_every_workload_draws_as_many_operations_as_it_is_asked_for() -> None:
    for workload in WORKLOADS.values():
        steps = workload.draw(random.Random(1), 100, clients=5, nodes=5, horizon_s=2.0)
        assert 100 <= sum(step.operations for step in steps) < 110
