"""How injected faults are recorded in the history."""

from __future__ import annotations

from dataclasses import replace

from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from sadik.sim.profiles.run_plan import Disturbance, Step


def test_each_failed_sync_is_recorded() -> None:
    """Found by seed default/9103921.

    A second failed sync during the first fault's period overwrote the first in the history, which left the
    node's earlier refusals unexplained.
    """
    faults = (
        Disturbance("sync_failed", 0.1, 1.4, (0,), amount=2),
        Disturbance("crash", 0.5, 0.1, (0,), amount=1),
        Disturbance("sync_failed", 0.7, 0.9, (0,), amount=2),
    )
    steps = tuple(Step(0, 0.02, "set", (number % 6,)) for number in range(70))
    plan = replace(draw_plan(1, "syncs"), steps=steps, disturbances=faults, sessions=0, lost=())
    result = run_plan(plan)
    assert result.clean, result.violations
    began_ms = result.history.runs[0].start_ms
    failed = [fault.start_ms - began_ms for fault in result.history.faults if fault.kind == "sync_failed"]
    assert [100 < failed[0] < 500, 700 < failed[1] < 1500] == [True, True], failed


def test_end_of_an_old_pause_does_not_resume_a_restarted_and_paused_node() -> None:
    """Found by seed default/40014274."""
    faults = (
        Disturbance("pause", 0.1, 1.9, (0,)),
        Disturbance("crash", 0.4, 0.1, (0,), amount=1),
        Disturbance("pause", 1.0, 2.0, (0,)),
    )
    plan = replace(draw_plan(1, "syncs"), steps=(), disturbances=faults, sessions=0, lost=())
    result = run_plan(plan)
    assert result.clean, result.violations
    stopped = result.history.faults[-1]
    seen = [suspicion for suspicion in result.history.suspicions if suspicion.start_ms > stopped.start_ms]
    assert stopped.kind == "pause"
    assert {suspicion.by for suspicion in seen if suspicion.node == stopped.nodes[0]} == {
        *plan.shape.names
    } - {*stopped.nodes}
    assert all(suspicion.end_ms >= stopped.end_ms for suspicion in seen), seen
