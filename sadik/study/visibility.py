"""Does the model of staleness predict what a cluster does?

``staleness`` draws its figures from a model. Here three simulated nodes with the shipped code run the writes
and reads of that model. Links and disks have the same exponential latencies in both, as in the paper's own
test. A write ends with the W-th acknowledgement. A read begins a time t later at another node, and takes the
first R answers. It is fresh if it sees the write.

Sadik differs from the model of ``staleness`` in two ways, and the model here has both. First, the coordinator
is a replica, so its own copy needs no message. Second, messages between two nodes arrive in order, so an
answer never overtakes an earlier write. "rmse" is the root mean square of the difference between cluster and
model over all t. In the paper it was 0.0028 on average, and 0.0053 at most.
"""

from __future__ import annotations

from typing import Final

import numpy as np

from sadik.sim.latency import Constant, Exponential, Latency
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady
from sadik.study.interface import Options, Plot, Random, Table, random_of
from sadik.study.intervals import share_of

SECONDS: Final = 130
CLUSTERS: Final = ((5.0, 0.0), (2.5, 5.0))
"""The mean latencies of links and of disks in each measured cluster, in ms."""
QUORUMS: Final = ((1, 1), (1, 2), (2, 1))
"""The pairs of R and W with which a read may miss a write."""
TIMES_MS: Final = (0, 1, 2, 4, 7, 12, 20)
WRITES: Final = 3000
"""The number of writes for each of ``TIMES_MS``."""
TRIALS: Final = 1_000_000
_PAUSE_FACTOR: Final = 10
"""The pause between two writes, as a multiple of the mean latency. It keeps their messages apart."""
_RARE_BACKGROUND_TRAFFIC: Final = {
    "gossip_interval_ms": 60_000,
    "heartbeat_interval_ms": 20_000,
    "peer_timeout_ms": 60_000,
}

PLOTS: Final = (
    Plot(
        "Reads that see a write, by the time since its end",
        *("t_ms", ("cluster", "model")),
        table="visibility",
        by=("r", "w"),
        panels="disk_ms",
        x_label="time since the write (ms)",
        y_label="share of fresh reads",
    ),
)


def run(options: Options) -> Table:
    points = [(*cluster, *quorum) for cluster in CLUSTERS for quorum in QUORUMS]
    writes = options.trials_each(WRITES)
    found = options.repeat(fresh_reads, [(*point, writes) for point in points])
    rows, curves = [], []
    for point, runs in zip(points, found, strict=True):
        measured = [share_of(fresh, [writes] * len(runs)) for fresh in zip(*runs, strict=True)]
        expected = _model(random_of(options.seed, repr(point)), *point)
        off = np.array([estimate.value for estimate in measured]) - expected
        rows.append((*point, float(np.sqrt(np.mean(off**2))), writes * len(runs) * len(TIMES_MS)))
        curves += [(*point, *row) for row in zip(TIMES_MS, measured, expected, strict=True)]
    columns = ("link_ms", "disk_ms", "r", "w")
    visibility = Table((*columns, "t_ms", "cluster", "model"), curves)
    return Table((*columns, "rmse", "samples"), rows, parts={"visibility": visibility})


def fresh_reads(seed: str, item: tuple[float, float, int, int, int]) -> list[int]:
    """Count the fresh reads of a simulated cluster, for each of ``TIMES_MS``."""
    link_ms, disk_ms, r, w, writes = item

    async def scenario(bed: Testbed) -> list[int]:
        await bed.set_properties(r=r, w=w)
        loads = [Load() for _ in TIMES_MS]
        writer, readers = bed.client(), []
        for load in loads:
            readers.append(bed.client(load, node=1))
        for number in range(writes):
            for time_ms, reader in zip(TIMES_MS, readers, strict=True):
                key = b"%d %d" % (number, time_ms)
                await writer.set(key)
                await bed.sleep(time_ms / 1000)
                await reader.get(key)
                await bed.sleep(_PAUSE_FACTOR * (link_ms + disk_ms) / 1000)
        return [len(load.reads.times_ms) - load.reads.stale for load in loads]

    return measure(
        scenario,
        steady(
            nodes=3, sync="always" if disk_ms else "never", exchange_interval_ms=0, **_RARE_BACKGROUND_TRAFFIC
        ),
        link=Exponential(link_ms),
        client_link=Constant(0),
        sync=Exponential(disk_ms),
        seed=f"{seed}/{link_ms}/{disk_ms}/{r}/{w}",
    )


def _model(rng: Random, link_ms: float, disk_ms: float, r: int, w: int) -> list[float]:
    """The modelled share of fresh reads, for each of ``TIMES_MS``.

    The first replica coordinates the write, and the second one the read.
    """

    def draw(latency: Latency) -> np.ndarray:
        return latency.times_ms(rng.random(TRIALS))

    link, disk = Exponential(link_ms), Exponential(disk_ms)
    second, third = draw(link), draw(link)
    done = np.sort([draw(disk), second + draw(disk) + draw(link), third + draw(disk) + draw(link)], axis=0)[
        w - 1
    ]
    first_answers, to_third = draw(link) + draw(link), draw(link)
    third_answers = to_third + draw(link)
    fresh = []
    for time_ms in TIMES_MS:
        begins = done + time_ms
        seen = second <= begins
        if r > 1:
            first_before = np.maximum(begins + first_answers, second) < begins + third_answers
            seen |= first_before | (third <= begins + to_third)
        fresh.append(float(seen.mean()))
    return fresh
