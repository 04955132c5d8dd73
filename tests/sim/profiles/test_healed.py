"""The last phase: all is well again, and clients read what there is."""

from __future__ import annotations

from dataclasses import replace

from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan


def test_the_last_reads_are_of_primaries() -> None:
    """A sloppy one may show nothing of what was acknowledged: seed 100568, where n5 had lost sight of n3."""
    for lost, primaries in ((), 3), ((2,), 2):
        history = run_plan(replace(draw_plan(5), disturbances=(), lost=lost)).history
        last = [
            operation for operation in history.operations if operation.start_ms >= history.phases[-1].start_ms
        ]
        assert last
        assert all((one.r, one.pr) == (primaries, primaries) for one in last)
