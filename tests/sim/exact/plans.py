"""Small plans with a strongly consistent bucket. They share one shape, so their cluster is formed once."""

from __future__ import annotations

from sadik.sim.exact.steps import StrongStep
from sadik.sim.profiles.run_plan import Plan
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.shape import Shape


def plan_of(*steps, faults=(), horizon_s=1.0):
    """Each step is a time, a node, a way of sending, and commands in which "@" stands for the hash tag."""
    strong_steps = tuple(
        StrongStep(0, at_s, node, way, tuple(commands.replace("@", "{0}").split("; ")))
        for at_s, node, way, commands in steps
    )
    shape = Shape(nodes=3, partitions=8, exact_n=3)
    return Plan(
        1, "exact", shape, LinkConditions(), (), tuple(faults), horizon_s=horizon_s, exact_steps=strong_steps
    )
