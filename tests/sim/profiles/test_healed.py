"""The final phase: all faults are healed, and clients read the final state."""

from __future__ import annotations

from dataclasses import replace

from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import run_plan


def test_final_reads_require_all_live_primaries() -> None:
    """A sloppy read may miss acknowledged writes, as in seed 100568, where n5 had lost contact with n3."""
    for lost, primaries in ((), 3), ((2,), 2):
        history = run_plan(replace(draw_plan(5), disturbances=(), lost=lost)).history
        last = [
            operation for operation in history.operations if operation.start_ms >= history.phases[-1].start_ms
        ]
        assert last
        assert all((read.r, read.pr) == (primaries, primaries) for read in last)
