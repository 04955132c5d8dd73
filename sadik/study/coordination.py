"""How much faster are clients that know which node to ask?

Any node takes a request, and forwards it if it has no copy of the key. So clients may connect to a load
balancer ("balancer"), or each to one node ("node"). They may also learn the layout, and send each request to
a replica, as Sadik's Python client does ("layout"). That saves the balancer and the extra hop.

Twelve simulated nodes keep three copies of each key. Half of the requests are reads, and quorums are
majorities. Links are as measured at LinkedIn (PBS, Table 3). The paper gives no absolute load, so all times
are compared as fractions of those through the balancer. The paper's tail gains more than ours, because a real
balancer has queues and the simulated one has none.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.sim.load import Mixed
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, Through, measure, steady
from sadik.study.interface import Options, Plot, Published, Table
from sadik.study.intervals import factor_of
from sadik.study.load_statistics import failure_notes, latency_ms
from sadik.study.staleness import MODELS

SECONDS: Final = 75
WAYS: Final[tuple[Through, ...]] = ("balancer", "node", "layout")
REQUESTS: Final = 40_000
PER_S: Final = 400

PLOTS: Final = (
    Plot("Mean latency", "clients", ("read_mean_ms", "write_mean_ms"), y_label="mean latency (ms)"),
    Plot(
        "Latency that one request of a thousand exceeds",
        "clients",
        ("read_p999_ms", "write_p999_ms"),
        y_label="p99.9 of latency (ms)",
    ),
)
PUBLISHED: Final = Published(
    "DeCandia et al., Dynamo (SOSP 2007), Table 2, as parts of the times through the balancer",
    ("clients",),
    Table(
        ("clients", "read_mean_part", "read_p999_part", "write_mean_part", "write_p999_part"),
        [
            (
                "layout",
                round(1.55 / 3.9, 3),
                round(30.4 / 68.9, 3),
                round(1.9 / 4.02, 3),
                round(30.4 / 68.5, 3),
            )
        ],
    ),
)


def run(options: Options) -> Table:
    seconds = options.trials_each(REQUESTS) / PER_S
    found = options.repeat(_load, [(way, seconds) for way in WAYS])
    statistics = [
        partial(latency_ms, side, chance) for side in ("reads", "writes") for chance in (None, 0.999)
    ]
    rows = [
        (
            way,
            *(statistic(loads) for statistic in statistics),
            *(factor_of(statistic, loads, found[0]) for statistic in statistics),
        )
        for way, loads in zip(WAYS, found, strict=True)
    ]
    columns = [f"{side}_{figure}" for side in ("read", "write") for figure in ("mean", "p999")]
    notes = failure_notes(load for loads in found for load in loads)
    return Table(
        ("clients", *(f"{column}_ms" for column in columns), *(f"{column}_part" for column in columns)),
        rows,
        notes,
    )


def _load(seed: str, item: tuple[Through, float]) -> Load:
    through, seconds = item

    async def scenario(bed: Testbed) -> Load:
        # Nodes demote each other just after their start, and clients would avoid all replicas.
        await bed.sleep(1)
        return await bed.load(Mixed(), per_s=PER_S, seconds=seconds, through=through)

    return measure(scenario, steady(nodes=12, sync="interval"), link=MODELS["SSD"].write, seed=seed)
