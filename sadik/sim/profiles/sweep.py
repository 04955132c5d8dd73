"""Runs many seeds of a profile, and adds up their results.

The first seed and every hundredth run twice, to check that runs are deterministic.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial

from sadik.members.placements import Placement
from sadik.sim.history import History
from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.run import Result, run_seed
from sadik.sim.runtime.seeds import RECHECK_EVERY, run_seeds

COVERAGE_SEEDS = 1000
"""A campaign with at least this many seeds must reach every rare state of its profile."""


@dataclass(slots=True)
class CampaignSummary:
    """The results of all seeds of a campaign, added up.

    Attributes:
        wanted: Rare states and kinds of faults that this many seeds should reach.
        failed: Results with violations, in the order in which they came.
        mismatches: Seeds whose second run had another hash.
        checked: Seeds that ran twice.
        counts: How often each rare state and each kind of fault occurred.
    """

    wanted: tuple[str, ...]
    seeds: int = 0
    operations: int = 0
    failed: list[Result] = field(default_factory=list)
    mismatches: list[int] = field(default_factory=list)
    checked: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    virtual_s: float = 0.0
    cpu_s: float = 0.0

    def add(self, result: Result) -> None:
        """Add the result of one run."""
        self.seeds += 1
        self.operations += result.operations
        self.counts.update(result.counts)
        self.virtual_s += result.virtual_s
        self.cpu_s += result.cpu_s
        if not result.clean:
            self.failed.append(result)

    @property
    def missing(self) -> list[str]:
        """The wanted rare states and faults that no seed has reached."""
        return [name for name in self.wanted if not self.counts[name]]

    def succeeded(self, *, coverage: bool | None = None) -> bool:
        """Whether all runs were clean and deterministic, and reached the wanted states.

        Args:
            coverage: Whether a missing state is a failure. With None it is one from ``COVERAGE_SEEDS`` seeds
                on.
        """
        wanted = self.seeds >= COVERAGE_SEEDS if coverage is None else coverage
        return not self.failed and not self.mismatches and not (wanted and self.missing)


@dataclass(frozen=True, slots=True)
class CampaignOptions:
    """The arguments of ``run_seed`` that all runs of a campaign share."""

    profile: str = "default"
    nodes: int | None = None
    operations: int = 100
    faults: bool = True
    placement: Placement | None = None
    engine: str = "log"
    hash: str = "blake3"


def run_campaign(
    seeds: Iterable[int],
    options: CampaignOptions,
    *,
    jobs: int = 1,
    on_result: Callable[[Result], None] = lambda result: None,
    stop: Callable[[], bool] = lambda: False,
) -> CampaignSummary:
    """Run the seeds, and add up their results.

    Args:
        jobs: The number of processes.
        on_result: Called with each result, in the order of the seeds.
        stop: Called after each result. True ends the campaign.
    """
    summary = CampaignSummary(PROFILES[options.profile].wanted)
    seeds = list(seeds)
    run = partial(_run_and_recheck, options, seeds[0] if seeds else 0)
    with closing(run_seeds(run, seeds, jobs)) as results:
        for result, twice in results:
            summary.add(result)
            if twice is not None:
                summary.checked += 1
                if twice != result.hash:
                    summary.mismatches.append(result.seed)
            on_result(result)
            if stop():
                break
    return summary


def _run_and_recheck(options: CampaignOptions, first: int, seed: int) -> tuple[Result, str | None]:
    """Run a seed. Returns its result, and the hash of a second run if this seed is run twice."""
    result = _run(options, seed)
    # Drop the history: it is large, and the seed reproduces it.
    result.history = History()
    return result, _run(options, seed).hash if seed == first or seed % RECHECK_EVERY == 0 else None


def _run(options: CampaignOptions, seed: int) -> Result:
    return run_seed(
        seed,
        options.profile,
        nodes=options.nodes,
        operations=options.operations,
        faults=options.faults,
        placement=options.placement,
        engine=options.engine,
        hash=options.hash,
    )
