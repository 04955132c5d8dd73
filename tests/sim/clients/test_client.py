"""When a simulated client runs its steps, and when it stops."""

from __future__ import annotations

from dataclasses import replace

from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from sadik.sim.profiles.run_plan import Step


def test_a_client_does_not_wait_for_a_step_that_it_will_not_begin() -> None:
    """Found by seed light/9000075: a pause was longer than the simulation waits for its clients."""
    plan = replace(draw_plan(1, "calm"), steps=(Step(0, 1000.0, "read", (0,)),), sessions=0)
    result = run_plan(plan)
    assert result.clean, result.violations
    assert result.operations == 0
