"""Runs the trials of many seeds, and makes the plan of a failed trial smaller."""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final

from sadik.env.processes import ProcessPool
from sadik.sim.laws.drawing import draw_trial
from sadik.sim.laws.plan import REPLICAS, TrialPlan
from sadik.sim.laws.simulated import simulate
from sadik.sim.laws.verdict import Finding, Law, Verdict

_RECHECK_EVERY: Final = 100
_QUEUED_PER_JOB: Final = 8


@dataclass(slots=True)
class Summary:
    """The verdicts of a campaign, added up.

    Attributes:
        counted: For each law that Sadik does not keep yet, the number of seeds that break it.
        examples: For each of these laws, the first seed and its finding.
    """

    seeds: int = 0
    cpu_s: float = 0.0
    failed: list[Verdict] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    counted: Counter[Law] = field(default_factory=Counter)
    examples: dict[Law, tuple[int, str]] = field(default_factory=dict)

    def add(self, verdict: Verdict) -> None:
        self.seeds += 1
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
    if seed % _RECHECK_EVERY == 0 and simulate(draw_trial(seed)).hash != verdict.hash:
        verdict.violations.append(Finding(Law.NO_BUG, "a second run of the seed has other events"))
    return verdict


def verdicts(seeds: Iterable[int], jobs: int = 1) -> Generator[Verdict, None, None]:
    """Yield the verdicts of the seeds in their order. The seeds may be endless."""
    if jobs == 1:
        yield from map(try_seed, seeds)
        return
    seeds = iter(seeds)
    with ProcessPool(jobs, int) as pool:
        queued = deque(pool.submit(try_seed, seed) for seed in islice(seeds, _QUEUED_PER_JOB * jobs))
        try:
            while queued:
                yield queued.popleft().result()
                queued.extend(pool.submit(try_seed, seed) for seed in islice(seeds, 1))
        finally:
            for future in queued:
                future.cancel()


def shrink(plan: TrialPlan, run: Callable[[TrialPlan], Verdict] = simulate) -> TrialPlan:
    """Leave out parts of a plan for as long as it breaks the law that it broke first."""
    laws = [law for law, _ in run(plan).violations[:1]]
    while laws:
        failing = (one for one in _smaller(plan) if laws[0] in {law for law, _ in run(one).violations})
        if (smaller := next(failing, None)) is None:
            break
        plan = smaller
    return plan


def _smaller(plan: TrialPlan) -> Iterator[TrialPlan]:
    """The plans that lack one part of ``plan``."""
    for at, bucket in enumerate(plan.buckets):
        for name in bucket.workloads:
            left = tuple(one for one in bucket.workloads if one != name)
            buckets = (
                *plan.buckets[:at],
                *[replace(bucket, workloads=left)] * bool(left),
                *plan.buckets[at + 1 :],
            )
            if buckets:
                yield replace(plan, buckets=buckets)
    for at, episode in enumerate(plan.episodes):
        for act in episode.acts:
            acts = tuple(one for one in episode.acts if one is not act)
            kept = [replace(episode, acts=acts)] * bool(acts)
            yield replace(plan, episodes=(*plan.episodes[:at], *kept, *plan.episodes[at + 1 :]))
    plainer = (
        replace(plan, nodes=min(plan.nodes, REPLICAS)),
        replace(plan, pages=0),
        replace(plan, skew_ms=0),
        replace(plan, link_ms=0),
    )
    yield from (one for one in plainer if one != plan)
