"""How the simulation reports nodes that exit on their own."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan
from sadik.sim.profiles.run_plan import Disturbance
from sadik.sim.runtime.files import SimFiles


@pytest.mark.parametrize(("full_s", "excused"), [(0.1, False), (0.5, True)])
def test_out_of_space_exit_is_excused_only_while_the_disk_is_full(
    monkeypatch: pytest.MonkeyPatch, full_s: float, excused: bool
) -> None:
    """If an earlier full disk counted too, it would hide any other reason why a node cannot start."""

    def tiny() -> SimFiles:
        disk = SimFiles()
        disk.capacity_bytes = 10
        return disk

    monkeypatch.setattr("sadik.sim.profiles.fault_injection.SimFiles", tiny)
    faults = (Disturbance("wiped", 0.4, 0.2, (0,)), Disturbance("full", full_s, 0.2, (0,)))
    plan = replace(draw_plan(1, "disks"), steps=(), disturbances=faults, sessions=0, lost=())
    violations = [(violation.invariant, violation.text) for violation in run_plan(plan).violations]
    reported = [
        text for invariant, text in violations if invariant == "X" and "n1 exited unexpectedly" in text
    ]
    assert (not reported) is excused, violations
