"""Complete simulation runs are clean, deterministic and replayable."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from sadik.sim.history import History
from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import replay, run_plan, run_seed
from sadik.sim.profiles.sweep import CampaignOptions, run_campaign


@pytest.mark.sampled
@pytest.mark.parametrize("seed", [0])
@pytest.mark.parametrize("profile", list(PROFILES))
def test_a_few_seeds_of_every_profile_are_clean(profile: str, seed: int) -> None:
    result = run_seed(seed, profile)
    assert result.clean, result.violations
    assert result.operations >= 40


@pytest.mark.parametrize(("profile", "seed"), [("default", 1000), ("deletes", 1003), ("syncs", 1005)])
def test_two_node_run_never_loses_a_node_permanently(profile: str, seed: int) -> None:
    """The remaining node could not serve any request, so the seed would fail without a bug."""
    assert run_seed(seed, profile, nodes=2).violations == []


def test_hash_of_a_seed_is_the_same_after_other_seeds_and_in_another_process() -> None:
    first = run_seed(7)
    run_seed(8)
    assert run_seed(7).hash == first.hash
    program = "from sadik.sim.profiles.run import run_seed; print(run_seed(7).hash)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == first.hash


def test_seeds_differ() -> None:
    assert len({run_seed(seed, "calm").hash for seed in range(3)}) == 3


def test_replay_is_the_same_run_and_logs_each_message() -> None:
    plan = draw_plan(3)
    result, lines = replay(plan)
    assert result.hash == run_plan(plan).hash
    # With the version set that was sent, and its clock.
    assert any(" > n2  SETS k" in line and "[n" in line for line in lines)
    assert any(re.search(r"  client +c\d #\d+ read k\d at n\d: done", line) for line in lines)
    assert any("SADIK.GET" in line for line in lines)
    assert any("  fault  " in line for line in lines)


def test_the_same_history_is_recorded_again() -> None:
    first, second = run_seed(5).history, run_seed(5).history
    assert isinstance(first, History)
    assert first.operations == second.operations
    assert first.faults == second.faults
    assert first.end == second.end


def test_a_campaign_adds_up_what_its_seeds_have_found() -> None:
    seen: list[int] = []
    summary = run_campaign(
        range(100, 104), CampaignOptions(operations=20), on_result=lambda result: seen.append(result.seed)
    )
    assert seen == [100, 101, 102, 103]
    assert summary.seeds == 4
    assert summary.checked == 1
    assert not summary.mismatches
    assert summary.succeeded()
    assert not summary.succeeded(coverage=True)
    # Four seeds do not reach every rare state.
    assert set() < set(summary.missing) < set(summary.wanted)
