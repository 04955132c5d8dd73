"""Looks for the claims and the seed that catch a mutant, and checks that the shipped code passes the seed."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass

from sadik.sim.checkers import Violation
from sadik.sim.nodes.cluster import formed_disks
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import Result, run_plan
from tests.mutants.catalogue import by_name
from tests.mutants.mutant import Mutant

SEEDS_MAX = 5000
"""A mutant that is not caught within this many seeds has survived."""


@dataclass(frozen=True, slots=True)
class FalseAlarm:
    """A seed that also fails without the mutant, and so does not count as a catch."""

    profile: str
    seed: int
    violation: Violation


@dataclass(frozen=True, slots=True)
class Hunt:
    """The outcome of the hunt for one mutant.

    Attributes:
        name: Name of the mutant.
        seeds: Number of seeds that were run, the catching one included. The mutant's profiles take turns.
        cpu_s: Seconds of CPU time.
        claims: The claims about one small cluster that the mutant breaks.
        profile: Profile of the run that caught the mutant; ``""`` if none did.
        seed: Seed of this run; -1 if none did.
        violations: Violations in this run of the invariants in ``Mutant.caught_by``.
        others: Further invariants that this run broke.
        false_alarms: Seeds on the way that would have caught the mutant, but fail without it, too.
    """

    name: str
    seeds: int
    cpu_s: float
    claims: tuple[str, ...] = ()
    profile: str = ""
    seed: int = -1
    violations: tuple[Violation, ...] = ()
    others: tuple[str, ...] = ()
    false_alarms: tuple[FalseAlarm, ...] = ()

    @property
    def caught(self) -> bool:
        return self.seed >= 0 or bool(self.claims)

    @property
    def invariants(self) -> tuple[str, ...]:
        """The invariants that caught the mutant."""
        return tuple(dict.fromkeys(violation.invariant for violation in self.violations))


def hunt_by_name(name: str, seeds_max: int) -> Hunt:
    """``hunt`` for a worker process, to which a ``Mutant`` cannot be passed."""
    return hunt(by_name(name), seeds_max)


def hunt(
    mutant: Mutant, seeds_max: int = SEEDS_MAX, on_seed: Callable[[int], None] = lambda seeds: None
) -> Hunt:
    """Run the mutant's claims, then seeds in order, alternating between its profiles.

    The hunt ends at the first seed that violates an invariant in ``caught_by`` and passes on the shipped
    code.

    Args:
        on_seed: Called with the number of seeds so far.
    """
    # Claims need pytest, and ``--scenario`` must work without it.
    from tests.mutants.claims import broken_claims

    began_s = time.process_time()
    alarms: list[FalseAlarm] = []
    claims = broken_claims(mutant)
    seeds = seeds_max if mutant.profiles else 0
    for number in range(seeds):
        profile = mutant.profiles[number % len(mutant.profiles)]
        seed = number // len(mutant.profiles)
        result = run_mutated(mutant, seed, profile)
        on_seed(number + 1)
        found = tuple(violation for violation in result.violations if violation.invariant in mutant.caught_by)
        if not found:
            continue
        intact = run_plan(draw_plan(seed, profile)).violations
        if intact:
            alarms.append(FalseAlarm(profile, seed, intact[0]))
            continue
        others = {violation.invariant for violation in result.violations} - set(mutant.caught_by)
        cpu_s = time.process_time() - began_s
        return Hunt(
            mutant.name, number + 1, cpu_s, claims, profile, seed, found, tuple(sorted(others)), tuple(alarms)
        )
    return Hunt(mutant.name, seeds, time.process_time() - began_s, claims, false_alarms=tuple(alarms))


def run_mutated(mutant: Mutant, seed: int, profile: str) -> Result:
    """Run one seed with the mutant planted. Its initial disks are prepared by the shipped code."""
    plan = draw_plan(seed, profile)
    formed_disks(plan.shape)
    with mutant.planted():
        return run_plan(plan)
