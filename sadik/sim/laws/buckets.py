"""Draws the buckets of a trial."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, Final

from sadik.sim.laws.plan import BucketPlan
from sadik.sim.laws.workloads import WORKLOADS

_PLAIN_KINDS: Final[tuple[dict[str, Any], ...]] = (
    *[{}] * 6,
    {"updates": "one"},
    {"updates": "anywhere"},
    {"w": 3},
)
_EXACT_SHARE: Final = 0.2
_CACHE: Final = {"evict": True, "bytes_max": 24_000}


def draw_buckets(rng: random.Random, workloads: Sequence[str], prefix: str = "app") -> tuple[BucketPlan, ...]:
    """Divide workloads among buckets of drawn kinds. A cache has a bucket of its own."""
    groups: list[list[str]] = []
    for name in workloads:
        shared = [group for group in groups if not WORKLOADS[group[0]].evicts]
        if shared and not WORKLOADS[name].evicts and rng.random() < 0.6:
            rng.choice(shared).append(name)
        else:
            groups.append([name])
    buckets = []
    for number, group in enumerate(groups):
        first = rng.choice(("slots", "slots", "slots", "tags", "together"))
        placements = [first, "slots", "tags", "together"]
        if not any(WORKLOADS[name].needs_tags for name in group):
            placements.insert(rng.choice((0, 1)), "spread")
        if WORKLOADS[group[0]].evicts:
            properties: dict[str, Any] = _CACHE
        elif any(WORKLOADS[name].needs_siblings for name in group):
            properties = {"lww": False}
        else:
            properties = {"consistent": True} if rng.random() < _EXACT_SHARE else rng.choice(_PLAIN_KINDS)
        buckets.append(
            BucketPlan(f"{prefix}{number}", tuple(group), tuple(dict.fromkeys(placements)), properties)
        )
    return tuple(buckets)
