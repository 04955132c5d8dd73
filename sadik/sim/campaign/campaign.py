"""Runs the trials of many seeds, and shrinks the plan of a failed trial to a minimal one."""

from __future__ import annotations

import time
import traceback
from collections import Counter
from collections.abc import Callable, Generator, Iterable
from dataclasses import MISSING, dataclass, field, fields, replace

from sadik.sim.campaign.drawing import draw_trial
from sadik.sim.campaign.plan import REPLICAS, Act, TrialPlan
from sadik.sim.campaign.simulated import simulate
from sadik.sim.campaign.verdict import Finding, Law, Verdict
from sadik.sim.profiles.shrink import Shrinker
from sadik.sim.runtime.seeds import RECHECK_EVERY, run_seeds


@dataclass(slots=True)
class Summary:
    """The verdicts of a campaign, added up.

    Attributes:
        counted: For each law with tolerated breaches (``Verdict.counted``), the number of seeds that have
            one.
        examples: For each of these laws, the first seed and its finding.
    """

    seeds: int = 0
    next_seed: int = 0
    cpu_s: float = 0.0
    failed: list[Verdict] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    counted: Counter[Law] = field(default_factory=Counter)
    examples: dict[Law, tuple[int, str]] = field(default_factory=dict)

    def add(self, verdict: Verdict) -> None:
        self.seeds += 1
        self.next_seed = verdict.seed + 1
        self.cpu_s += verdict.cpu_s
        self.counts += verdict.counts
        self.counted.update({law for law, _ in verdict.counted})
        for law, text in verdict.counted:
            self.examples.setdefault(law, (verdict.seed, text))
        if not verdict.clean:
            self.failed.append(verdict)


def try_seed(seed: int) -> Verdict:
    """Run the trial of a seed. Every hundredth seed runs twice, to check that it is deterministic."""
    began_s = time.process_time()
    verdict = simulate(draw_trial(seed))
    verdict.cpu_s = time.process_time() - began_s
    if seed % RECHECK_EVERY == 0 and simulate(draw_trial(seed)).hash != verdict.hash:
        verdict.violations.append(
            Finding(Law.NO_BUG, "the seed is not deterministic: a second run produced different events")
        )
    return verdict


def verdicts(seeds: Iterable[int], jobs: int = 1, cpu_limit_s: float = 0) -> Generator[Verdict]:
    """Yield the verdicts of the seeds in their order. The arguments are those of ``run_seeds``."""
    return run_seeds(try_seed, seeds, jobs, cpu_limit_s, _crash_verdict)


def _crash_verdict(seed: int, error: Exception) -> Verdict:
    return Verdict(seed, [Finding(Law.NO_BUG, "".join(traceback.format_exception_only(error)).strip())])


def shrink(plan: TrialPlan, run: Callable[[TrialPlan], Verdict] = simulate) -> TrialPlan:
    """Remove parts of a plan for as long as it still violates the law that it violated first."""
    return _TrialShrinker(plan, run=run).shrink()


class _TrialShrinker(Shrinker[TrialPlan, Verdict]):
    def _broken(self, result: Verdict) -> list[str]:
        return [law for law, _ in result.violations]

    def shrink(self) -> TrialPlan:
        self._targets = set(self._broken(self.result)[:1])
        return super().shrink()

    def _reduce(self) -> None:
        workloads = [(bucket.name, name) for bucket in self.plan.buckets for name in bucket.workloads]
        self._leave_out(workloads, self._with_workloads)
        self._leave_out([act for episode in self.plan.episodes for act in episode.acts], self._with_acts)
        self._fails(replace(self.plan, nodes=min(self.plan.nodes, REPLICAS)))
        for option in fields(TrialPlan):
            if option.default is not MISSING:
                self._fails(replace(self.plan, **{option.name: option.default}))

    def _with_workloads(self, kept: tuple[tuple[str, str], ...]) -> TrialPlan:
        buckets = tuple(
            replace(bucket, workloads=names)
            for bucket in self.plan.buckets
            if (names := tuple(name for name in bucket.workloads if (bucket.name, name) in kept))
        )
        return replace(self.plan, buckets=buckets or self.plan.buckets)

    def _with_acts(self, kept: tuple[Act, ...]) -> TrialPlan:
        episodes = tuple(
            replace(episode, acts=acts)
            for episode in self.plan.episodes
            if (acts := tuple(act for act in episode.acts if any(act is other for other in kept)))
        )
        return replace(self.plan, episodes=episodes)
