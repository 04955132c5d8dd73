"""Draws the plan of a trial from a seed.

Each trial has only some workloads and some kinds of acts (swarm testing), because all of them together would
keep the cluster down, and hide bugs.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.sim.laws.buckets import draw_buckets
from sadik.sim.laws.nemesis import ACTS
from sadik.sim.laws.plan import PLACEMENTS, Act, Episode, TrialPlan
from sadik.sim.laws.workloads import WORKLOADS

_NODES: Final = (1, 1, 2, 2, *[3] * 26, *[4] * 5, 5, 5, 5, 6, 7)
_LINKS_MS: Final = (0, 0, 0, 2, 20, 20, 100, 100)
_SKEWS_MS: Final = (0, 0, 0, 20, 200, 400)
_FORGETTING_S: Final = 200.0
"""Nodes with the shipped intervals forget a delete within this time."""


def draw_trial(seed: int) -> TrialPlan:
    """The plan of a seed."""
    rng = random.Random(f"trial {seed}")
    has_shipped_times = rng.random() < 0.5
    names = list(WORKLOADS)
    weights = [WORKLOADS[name].weight for name in names]
    workloads = list(dict.fromkeys(rng.choices(names, weights, k=rng.choice((1, 2, 2, 3, 3, 4)))))
    waits_long = has_shipped_times and rng.random() < 0.06
    return TrialPlan(
        seed=seed,
        nodes=rng.choice(_NODES),
        buckets=draw_buckets(rng, workloads),
        episodes=draw_episodes(rng, list(ACTS), rng.choice((1, 1, 1, 1, 2, 2, 3))),
        has_shipped_times=has_shipped_times,
        syncs_always=rng.random() < 0.3,
        link_ms=rng.choice(_LINKS_MS),
        skew_ms=rng.choice(_SKEWS_MS),
        pages=rng.getrandbits(30) if rng.random() < 0.6 else 0,
        aftermath_s=_FORGETTING_S if waits_long else 2.0,
    )


def decode_trial(text: str) -> TrialPlan:
    """Decode a plan from JSON. Raises ValueError if it is none, or names an unknown part."""
    try:
        plan = msgspec.json.decode(text, type=TrialPlan)
    except DECODE_ERRORS as error:
        raise ValueError(str(error)) from None
    for what, names, known in (
        ("workload", [name for bucket in plan.buckets for name in bucket.workloads], WORKLOADS),
        ("placement", [name for bucket in plan.buckets for name in bucket.placements], PLACEMENTS),
        ("act", [act.kind for episode in plan.episodes for act in episode.acts], ACTS),
    ):
        if unknown := [name for name in names if name not in known]:
            raise ValueError(f"there is no {what} {unknown[0]!r}; there are {', '.join(known)}")
    return plan


def draw_episodes(rng: random.Random, kinds: Sequence[str], count: int) -> tuple[Episode, ...]:
    """Draw episodes of one to three acts."""
    weights = [ACTS[kind] for kind in kinds]
    episodes = []
    for _ in range(count):
        drawn = rng.choices(kinds, weights, k=rng.choice((1, 1, 2, 2, 3)))
        acts = (Act(kind, round(rng.expovariate(3), 3), rng.getrandbits(30)) for kind in drawn)
        episodes.append(Episode(tuple(acts), settles=rng.random() < 0.7))
    return tuple(episodes)
