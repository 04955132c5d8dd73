"""How many versions of a cart do readers see?

A client reads a cart, thinks, and writes it back with the context of its read. That replaces all versions
that it has seen. If two clients think at the same time, their writes become siblings until a later write
replaces both. Half of the clients are people, who think for a second. The others are programs, which take 10
ms.

Five simulated nodes take 100 such changes in a second. The fewer carts there are, the more clients meet in
one. With "split" two nodes and their clients are cut off from the other three for 20 s of each minute. Both
sides keep serving, and a cart that both have changed has two versions afterwards.

Carts do not affect each other, so the cluster has at most 500 of them, with their part of the load. All carts
begin with one version. Reads count only after each cart has been changed five times on average, because
earlier reads see too few versions. "model" is the share "several" for a single cart without network delays
or partitions.

Dynamo's shopping carts had one version in 99.94 % of the reads. The paper gives neither the number of carts
nor the time between read and write, and these two decide the share. Some number of carts always fits the
paper, so an agreement proves nothing. The paper's shares do not add up to 100 % either.
"""

from __future__ import annotations

from heapq import heappop, heappush
from math import inf
from typing import Final

from sadik.sim.load import Chances, Client
from sadik.sim.measurements import Answers, Load
from sadik.sim.testbed import Testbed, measure, steady
from sadik.study.interface import Options, Plot, Published, Table, random_of
from sadik.study.intervals import share_of
from sadik.study.load_statistics import failure_notes

SECONDS: Final = 420
NODES: Final = 5
FAILURES: Final = ("none", "split")
CARTS: Final = (100, 1000, 10_000)
CHANGES: Final = 12_000
"""The number of changes that are measured for each number of carts."""
PER_S: Final = 100
SIMULATED_MAX: Final = 500
"""The most carts in a simulated cluster, at effort 1."""
WARM_UP: Final = 5
"""The mean number of changes of each cart before the measurement begins."""
SPLIT_S: Final = 20
MODEL_CHANGES: Final = 400_000
PERSON_S: Final = 1.0
PROGRAM_S: Final = 0.01

PLOTS: Final = (
    Plot(
        "Reads that see more than one version",
        "carts",
        "several",
        by=("failures",),
        log="xy",
        y_label="share of reads with several versions",
    ),
)
PUBLISHED: Final = Published(
    "DeCandia et al., Dynamo (SOSP 2007), 6.3; beside our largest number of carts",
    ("failures", "carts"),
    Table(("failures", "carts", "one", "two", "three"), [("none", CARTS[-1], 0.9994, 0.0000057, 0.0000047)]),
)


def run(options: Options) -> Table:
    points = [(failures, carts) for failures in FAILURES for carts in CARTS]
    items = [(*point, options.trials(SIMULATED_MAX), options.trials_each(CHANGES)) for point in points]
    rows = []
    found = options.repeat(_measure_reads, items)
    for (failures, carts), runs in zip(points, found, strict=True):
        reads = [len(run.times_ms) for run in runs]
        shares = [
            share_of(
                [sum(n for seen, n in run.siblings.items() if least <= seen <= most) for run in runs], reads
            )
            for least, most in ((0, 0), (1, 1), (2, 2), (3, 3), (4, inf), (2, inf))
        ]
        expected = (
            model(options.seed, PER_S / carts, options.trials(MODEL_CHANGES)) if failures == "none" else None
        )
        rows.append((failures, carts, *shares, expected))
    notes = failure_notes((Load(run) for runs in found for run in runs), "(reads only)")
    return Table(
        ("failures", "carts", "nothing", "one", "two", "three", "more", "several", "model"), rows, notes
    )


def model(seed: int, per_s: float, changes: int) -> float:
    """The modelled share of reads with siblings, for one cart with ``per_s`` changes per second."""
    rng = random_of(seed, "model")
    versions, several = {-1}, 0
    thinking: list[tuple[float, int, set[int]]] = []
    reads_s = rng.exponential(1 / per_s, changes).cumsum().tolist()
    thinks_s = rng.choice((PERSON_S, PROGRAM_S), changes).tolist()
    for number, read_s in enumerate(reads_s):
        while thinking and thinking[0][0] <= read_s:
            _, written, seen = heappop(thinking)
            versions = versions - seen | {written}
        several += len(versions) > 1
        heappush(thinking, (read_s + thinks_s[number], number, versions))
    return several / changes


def _measure_reads(seed: str, item: tuple[str, int, int, int]) -> Answers:
    failures, all_carts, simulated_max, changes = item
    carts = min(all_carts, simulated_max)
    per_s = PER_S * carts / all_carts

    async def scenario(bed: Testbed) -> Answers:
        async def change(client: Client, rng: Chances) -> None:
            cart = b"cart %d" % rng.randrange(carts)
            thinks_s = rng.choice((PERSON_S, PROGRAM_S))
            if (seen := await client.read(cart)) is not None:
                await bed.sleep(thinks_s)
                await client.put(cart, seen.context)

        async def split() -> None:
            await bed.sleep(random_of(seed).random() * 2 * SPLIT_S)
            while True:
                bed.cut([0, 1])
                await bed.sleep(SPLIT_S)
                bed.cut([0, 1], heal=True)
                await bed.sleep(2 * SPLIT_S)

        async def everywhere(seconds: float) -> Answers:
            # Each node is its own site, so that its clients are cut off with it.
            loads = [
                bed.load(change, per_s=per_s / NODES, seconds=seconds, site=site) for site in range(NODES)
            ]
            return Load.sum(await bed.together(*loads)).reads

        await bed.client().fill([b"cart %d" % number for number in range(carts)])
        seconds = changes / per_s
        if failures == "split":
            bed.meanwhile(split())
            # Measure whole periods, so that the share of time in a network partition does not depend on the
            # start.
            seconds = 3 * SPLIT_S * max(1, round(seconds / (3 * SPLIT_S)))
        await everywhere(WARM_UP * carts / per_s)
        return await everywhere(seconds)

    return measure(scenario, steady(nodes=NODES, zones=NODES, sync="interval"), seed=seed)
