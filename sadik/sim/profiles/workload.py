"""The workloads of simulated clients, from which a plan's steps are drawn."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from sadik.sim.profiles.run_plan import Step, Verb


@dataclass(frozen=True, slots=True)
class Workload:
    """Weights and ranges from which the steps of clients are drawn.

    Attributes:
        verbs: The actions of clients, with their weights.
        keys: Number of keys.
        skew: Exponent of Zipf's distribution over the keys; 0 for an even distribution.
        batch: The most keys of one ``mset`` or ``mget``.
        ttl_ms: Shortest and longest lifetime of the values that expire.
        mortal: Share of writes whose values expire.
        loyal: Share of requests that a client sends to its usual node.
        size_max: The largest size in bytes to which some values are filled up; 0 if all values stay short.
    """

    verbs: tuple[tuple[Verb, int], ...]
    keys: int = 8
    skew: float = 0.0
    batch: int = 6
    ttl_ms: tuple[int, int] = (0, 0)
    mortal: float = 0.0
    loyal: float = 0.5
    size_max: int = 0

    def draw(
        self, rng: random.Random, count: int, *, clients: int, nodes: int, horizon_s: float
    ) -> tuple[Step, ...]:
        """Draw steps with about ``count`` operations, spread over ``horizon_s``.

        A read with a write counts as two operations, and each key of a batch as one.
        """
        verbs = [verb for verb, _ in self.verbs]
        weights = [weight for _, weight in self.verbs]
        choose = _key_chooser(rng, self.keys, self.skew)
        pause_s = horizon_s * clients / count
        found: list[Step] = []
        left = count
        while left > 0:
            step = self._draw_step(rng, rng.choices(verbs, weights)[0], choose, clients, nodes, pause_s)
            found.append(step)
            left -= step.operations
        return tuple(found)

    def _draw_step(
        self,
        rng: random.Random,
        verb: Verb,
        choose: Callable[[], int],
        clients: int,
        nodes: int,
        pause_s: float,
    ) -> Step:
        client = rng.randrange(clients)
        many = rng.randint(2, self.batch) if verb in ("mset", "mget", "multi") else 1
        keys = tuple(dict.fromkeys(choose() for _ in range(many)))
        ttl_ms = 0
        if (verb == "expire" or rng.random() < self.mortal) and self.ttl_ms[1]:
            ttl_ms = rng.randint(*self.ttl_ms)
        return Step(
            client=client,
            # A quarter of the pauses are short, which makes bursts.
            pause_s=len(keys) * rng.expovariate(1 / pause_s) * rng.choice((0.05, 1, 1, 1)),
            verb=verb,
            keys=keys,
            node=client % nodes if rng.random() < self.loyal else rng.randrange(nodes),
            ttl_ms=ttl_ms,
            size=rng.randint(0, self.size_max) if self.size_max and rng.random() < 0.3 else 0,
        )


def _key_chooser(rng: random.Random, keys: int, skew: float) -> Callable[[], int]:
    """Return a function that draws key numbers by Zipf's law."""
    if not skew:
        return lambda: rng.randrange(keys)
    total, bounds = 0.0, []
    for rank in range(1, keys + 1):
        total += rank**-skew
        bounds.append(total)
    numbers: Sequence[int] = range(keys)
    return lambda: rng.choices(numbers, cum_weights=bounds)[0]


