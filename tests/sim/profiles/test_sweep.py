"""A small campaign of a few dozen seeds. ``sadik sim run`` runs the large ones."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from multiprocessing import get_context

import pytest

from sadik.cli.sim.commands import replay_command
from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.sweep import CampaignOptions, CampaignSummary, run_campaign

SEEDS = dict.fromkeys(PROFILES, 1) | {"default": 20}
"""The default profile covers everything. Each other profile concentrates on a part of it."""


def report(summary: CampaignSummary, options: CampaignOptions) -> str:
    """Describe the failures, each with the command that replays it."""
    lines = []
    for result in summary.failed:
        lines += [
            replay_command(result.seed, options),
            *(f"  {violation}" for violation in result.violations),
        ]
    lines += [f"{replay_command(seed, options)}: not the same twice" for seed in summary.mismatches]
    return "\n".join(lines)


@pytest.fixture(scope="module")
def campaigns() -> Iterator[dict[str, Future[CampaignSummary]]]:
    """One campaign per profile, two at a time."""
    pool = ProcessPoolExecutor(2, mp_context=get_context("spawn"))
    try:
        yield {
            profile: pool.submit(run_campaign, range(100, 100 + seeds), CampaignOptions(profile))
            for profile, seeds in SEEDS.items()
        }
    finally:
        pool.shutdown(cancel_futures=True)


@pytest.mark.deep
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("profile", list(PROFILES))
def test_seeds_are_clean(campaigns: dict[str, Future[CampaignSummary]], profile: str) -> None:
    """No invariant is violated under any mix of faults, and the runs are deterministic."""
    summary = campaigns[profile].result()
    assert summary.succeeded(coverage=False), report(summary, CampaignOptions(profile))
    assert summary.seeds == SEEDS[profile]
    assert summary.checked >= 1


@pytest.mark.deep
def test_parallel_jobs_give_the_same_hashes():
    """A seed's run does not depend on its process, on the order of seeds, or on the salt of hash()."""
    options = CampaignOptions(operations=20)
    hashes: dict[int, str] = {}
    run_campaign(range(30, 42), options, on_result=lambda result: hashes.update({result.seed: result.hash}))
    others: dict[int, str] = {}
    summary = run_campaign(
        range(30, 42), options, jobs=2, on_result=lambda result: others.update({result.seed: result.hash})
    )
    assert others == hashes
    assert summary.seeds == 12


def test_replay_command_has_exactly_the_non_default_options():
    assert replay_command(7, CampaignOptions()) == "sadik sim replay 7"
    options = CampaignOptions("disks", nodes=4, operations=30, faults=False)
    assert shlex.split(replay_command(7, options)) == [
        *("sadik", "sim", "replay", "7", "--profile", "disks"),
        *("--nodes", "4", "--operations", "30", "--no-faults"),
    ]
