"""Runs with a strongly consistent bucket: the limit on disk losses, the replica checks, and some seeds."""

from __future__ import annotations

import pytest

from sadik.features.consistent import following
from sadik.sim.exact import oversight
from sadik.sim.profiles.run import replay, run_plan, run_seed
from sadik.sim.profiles.run_plan import Disturbance
from tests.sim.exact.plans import plan_of

WRITE = 0.3, 0, "pipeline", "SET @a x"


def wipes(second_s):
    return Disturbance("wiped", 0.5, 0.1, (0,), (), 1), Disturbance("wiped", second_s, 0.1, (1,), (), 1)


@pytest.mark.parametrize(("second_s", "struck"), [(0.55, 1), (6.0, 2)])
def test_second_disk_is_wiped_only_after_the_voters_have_recovered(second_s, struck):
    result = run_plan(plan_of(WRITE, faults=wipes(second_s)))
    assert result.clean, result.violations
    assert result.counts["fault wiped"] == struck


def test_a_salvaged_partition_is_a_violation(monkeypatch):
    monkeypatch.setattr(oversight.StrongBucketChecks, "may_lose", lambda self, name: True)
    assert "A2" in {
        violation.invariant for violation in run_plan(plan_of(WRITE, faults=wipes(0.5))).violations
    }


def test_replicas_that_differ_are_a_violation(monkeypatch):
    plan = plan_of(WRITE, faults=[Disturbance("wiped", 0.5, 0.1, (2,), (), 1)])
    monkeypatch.setattr(oversight, "SETTLE_WITHIN_S", 5)
    monkeypatch.setattr(
        following.CopyReceiver, "_store", lambda self, stands: self._hard_state.adopt(None, (), stands)
    )
    assert "A4" in {violation.invariant for violation in run_plan(plan).violations}


@pytest.mark.parametrize("seed", [2, 3])
def test_seeds_are_clean(seed):
    result = run_seed(seed, "exact")
    assert result.clean, result.violations
    assert sum(request.outcome == "done" for request in result.history.exact) > 50


def test_a_replay_is_the_same_run_and_names_the_messages():
    plan = plan_of(WRITE, faults=[Disturbance("crash", 0.5, 0.1, (2,), (), 1)])
    result, lines = replay(plan)
    assert result.hash == run_plan(plan).hash
    assert all(any(f"EXACT {word}" in line for line in lines) for word in ("ask", "copies", "join", "round"))
