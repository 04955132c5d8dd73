"""Plans that are drawn for a profile."""

from __future__ import annotations

import pytest

from sadik.sim.profiles.drawing import draw_plan


def test_profile_needs_enough_nodes_for_its_faults() -> None:
    with pytest.raises(ValueError, match="profile sloppy needs at least 4 nodes"):
        draw_plan(1000, "sloppy", nodes=2)
