"""What does a cluster over several sites cost its clients, by quorum?

Each site has two simulated nodes and its own clients, which ask the nodes of their site. Each key has three
copies, spread over up to three sites. "r=2 w=2" is the default quorum. "local" waits for a majority of the
copies at the nearest site that has any. "each" waits for such a majority at every site. A node without a copy
sends the request to the nearest site that has one.

"stale" is the share of reads that miss an earlier acknowledged write from any site. "bytes_between" is the
mean traffic between sites for one request. Then the last site is cut off, and nodes get time to notice.
"cut_failed" and "cut_stale" are for that site's clients, and "others_failed" and "others_stale" for the rest.
Both sides may continue with fallbacks, and merge their writes later. "pr=2 pw=2" forbids that: it is
"r=2 w=2" with primaries only.

The latency distribution has several peaks, because only some keys have their quorum nearby. A median jumps
between the peaks, so the table "distribution" has the whole curve. The table "by_nodes" gives each site one,
two or three nodes. p99.9 needs 10,000 reads, and so --effort 3.5.

Round trips are those of light in fibre between Amsterdam, Frankfurt, New York, San Francisco and Singapore,
on routes of 1.4 times the direct distance. --input takes measured ones. The round trip within a site is
0.4 ms. Each message also gets 0.05 ms of jitter on average, so a measured round trip there averages 0.5 ms.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from sadik.node.buckets.quorum_names import Quorum
from sadik.sim.load import Mixed
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady
from sadik.study.interface import Cell, Options, Plot, Table
from sadik.study.intervals import Estimate, ratio_of
from sadik.study.load_statistics import failed_share, failure_notes, latencies_ms, request_counts, stale_share
from sadik.study.round_trips import RoundTrips, read_round_trips, skipped_lines

SECONDS: Final = 200
INPUT: Final = "round trips in ms as CSV: a matrix with the names of the sites, or lines of from,to,ms"
NODES: Final = 2
"""The number of nodes at each site."""
OTHER_NODES: Final = (1, 3)
"""Further numbers of nodes at each site, for the table "by_nodes"."""
BY_NODES: Final = ("r=1 w=1", "r=2 w=2")
CHANCES: Final = tuple(step / 50 for step in range(1, 50))
QUORUMS: Final[Mapping[str, Mapping[str, Quorum]]] = {
    "r=local w=local": {"r": "local", "w": "local"},
    "r=local w=each": {"r": "local", "w": "each"},
    "r=1 w=1": {"r": 1, "w": 1},
    "r=2 w=2": {"r": 2, "w": 2},
    "r=1 w=3": {"r": 1, "w": 3},
    "r=3 w=1": {"r": 3, "w": 1},
    "pr=1 pw=1": {"r": 1, "w": 1, "pr": 1, "pw": 1},
    "pr=2 pw=2": {"r": 2, "w": 2, "pr": 2, "pw": 2},
}
"""The bucket's properties for each measured quorum."""
REQUESTS: Final = 6000
PER_S: Final = 50
"""The requests per second at each site."""
KEYS: Final = 300
_DETECTION_S: Final = 5
"""The wait after a cut, in which nodes notice that the other side is down."""

DISTANCES: Final = """\
site,ams,fra,nyc,sfo,sin
ams,0.4,5,82,123,147
fra,5,0.4,87,128,144
nyc,82,87,0.4,58,215
sfo,123,128,58,0.4,190
sin,147,144,215,190,0.4
"""

PLOTS: Final = (
    Plot("How long do reads take?", "quorum", "read_mean_ms", table="chosen"),
    Plot("How long do writes take?", "quorum", "write_mean_ms", table="chosen"),
    Plot(
        "How are the times of writes distributed?",
        *("write_ms", "share"),
        by=("quorum",),
        table="distribution",
        log="x",
        x_label="latency of a write (ms)",
        y_label="share of writes that take no longer",
    ),
    Plot(
        "How many reads miss the last write?",
        "quorum",
        "stale",
        table="chosen",
        y_label="share of stale reads",
    ),
    Plot(
        "How many requests fail at a site that is cut off?",
        *("quorum", "cut_failed"),
        table="chosen",
        y_label="share of failed requests",
    ),
    Plot("How do writes slow down with more sites?", "sites", "write_mean_ms", by=("quorum",)),
    Plot(
        "Do more nodes help a site that is cut off?",
        *("nodes", "cut_failed"),
        by=("quorum",),
        table="by_nodes",
        x_label="nodes at each site",
        y_label="share of failed requests",
    ),
)
_SITE_COLUMNS: Final = ("read_p50_ms", "read_p999_ms", "write_p50_ms", "write_p999_ms", "stale")
_RESULT_COLUMNS: Final = (
    *(*_SITE_COLUMNS, "bytes_between", "cut_failed", "cut_stale", "others_failed", "others_stale"),
    *("read_mean_ms", "read_p99_ms", "write_mean_ms", "write_p99_ms"),
)


