"""What does a strongly consistent bucket cost over one to five sites, compared with sloppy quorums?

Each site has two simulated nodes and its own clients, which ask the nodes of their site. A single site has
three nodes. Each key has three copies, spread over up to three sites. "plain" is the default bucket, whose
requests wait for any two copies. In the strongly consistent bucket, "exact", a request first travels to the
leader of its key, and the leader then waits for its nearest follower.

"stale" is the share of reads that miss an acknowledged write. Then the last site is cut off. "cut_failed" and
"cut_stale" are the shares of failed requests and of stale reads at that site. "others_failed" is for all
other sites. These columns begin five seconds after the cut. "first_failed" covers those five seconds at the
other sites. With two sites, each has a majority for only some keys.

Round trips are those of the study "sites", or those of --input.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from sadik.sim.load import Mixed
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady
from sadik.study import sites
from sadik.study.interface import Cell, Options, Plot, Table
from sadik.study.intervals import Estimate
from sadik.study.load_statistics import failed_share, failure_notes, latencies_ms, stale_share
from sadik.study.round_trips import RoundTrips, read_round_trips, skipped_lines

SECONDS: Final = 90
INPUT: Final = sites.INPUT
BUCKETS: Final[Mapping[str, Mapping[str, int]]] = {
    "plain": {},
    "exact": {"consistent": True, "slots": True},
}
REQUESTS: Final = 4000
PER_S: Final = 50
"""The requests per second at each site."""
_FIRST_S: Final = 5

PLOTS: Final = (
    Plot("How long do writes take?", "sites", "write_mean_ms", by=("bucket",)),
    Plot("How long do reads take?", "sites", "read_mean_ms", by=("bucket",)),
    Plot(
        "How many requests fail at a site that is cut off?",
        *("sites", "cut_failed"),
        by=("bucket",),
        y_label="share of failed requests",
    ),
)
_COLUMNS: Final = (
    *("sites", "bucket", "read_mean_ms", "read_p99_ms", "write_mean_ms", "write_p99_ms", "stale"),
    *("cut_failed", "cut_stale", "first_failed", "others_failed"),
)


class _FaultMeasurement(NamedTuple):
    """The loads of one repetition.

    Attributes:
        before: All sites before the cut.
        cut: The site that is cut off, after the first seconds.
        first, others: The other sites, during and after the first seconds.
    """

    before: Load
    cut: Load
    first: Load
    others: Load


def run(options: Options) -> Table:
    if options.input is None:
        known = read_round_trips(sites.DISTANCES.encode())
        cases = [known.first(count) for count in range(1, len(known.names) + 1)]
    else:
        cases = [read_round_trips(options.input)]
    points = [(case, bucket, options.trials_each(REQUESTS)) for case in cases for bucket in BUCKETS]
    rows: list[Sequence[Cell | Estimate]] = []
    found = options.repeat(_measure, points)
    for (case, bucket, _), runs in zip(points, found, strict=True):
        before, cut, first, others = zip(*runs, strict=True)
        row: list[Cell | Estimate] = [len(case.names), bucket, *latencies_ms(before, None, 0.99)]
        rows.append(
            [
                *row,
                stale_share(before),
                failed_share(cut),
                stale_share(cut),
                failed_share(first),
                failed_share(others),
            ]
        )
    failures = failure_notes((run.before for runs in found for run in runs), "before the cut")
    failures += failure_notes((load for runs in found for run in runs for load in run[1:]), "during the cut")
    return Table(_COLUMNS, rows, [*failures, *skipped_lines(options.input)])


def _measure(seed: str, item: tuple[RoundTrips, str, int]) -> _FaultMeasurement:
    case, bucket, requests = item
    count = len(case.names)

    async def scenario(bed: Testbed) -> _FaultMeasurement:
        async def everywhere(seconds: float) -> list[Load]:
            act = Mixed(keys=sites.KEYS, skew=1)
            return await bed.together(
                *(bed.load(act, per_s=PER_S, seconds=seconds, clients=30, site=site) for site in range(count))
            )

        bed.name_sites(case.names)
        await bed.set_properties(**BUCKETS[bucket])
        await bed.client().fill([b"key %d" % number for number in range(sites.KEYS)])
        # Wait until the first replica of each partition has been elected its leader.
        await bed.sleep(_FIRST_S)
        seconds = requests / PER_S / count
        before = Load.sum(await everywhere(seconds))
        if count == 1:
            return _FaultMeasurement(before, Load(), Load(), Load())
        bed.cut([count - 1])
        first, later = await everywhere(_FIRST_S), await everywhere(seconds / 2)
        return _FaultMeasurement(before, later[-1], Load.sum(first[:-1]), Load.sum(later[:-1]))

    shape = steady(nodes=max(3, sites.NODES * count), zones=count, sync="interval")
    return measure(scenario, shape, link=case.links(), seed=seed)