REGISTER: Final = Workload((("read", 3), ("rmw", 4), ("put", 2), ("delete", 1)), keys=6)
"""Every write passes a context."""
BLIND: Final = Workload((("set", 5), ("get", 3), ("read", 2)), keys=6)
"""Plain SET and GET, as most Redis clients do."""
OVERWRITES: Final = Workload((("set", 1),), keys=3)
"""Only SET, so no read repairs a replica between two writes."""
CONTENTION: Final = Workload((("rmw", 8), ("forge", 1), ("read", 2)), keys=2)
"""Clients concurrently read and write the same keys, so siblings appear and are resolved."""
RECREATION: Final = Workload((("set", 3), ("rmw", 2), ("del", 2), ("delete", 3), ("read", 3)), keys=4)
"""Keys are deleted and recreated."""
REMOVALS: Final = Workload((("set", 3), ("rmw", 2), ("del", 3), ("delete", 2), ("read", 3)), keys=20)
"""Deleted keys stay untouched for long enough that their tombstones are purged."""
EXPIRY: Final = Workload(
    (("set", 3), ("rmw", 2), ("expire", 2), ("read", 3), ("get", 1)), keys=5, ttl_ms=(200, 3000), mortal=0.6
)
"""Most values expire, and clients change their expiries."""
MORTAL: Final = Workload(
    (("set", 6), ("mset", 1), ("forge", 3), ("rmw", 1), ("read", 4), ("get", 1)),
    keys=5,
    batch=4,
    ttl_ms=(200, 3000),
    mortal=0.5,
)
"""Values with and without an expiry replace each other, or become siblings. There is no EXPIRE."""
SKEWED: Final = Workload((("set", 4), ("get", 4), ("rmw", 1), ("read", 1)), keys=30, skew=1.1, size_max=2000)
"""Many keys, few of which get most requests."""
BATCHES: Final = Workload((("mset", 4), ("mget", 3), ("set", 2), ("rmw", 1), ("read", 1)), keys=24)
"""MSET and MGET over partitions of several nodes."""
UPDATES: Final = Workload((("set", 4), ("extend", 5), ("getset", 1), ("get", 1), ("read", 1)), keys=2)
"""APPEND, SETRANGE and GETSET write back what they read, beside plain SETs."""
CLAIMS: Final = Workload(
    (("setnx", 5), ("multi", 3), ("del", 3), ("extend", 2), ("get", 2), ("read", 2)), keys=4, batch=3
)
"""SETNX takes keys and DEL frees them, among transactions and APPEND."""
RENEWALS: Final = Workload(
    (("set", 5), ("expire", 4), ("getset", 1), ("read", 1)), keys=2, ttl_ms=(200_000, 900_000)
)
"""EXPIRE rewrites values among SETs. No value expires during the run."""
FLUSHES: Final = Workload(
    (("set", 5), ("rmw", 4), ("get", 2), ("read", 5), ("mset", 1), ("delete", 1), ("flush", 1)), keys=6
)
"""Clients flush the bucket again and again."""
WIDE: Final = Workload(
    (("mset", 4), ("mget", 4), ("set", 4), ("get", 3), ("read", 3), ("extend", 2), ("rmw", 1), ("del", 1)),
    keys=40,
    batch=16,
    loyal=0.2,
)
"""Large MSETs and MGETs, whose keys are spread over many nodes."""
TYPES: Final = Workload((("add", 12), ("remove", 3), ("reset", 1), ("look", 3)), keys=24)
"""A counter, a set, a hash and a sorted set, of six elements each."""
COUNTS: Final = Workload((("add", 12), ("look", 1)), keys=8)
"""Many clients add to the same counters and sets at once."""
QUEUES: Final = Workload((("push", 10), ("pop", 4), ("wait", 4), ("browse", 1)), keys=2, loyal=0.2)
"""Clients at all nodes push and pop jobs."""
MIXED: Final = Workload(
    (
        *(("set", 4), ("get", 2), ("read", 3), ("rmw", 4), ("put", 2), ("forge", 1)),
        *(("del", 1), ("delete", 1), ("mset", 1), ("mget", 1)),
    ),
    keys=8,
    skew=0.7,
)
"""Reads, writes and deletes of strings, with and without contexts."""

WORKLOADS: Final[dict[str, Workload]] = {
    "register": REGISTER,
    "blind": BLIND,
    "contention": CONTENTION,
    "recreation": RECREATION,
    "expiry": EXPIRY,
    "mortal": MORTAL,
    "skewed": SKEWED,
    "batches": BATCHES,
    "mixed": MIXED,
    "updates": UPDATES,
    "renewals": RENEWALS,
    "claims": CLAIMS,
    "wide": WIDE,
    "overwrites": OVERWRITES,
    "flushes": FLUSHES,
    "types": TYPES,
    "counts": COUNTS,
    "queues": QUEUES,
    "removals": REMOVALS,
}
DEFAULT_WORKLOADS: Final = tuple(
    name
    for name in WORKLOADS
    if name not in ("claims", "wide", "overwrites", "flushes", "types", "counts", "queues", "removals")
)
"""The default workloads of a profile."""
