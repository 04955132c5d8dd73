"""Trials across sites: their buckets, and the faults after which a site's quorums may not intersect."""

from __future__ import annotations

import random
from collections.abc import Collection
from dataclasses import replace
from itertools import permutations
from typing import Any, Final

from sadik.sim.campaign.plan import Act, BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.trial import Trial

SHAPES: Final = ((4, 2), (4, 2), (4, 2), (5, 2), (5, 2), (3, 3), (5, 3), (6, 2), (6, 3))
"""The numbers of nodes and of sites."""
_LOCAL: Final = {"r": "local", "w": "local"}
_KINDS: Final = {"one site": 5, "home": 4, "all sites": 1, "each": 2, "majority": 2, "majority at home": 1}
_ACTS: Final = ("cut_site", "cut_site", "thin_link", "move_home")
_FAILBACK_SHARE: Final = 0.4
"""The share of the trials that begin with a cut between sites, so no other fault excuses anomalies."""


def across_sites(rng: random.Random, plan: TrialPlan) -> TrialPlan:
    """Give the buckets of a plan the properties of sites, and add faults of whole sites to its episodes."""
    episodes = [
        replace(
            episode,
            acts=(*episode.acts, Act(rng.choice(_ACTS), round(rng.expovariate(2), 3), rng.getrandbits(30))),
        )
        if rng.random() < 0.5 and episode.acts[0].kind != "copy_back"
        else episode
        for episode in plan.episodes
    ]
    sites = [f"z{number}" for number in range(plan.sites)]
    buckets = [_with_site_properties(rng, bucket, sites) for bucket in plan.buckets]
    if rng.random() < _FAILBACK_SHARE and not plan.absent:
        properties: dict[str, Any] = {"n": dict.fromkeys(sites, 2), "home": rng.choice(sites)}
        properties |= _LOCAL if rng.random() < 0.9 else {"consistent": True}
        buckets.append(BucketPlan("desk", ("tickets",), properties=properties))
        seed = rng.getrandbits(30)
        act = Act("lose_home" if plan.sites > 2 and seed % 2 else "cut_site", 0, seed)
        episodes.insert(0, Episode((act,), settles=rng.random() < 0.7))
    return replace(plan, buckets=tuple(buckets), episodes=tuple(episodes))


def _with_site_properties(rng: random.Random, bucket: BucketPlan, sites: list[str]) -> BucketPlan:
    """Give a bucket random replica counts per site, site-aware quorums, or a home site."""
    (kind,), site = rng.choices(list(_KINDS), list(_KINDS.values())), rng.choice(sites)
    properties: dict[str, Any] = dict(bucket.properties)
    if rng.random() < 0.85:
        properties["n"] = {
            name: rng.choice((2, 2, 2, 3, 3, 1) if name == site else (2, 2, 2, 3)) for name in sites
        }
    if kind == "majority" or properties.keys() & {"r", "w", "pr"}:
        return replace(bucket, properties=properties)
    if kind == "majority at home" or properties.get("consistent"):
        return replace(bucket, properties=properties | {"home": site})
    if kind == "each":
        return replace(bucket, properties=properties | {"r": "local", "w": "each"})
    if properties.get("updates") == "one":
        del properties["updates"]
    # Without a home, another site's volatile eviction may override PERSIST (docs/consistency.md).
    if kind == "home" or properties.get("eviction", "").startswith("volatile"):
        return replace(bucket, properties=properties | _LOCAL | {"home": site})
    return replace(bucket, properties=properties | _LOCAL, site=site if kind == "one site" else "")


def fewest_copies(trial: Trial, bucket: BucketPlan, site: str) -> int:
    """A lower bound of each key's replicas in a site, in all layouts so far."""
    staying = sum(trial.sites[name] == site for name in trial.staying)
    copies = bucket.properties.get("n")
    return min(staying, copies.get(site, 0) if isinstance(copies, dict) else 1)


def has_lone_copies(trial: Trial) -> bool:
    """Whether a single replica may acknowledge a write."""
    local = [bucket for bucket in trial.plan.buckets if bucket.properties.get("w") == "local"]
    return any(fewest_copies(trial, bucket, site) < 2 for bucket in local for site in trial.sites.values())


def quorums_intersect(
    trial: Trial, bucket: BucketPlan, cut_off: Collection[str], broken: Collection[tuple[str, str]]
) -> bool:
    """Whether the ``local`` quorums of a bucket's clients intersect.

    Args:
        cut_off: The nodes that no path of links connects to most others.
    """
    sites = [bucket.site] if bucket.site else list(trial.sites.values())
    copies = {site: fewest_copies(trial, bucket, site) for site in sites}
    if (
        len(cut_off) < 2
        and all(copies.values())
        and 1 not in [copies.get(trial.sites[node]) for node in cut_off]
    ):
        return True
    if not bucket.site or not copies[bucket.site]:
        return False
    # A site needs no other site while its own nodes are linked, or all but one of three replicas.
    here = [name for name in trial.ports if trial.sites[name] == bucket.site]
    is_down = all(path in broken for path in permutations(trial.ports, 2) if path[0] in here)
    if is_down and bucket.name in trial.failover_buckets:
        # Its clients may move to a site that lacks the latest writes.
        return False
    paths = [path for path in permutations(here, 2) if path in broken]
    return not paths or (
        copies[bucket.site] > 2 and any(all(node in path for path in paths) for node in here)
    )
