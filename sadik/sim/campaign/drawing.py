"""Randomly generates the plan of a trial from a seed.

Each trial has only some workloads and some kinds of acts (swarm testing), because all of them together would
keep the cluster down, and hide bugs.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.sim.campaign.buckets import draw_buckets
from sadik.sim.campaign.nemesis import ACTS, AIMED
from sadik.sim.campaign.plan import PLACEMENTS, REPLICAS, Act, BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.sites import SHAPES, across_sites
from sadik.sim.campaign.steps import STEPS
from sadik.sim.campaign.workloads import WORKLOADS

_NODES: Final = (1, 1, 2, 2, *[3] * 28, *[4] * 12, *[5] * 4, 6, 7)
_PROCESSES: Final = (*[()] * 16, (2, 1, 1), (1, 1, 3), (1, 2, 2))
_SITES: Final = (*[0] * 8, 2, 3)
_ACROSS_SITES: Final = 0.25
"""The share of the trials whose buckets have properties of sites."""
_ABSENCE_SHARE: Final = 0.1
_NODES_WITH_ABSENCE: Final = (*[3] * 16, *[4] * 18, *[5] * 7, 6, 6, 7, 8, 10, 12)
_ACTS_WITH_ABSENCE: Final = ("remove_bucket", "restore", "old_copy")
_BURST_SHARE: Final = 0.25
_PYTHON_SHARES: Final = {"logins": 0.2, "python calls": 0.1, "python counters": 0.15}
_DEFAULT_TTL_SHARE: Final = 0.3
_ADMINISTRATION_SHARE: Final = 0.2
_OVERLOAD_SHARE: Final = 0.12
_BACKPRESSURE_SHARE: Final = 0.1
_FOCUSED_SHARE: Final = 0.08
_GROWTH_SHARE: Final = 0.1
_LAST_ACTS: Final = ("wipe_founder", "lose_newcomer")
_LAST_ACT_SHARE: Final = 0.1
_LINKS_MS: Final = (0, 0, 0, 2, 20, 20, 100, 100)
_COLD_READS_MS: Final = (0, 0, 0, 0, 0, 0, 1, 10)
_SKEWS_MS: Final = (0, 0, 0, 20, 200, 400)
_TOMBSTONE_PURGE_S: Final = 200.0
"""Nodes with the default intervals purge a tombstone within this time."""
_PROTOCOLS: Final = {
    "takeover": 3,
    "conversion": 4,
    "barrier": 1,
    "eviction": 6,
    "expiry": 3,
    "refill": 2,
    "proof": 5,
}
"""The weight of each protocol as the target of an aimed fault, in the trials in which it can run."""
_CAUSES: Final = {
    "takeover": ("pause", "isolate", "stop"),
    "takeover conflicts": ("isolate",),
    "conversion": ("convert",),
    "barrier": ("convert",),
    "eviction exclusion": ("night",),
    "refill": ("wipe", "old_copy"),
    "refill copy": ("wipe", "join", "replace"),
    "proof": ("repair",),
}
"""The acts that trigger a protocol or one of its steps. The workloads trigger the others."""
_SENSITIVE_WORKLOADS: Final = {
    "pause": "orders",
    "isolate": "flushes",
    "break_links": "counters",
    "rolling_restart": "sessions",
    "update write": "journals",
}
"""The workload that best exposes the damage of an act or aimed fault. Most such trials include it."""


def draw_trial(seed: int) -> TrialPlan:
    """The plan of a seed."""
    rng = random.Random(f"trial {seed}")
    has_shipped_times = rng.random() < 0.5
    names = list(WORKLOADS)
    weights = [WORKLOADS[name].weight for name in names]
    workloads = list(dict.fromkeys(rng.choices(names, weights, k=rng.choice((1, 1, 2, 2, 2, 4)))))
    waits_long = has_shipped_times and rng.random() < 0.06
    nodes = rng.choice(_NODES)
    # A separate generator, so that these draws do not change the other trials.
    of_sites = random.Random(f"sites {seed}")
    shape = of_sites.choice(SHAPES) if of_sites.random() < _ACROSS_SITES else None
    plan = TrialPlan(
        seed=seed,
        nodes=nodes,
        sites=rng.choice(_SITES) if nodes >= REPLICAS else 0,
        processes=rng.choice(_PROCESSES) if nodes in (3, 4) else (),
        buckets=draw_buckets(rng, workloads),
        episodes=(),
        has_shipped_times=has_shipped_times,
        syncs_always=rng.random() < 0.3,
        link_ms=rng.choice(_LINKS_MS),
        skew_ms=rng.choice(_SKEWS_MS),
        pages=rng.getrandbits(30) if rng.random() < 0.6 else 0,
        aftermath_s=_TOMBSTONE_PURGE_S if waits_long else 2.0,
        cold_read_ms=random.Random(f"page cache {seed}").choice(_COLD_READS_MS),
        has_backpressure=random.Random(f"backpressure {seed}").random() < _BACKPRESSURE_SHARE,
    )
    if shape is not None:
        plan = replace(plan, nodes=shape[0], sites=shape[1], processes=plan.processes * (shape[0] < 5))
    if has_absence(seed):
        plan = _with_absence(random.Random(f"absent nodes {seed}"), plan, keeps_size=shape is not None)
    elif shape is None and (focus := random.Random(f"focus {seed}")).random() < _FOCUSED_SHARE:
        return _focused(focus, plan)
    elif shape is None and (growth := random.Random(f"growth {seed}")).random() < _GROWTH_SHARE:
        return _growing(growth, plan)
    rounds = range(rng.choice((1, 1, 2, 2, 2, 3)))
    if plan.nodes > REPLICAS + 1 or plan.processes or plan.absent:
        # The cost of a trial grows with the square of its processes.
        rounds = range(1)
    episodes = tuple(episode for _ in rounds for episode in _draw_episodes(rng, plan))
    faults = {name for episode in episodes for act in episode.acts for name in (act.kind, act.at)}
    added = [
        name
        for fault, name in _SENSITIVE_WORKLOADS.items()
        if fault in faults and name not in workloads and rng.random() < 0.6
    ]
    plan = replace(plan, episodes=episodes, buckets=plan.buckets + draw_buckets(rng, added, "extra"))
    plan = _with_bursts(random.Random(f"overload {seed}"), plan)
    plan = _with_administration(random.Random(f"administration {seed}"), plan)
    plan = _with_python_clients(random.Random(f"python {seed}"), plan)
    plan = plan if shape is None else across_sites(of_sites, plan)
    plan = _with_overload(random.Random(f"crowd {seed}"), plan)
    return _with_last_act(random.Random(f"last act {seed}"), plan)


def _focused(rng: random.Random, plan: TrialPlan) -> TrialPlan:
    """A trial with default settings, one act and its sensitive workload. More would mask the damage."""
    fault = rng.choice([*_SENSITIVE_WORKLOADS])
    bucket = BucketPlan("app", (_SENSITIVE_WORKLOADS[fault],))
    # Broken links matter only with a fallback.
    nodes = REPLICAS + (fault == "break_links")
    if fault in ACTS:
        episodes = tuple(episodes_of(rng, [fault]))
    else:
        episodes = (Episode((Act("kill", 0, rng.getrandbits(30), fault),)),)
    return TrialPlan(plan.seed, nodes, (bucket,), episodes, link_ms=plan.link_ms, skew_ms=plan.skew_ms)


def _growing(rng: random.Random, plan: TrialPlan) -> TrialPlan:
    """A single node grows into a cluster between a backup and its restore, and may restart meanwhile."""
    restart = [rng.choice(("stop", "kill"))]
    steps = [
        ["back_up", *restart * (rng.random() < 0.7)],
        rng.choice((["join", "join"], ["join", "join"], ["join"], ["lose_newcomer"])),
        restart * (rng.random() < 0.3),
        ["restore"],
        ["wipe_founder"] * (rng.random() < 0.3),
    ]
    episodes = tuple(replace(episode, settles=True) for kinds in steps for episode in episodes_of(rng, kinds))
    buckets = plan.buckets + draw_buckets(rng, ["archive"], "old")
    return replace(plan, nodes=1, sites=0, processes=(), buckets=buckets, episodes=episodes)


def _with_last_act(rng: random.Random, plan: TrialPlan) -> TrialPlan:
    """End some trials with an act that must not overlap with other faults."""
    if plan.absent or rng.random() >= _LAST_ACT_SHARE:
        return plan
    return replace(plan, episodes=(*plan.episodes, *episodes_of(rng, [rng.choice(_LAST_ACTS)])))


def _with_overload(rng: random.Random, plan: TrialPlan) -> TrialPlan:
    """End some trials with a crowd of clients that overloads one node."""
    if plan.nodes == 1 or rng.random() >= _OVERLOAD_SHARE:
        return plan
    episodes = (*plan.episodes, *episodes_of(rng, ["overload"]))
    # Eviction or several coordinators for a key would explain the lost updates that the workload looks for.
    properties = {"consistent": True} if rng.random() < 0.5 else {}
    bucket = BucketPlan("crowd", ("bank run",), ("slots", "tags", "together"), properties)
    return replace(plan, episodes=episodes, buckets=(*plan.buckets, bucket))


def _with_bursts(rng: random.Random, plan: TrialPlan) -> TrialPlan:
    """Add bursts to some trials, and a node that lacks CPU time to some of these."""
    if rng.random() >= _BURST_SHARE:
        return plan
    *episodes, last = plan.episodes
    if rng.random() < 0.3 and last.acts[0].kind != "copy_back":
        last = replace(last, acts=(*last.acts, Act("cpu_quota", 0.1, rng.getrandbits(30))))
    buckets = plan.buckets + draw_buckets(rng, ["bursts"], "burst")
    return replace(plan, episodes=(*episodes, last), buckets=buckets)


def _with_administration(rng: random.Random, plan: TrialPlan) -> TrialPlan:
    """Add changes of cluster metadata to some trials.

    The workload is listed under the first bucket, but does not touch it.
    """
    if rng.random() >= _ADMINISTRATION_SHARE:
        return plan
    first, *others = plan.buckets
    return replace(plan, buckets=(replace(first, workloads=(*first.workloads, "administration")), *others))


def _with_python_clients(rng: random.Random, plan: TrialPlan) -> TrialPlan:
    """Add workloads of the Python client to some trials. Only logins can live with a short default TTL."""
    names = [name for name, share in _PYTHON_SHARES.items() if rng.random() < share]
    buckets = draw_buckets(rng, names, "python")
    for bucket in buckets:
        if bucket.workloads == ("logins",) and rng.random() < _DEFAULT_TTL_SHARE:
            bucket.properties["ttl_ms"] = round(1000 * plan.beat_s)
    return replace(plan, buckets=plan.buckets + buckets)


def _with_absence(rng: random.Random, plan: TrialPlan, *, keeps_size: bool) -> TrialPlan:
    """Keep some nodes unreachable throughout. With short intervals the others purge tombstones meanwhile."""
    nodes = plan.nodes if keeps_size or plan.processes else rng.choice(_NODES_WITH_ABSENCE)
    absent = min(rng.choice((1, 1, 1, 2, 3)), (nodes - 1) // 2)
    # Tombstone proofs over slow links take too long, and strongly consistent buckets need none.
    awaits = plan.link_ms < max(_LINKS_MS) and not all(
        "consistent" in bucket.properties for bucket in plan.buckets
    )
    awaits &= rng.random() < 0.6
    return replace(
        plan, nodes=nodes, absent=absent, awaits_proofs=awaits, has_shipped_times=False, aftermath_s=2.0
    )


def has_absence(seed: int) -> bool:
    """Return True if some nodes are absent throughout the trial of a seed."""
    return random.Random(f"absence {seed}").random() < _ABSENCE_SHARE


def is_across_sites(seed: int) -> bool:
    """Whether the trial of a seed has the buckets and faults of ``sites.py``."""
    return random.Random(f"sites {seed}").random() < _ACROSS_SITES


def decode_trial(text: str) -> TrialPlan:
    """Decode a plan from JSON. Raises ValueError if it is none, or names an unknown part."""
    try:
        plan = msgspec.json.decode(text, type=TrialPlan)
    except DECODE_ERRORS as error:
        raise ValueError(str(error)) from None
    acts = [act for episode in plan.episodes for act in episode.acts]
    for what, names, known in (
        ("workload", [name for bucket in plan.buckets for name in bucket.workloads], WORKLOADS),
        ("placement", [name for bucket in plan.buckets for name in bucket.placements], PLACEMENTS),
        ("act", [act.kind for act in acts], ACTS),
        ("aimed fault", [act.kind for act in acts if act.at], AIMED),
        ("step", [act.at for act in acts if act.at], STEPS),
    ):
        if unknown := [name for name in names if name not in known]:
            raise ValueError(f"unknown {what} {unknown[0]!r}; choose from {', '.join(known)}")
    return plan


def episodes_of(rng: random.Random, kinds: Sequence[str]) -> list[Episode]:
    """Let acts overlap in one episode. A backup is copied back in an episode of its own."""
    acts = [Act(kind, round(rng.expovariate(3), 3), rng.getrandbits(30)) for kind in kinds]
    groups = [(act,) for act in acts if act.kind == "copy_back"]
    overlapping = tuple(act for act in acts if act.kind != "copy_back")
    return [Episode(group, settles=rng.random() < 0.7) for group in (*groups, overlapping) if group]


def _draw_episodes(rng: random.Random, plan: TrialPlan) -> list[Episode]:
    """Draw one to three acts at random times, or a fault at a protocol step."""
    if plan.absent and rng.random() < 0.2:
        return episodes_of(rng, [rng.choice(_ACTS_WITH_ABSENCE), _weighted(rng, ACTS)][: rng.randint(1, 2)])
    # A second fault would often make the anomalies of partly broken links with fallbacks permissible.
    if plan.nodes > REPLICAS and rng.random() < 0.25:
        return episodes_of(rng, ["break_links"])
    if plan.nodes == 1 or rng.random() < 0.45:
        return episodes_of(rng, [_weighted(rng, ACTS) for _ in range(rng.choice((1, 1, 2, 2, 3)))])
    step = _draw_step(rng, plan)
    acts = [Act(_weighted(rng, AIMED), 0, rng.getrandbits(30), step)]
    if causes := _CAUSES.get(step) or _CAUSES.get(step.split()[0]):
        cause = rng.choice(causes)
        acts.append(Act(cause, 0.01, rng.getrandbits(30), "update write" if cause in AIMED else ""))
    return [Episode(tuple(acts), settles=rng.random() < 0.7)]


def _draw_step(rng: random.Random, plan: TrialPlan) -> str:
    """Draw a step that the plan can reach."""
    if rng.random() < 0.45:
        return _weighted(rng, {"update write": 6, "update read": 1, "update forward": 1})
    workloads = {name for bucket in plan.buckets for name in bucket.workloads}
    evicts = any(bucket.properties.get("evict") for bucket in plan.buckets)
    is_possible = {
        "eviction": evicts,
        "expiry announce": "events" in workloads,
        "expiry confirm": bool(workloads & {"sessions", "limiters"}),
        "proof": not plan.has_shipped_times,
        "proof census": plan.awaits_proofs,
        "proof discard": plan.awaits_proofs,
        "proof check": plan.awaits_proofs and plan.nodes > REPLICAS,
        "barrier probe": evicts or not plan.has_shipped_times,
    }
    steps = {
        protocol: [step for step in STEPS if step.startswith(protocol) and is_possible.get(step, True)]
        for protocol in _PROTOCOLS
        if is_possible.get(protocol, True)
    }
    return rng.choice(steps[_weighted(rng, {name: _PROTOCOLS[name] for name in steps if steps[name]})])


def _weighted(rng: random.Random, weights: Mapping[str, int]) -> str:
    return rng.choices(list(weights), list(weights.values()))[0]
