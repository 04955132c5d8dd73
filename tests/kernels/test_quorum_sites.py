"""The twins of the quorum kernel count site quorums alike when fallbacks replace primaries.

Hypothesis seldom draws sites, fallbacks and rebalancing together. Most examples here have all three.
"""

from __future__ import annotations

import random

from sadik.kernels.native import quorum
from tests.kernels.quorum_cases import NO_NODE, NODES, PARTITION_BITS, Case, View, check_kernels_count_alike

EXAMPLES = 100
QUORUMS = (1, 2, quorum.LOCAL, quorum.LOCAL, quorum.EACH)


def replicas(rng: random.Random, up: set[int], me: int) -> View:
    """Live nodes are fallbacks for down ones. Node ``me`` coordinates every partition that it serves."""
    n = rng.randint(2, 4)
    view = View(n, [], [], [])
    for _ in range(1 << PARTITION_BITS):
        order = rng.sample(range(NODES), NODES)
        others = [node for node in order[n:] if node in up]
        asked = [node if node in up else others.pop() if others else NO_NODE for node in order[:n]]
        view.primaries.append(order[:n])
        view.reachable.append(asked)
        view.coordinators.append(me if me in asked else min(asked))
    return view


def test_twins_count_sites_alike_with_fallbacks() -> None:
    rng = random.Random(0)
    for _ in range(EXAMPLES):
        up = rng.sample(range(NODES), NODES - rng.randint(1, 2))
        view = replicas(rng, set(up), up[0])
        if rng.random() < 0.7:
            view = view._replace(following=replicas(rng, set(up), up[0]))
        r, w, next_w = rng.choices(QUORUMS, k=3)
        check_kernels_count_alike(
            view=view,
            case=Case([0, 1, 2, 3] * 2, [0] * 4 + [1] * 4, [4, 8], (r, w, 0, 0), set(), (next_w, 0)),
            sites=tuple(rng.choices(range(rng.randint(2, 3)), k=NODES)),
            by_site=(0, 0, 0),
            me=up[0],
            source=quorum.CLIENT,
            are_updates=rng.random() < 0.5,
            pending=rng.random() < 0.5,
            rng=rng,
        )