class _SiteMeasurement(NamedTuple):
    loads: list[Load]
    bytes_between: int
    cut: list[Load]


def run(options: Options) -> Table:
    if options.input is None:
        known = read_round_trips(DISTANCES.encode())
        cases = [known.first(count) for count in range(2, len(known.names) + 1)]
    else:
        cases = [read_round_trips(options.input)]
    # Most plots show one set of sites: the first three, or those of --input.
    chosen = cases[min(1, len(cases) - 1)]
    points = [(case, quorum, NODES) for case in cases for quorum in QUORUMS]
    points += [(chosen, quorum, nodes) for nodes in OTHER_NODES for quorum in BY_NODES]
    found = options.repeat(_measure, [(*point, options.trials_each(REQUESTS)) for point in points])
    rows: list[Sequence[Cell | Estimate]] = []
    by_site: list[Sequence[Cell | Estimate]] = []
    by_nodes: list[tuple[int, str, *tuple[Estimate, ...]]] = []
    curves: list[Sequence[Cell | Estimate]] = []
    for (case, quorum, nodes), runs in zip(points, found, strict=True):
        estimates = _estimates(runs)
        if case is chosen and quorum in BY_NODES:
            by_nodes.append((nodes, quorum, *estimates))
        if nodes != NODES:
            continue
        rows.append([len(case.names), quorum, *estimates])
        for site, name in enumerate(case.names):
            by_site.append(
                (
                    len(case.names),
                    quorum,
                    name,
                    *_site_estimates([repetition.loads[site] for repetition in runs]),
                )
            )
        if case is chosen:
            whole = Load.sum(load for repetition in runs for load in repetition.loads)
            curves += [
                (quorum, at, whole.reads.quantile_ms(at), whole.writes.quantile_ms(at)) for at in CHANCES
            ]
    table = Table(("sites", "quorum", *_RESULT_COLUMNS), rows)
    parts = {
        "by_site": Table(("sites", "quorum", "site", *_SITE_COLUMNS), by_site),
        "by_nodes": Table(("nodes", "quorum", *_RESULT_COLUMNS), sorted(by_nodes, key=lambda row: row[0])),
        "chosen": table.select(sites=len(chosen.names)),
        "distribution": Table(("quorum", "share", "read_ms", "write_ms"), curves),
    }
    note = f"Plots without an axis of sites are of {', '.join(chosen.names)}."
    failures = failure_notes((load for runs in found for run in runs for load in run.loads), "before the cut")
    failures += failure_notes((load for runs in found for run in runs for load in run.cut), "during the cut")
    return Table(table.columns, table.rows, [note, *failures, *skipped_lines(options.input)], parts)


def _estimates(runs: Sequence[_SiteMeasurement]) -> list[Estimate]:
    """The cells of the columns ``_RESULT_COLUMNS``."""
    whole = [Load.sum(repetition.loads) for repetition in runs]
    estimates = [
        *_site_estimates(whole),
        ratio_of([repetition.bytes_between for repetition in runs], request_counts(whole)),
    ]
    for loads in (
        [repetition.cut[-1] for repetition in runs],
        [Load.sum(repetition.cut[:-1]) for repetition in runs],
    ):
        estimates += [failed_share(loads), stale_share(loads)]
    return estimates + latencies_ms(whole, None, 0.99)


def _site_estimates(loads: Sequence[Load]) -> list[Estimate]:
    """The cells of the columns ``_SITE_COLUMNS``."""
    return [*latencies_ms(loads, 0.5, 0.999), stale_share(loads)]


def _measure(seed: str, item: tuple[RoundTrips, str, int, int]) -> _SiteMeasurement:
    case, quorum, nodes, requests = item
    count = len(case.names)

    async def scenario(bed: Testbed) -> _SiteMeasurement:
        async def everywhere(seconds: float) -> list[Load]:
            act = Mixed(keys=KEYS, skew=1)
            sites = range(count)
            return await bed.together(
                *(bed.load(act, per_s=PER_S, seconds=seconds, clients=30, site=site) for site in sites)
            )

        bed.name_sites(case.names)
        await bed.set_properties(**QUORUMS[quorum])
        await bed.client().fill([b"key %d" % number for number in range(KEYS)])
        await bed.sleep(1)
        seconds = requests / PER_S / count
        before = _bytes_between_sites(bed)
        loads = await everywhere(seconds)
        between = _bytes_between_sites(bed) - before
        bed.cut([count - 1])
        await bed.sleep(_DETECTION_S)
        return _SiteMeasurement(loads, between, await everywhere(seconds / 2))

    shape = steady(nodes=nodes * count, zones=count, sync="interval")
    return measure(scenario, shape, link=case.links(), seed=seed)


def _bytes_between_sites(bed: Testbed) -> int:
    traffic = bed.traffic_bytes()
    return int(traffic.sum() - traffic.trace())
