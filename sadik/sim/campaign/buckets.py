"""Randomly generates the buckets of a trial, and assigns workloads to them."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, Final, get_args

from sadik.node.buckets.properties import Policy
from sadik.sim.campaign.plan import REPLICAS, BucketPlan
from sadik.sim.campaign.workloads import WORKLOADS
from sadik.sim.campaign.workloads.workload import LONG_TTL_MS

_PLAIN_OPTIONS: Final[tuple[dict[str, Any], ...]] = (
    *[{}] * 12,
    *[{"updates": "one"}, {"updates": "anywhere"}] * 2,
    {"w": REPLICAS},
    {"r": REPLICAS},
    {"pr": 2, "pw": 2},
    {"lww": True},
)
_COMMON_OPTIONS: Final[tuple[dict[str, Any], ...]] = (
    *[{}] * 20,
    {"n": REPLICAS + 1},
    {"ttl_ms": LONG_TTL_MS},
    {"siblings_max": 4},
    {"requests_per_second": 2000},
)
_STRONG_SHARE: Final = 0.22
_CACHE_SHARE: Final = 0.08
_CACHE_BYTES: Final = (24_000, 48_000)


def draw_buckets(rng: random.Random, workloads: Sequence[str], prefix: str = "app") -> tuple[BucketPlan, ...]:
    """Divide workloads among buckets of drawn kinds."""
    groups: list[list[str]] = []
    for name in workloads:
        group = rng.choice(groups) if groups else []
        # Flushes and evictions hide the lost writes of other workloads, so they share a bucket less often.
        if group and rng.random() < (0.25 if {"flushes", "cache"} & {name, *group} else 0.6):
            group.append(name)
        else:
            groups.append([name])
    return tuple(_draw_bucket(rng, f"{prefix}{number}", group) for number, group in enumerate(groups))


def _draw_bucket(rng: random.Random, name: str, group: list[str]) -> BucketPlan:
    workloads = [WORKLOADS[member] for member in group]
    placements = [rng.choice(("slots", "slots", "slots", "tags", "together")), "slots", "tags", "together"]
    if not any(workload.needs_tags for workload in workloads):
        placements.insert(rng.choice((0, 1)), "spread")
    properties = dict(rng.choice(_COMMON_OPTIONS))
    if placements[0] == "together" and rng.random() < 0.3:
        properties["partition"] = rng.randrange(16)
    needs_siblings = any(workload.needs_siblings for workload in workloads)
    is_cache = any(workload.evicts for workload in workloads) or rng.random() < _CACHE_SHARE
    is_strong = not (is_cache or needs_siblings) and rng.random() < _STRONG_SHARE
    properties |= {"consistent": True} if is_strong else rng.choice(_PLAIN_OPTIONS)
    if needs_siblings:
        properties["lww"] = False
    if is_cache:
        policy = rng.choice(get_args(Policy))
        properties |= {"evict": True, "eviction": policy, "bytes_max": rng.choice(_CACHE_BYTES)}
        # One workload keeps the cache full, and another moves keys in and out of a volatile policy's reach.
        group = [*group, "cache", *["drafts"] * policy.startswith("volatile")]
    elif all(workload.needs_siblings for workload in workloads) and rng.random() < 0.5:
        # The other workloads expect GET to return the newest sibling.
        properties["resolver"] = "oldest"
    return BucketPlan(name, tuple(dict.fromkeys(group)), tuple(dict.fromkeys(placements)), properties)
