"""The campaign finds the bugs at the end of collections by itself."""

from __future__ import annotations

import pytest

from sadik.sim.laws.drawing import draw_trial
from sadik.sim.laws.simulated import simulate
from sadik.sim.laws.verdict import Law
from tests.mutants import endings

SEEDS = range(1, 301)


@pytest.mark.torture
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("bug", "law", "workload", "act"),
    [
        (endings.an_outdated_expiry_removes_elements, Law.KEPT, "sessions", "rolling_restart"),
        (endings.an_expiry_ends_only_older_stamps, Law.ENDS, "limiters", ""),
        (endings.a_hidden_element_waits_for_its_key, Law.GONE, "carts", ""),
    ],
)
def test_a_bug_is_found_within_300_seeds(bug, law, workload, act):
    """Seeds without the workload or the act are passed over, which only saves time."""
    for plan in map(draw_trial, SEEDS):
        acts = {"", *(one.kind for episode in plan.episodes for one in episode.acts)}
        if act in acts and any(workload in bucket.workloads for bucket in plan.buckets):
            with bug():
                found = [text for broken, text in simulate(plan).violations if broken is law]
            if found:
                print(f"seed {plan.seed}: {found[0]}")
                assert simulate(plan).clean
                return
    pytest.fail("no seed breaks the law")
