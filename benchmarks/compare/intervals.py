"""How often do the 95 % intervals of studies hold a closed form, on simulated clusters?

    python -m benchmarks.compare.intervals [TRIALS]

A trial has five repetitions. The start of a cluster costs more than a short repetition, so each cluster runs
many of them one after the other.
"""

from __future__ import annotations

import sys
from math import exp

from sadik.sim.latency import Exponential
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady
from sadik.study import mean_of, share_of, visibility

REPETITIONS = 5
LINK_MS = 5.0
WRITES = 20
READS = 10
TRIALS_OF_A_CLUSTER = 50


def fresh_reads(trials: int) -> list[bool]:
    """With R = W = 1, a read at another node is fresh if the write's one message has arrived."""
    held: list[bool] = []
    while len(held) < trials:
        seeds = [f"{len(held)}/{number}" for number in range(REPETITIONS)]
        runs = [visibility.fresh_reads(seed, (LINK_MS, 0.0, 1, 1, WRITES)) for seed in seeds]
        for time_ms, fresh in list(zip(visibility.TIMES_MS, zip(*runs, strict=True), strict=True))[1:-1]:
            found = share_of(fresh, [WRITES] * REPETITIONS)
            held.append(found.low <= 1 - exp(-time_ms / LINK_MS) <= found.high)
    return held[:trials]


def mean_reads(trials: int) -> list[bool]:
    """A routed client waits for one round trip (2 links) and the faster of two (1.25 links)."""

    async def scenario(bed: Testbed) -> list[bool]:
        held = []
        told = Load()
        client = bed.client(told, through="layout")
        await client.open()
        for _ in range(TRIALS_OF_A_CLUSTER):
            for number in range(REPETITIONS * READS):
                await client.get(b"%d" % number)
                # No message waits behind one of the read before.
                await bed.sleep(0.01)
            times = told.reads.times_ms[-REPETITIONS * READS :]
            found = mean_of([times[first : first + READS] for first in range(0, len(times), READS)])
            held.append(found.low <= 3.25 <= found.high)
        return held

    shape = steady(nodes=4, sync="interval")
    seeds = range(-(-trials // TRIALS_OF_A_CLUSTER))
    return [one for seed in seeds for one in measure(scenario, shape, link=Exponential(1), seed=seed)][
        :trials
    ]


if __name__ == "__main__":
    count = int(sys.argv[1]) if len(sys.argv) > 1 else 1000
    for check in (mean_reads, fresh_reads):
        print(f"{check.__name__}: {sum(check(count))} of {count} intervals hold", flush=True)
