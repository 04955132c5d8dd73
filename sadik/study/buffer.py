"""What does it cost to have every write on disk, and what does it save?

With --sync always a node answers a write once it is on disk. With --sync interval, the default, it answers
once the operating system has the write, and syncs every second. That is Dynamo's write buffer. To limit the
risk, Dynamo writes one of three copies to disk. Here one of three zones has --sync always. Each key has a
copy in each zone, and two copies make a quorum, so no client waits for that disk.

Six simulated nodes in three zones keep three copies of each key. Links and spinning disks have the latencies
that were measured at LinkedIn (PBS, Table 3). "synced" is the number of copies that wait for their disks. At
the end all nodes lose power at once, several times. "lost_share" is the share of the last second's writes
that no disk has kept. With one synced copy, these are the writes whose sync was still running.

The paper's text gives a factor of 5 at peak load. Its plot shows 2 to 3, and no gain off peak. Here the
buffer saves the time of a sync at any load. At peak load it also saves the wait for the previous sync.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from sadik.sim.load import Chances, Client, Mixed
from sadik.sim.measurements import Answers, Load
from sadik.sim.testbed import Testbed, measure, steady
from sadik.study.interface import Options, Plot, Published, Table, random_of
from sadik.study.intervals import Estimate, factor_of, mean_of, quantile_of, share_of
from sadik.study.load_statistics import failure_notes
from sadik.study.staleness import MODELS

SECONDS: Final = 75
SYNCED: Final = {"all": 3, "one": 1, "none": 0}
"""The number of copies, out of three, that sync a write before they answer."""
LOADS: Final = (40, 400)
"""The measured loads, in writes per second."""
REQUESTS: Final = 12_000
CUTS: Final = 2
"""The number of power cuts in each repetition."""
ZONES: Final = 3

PLOTS: Final = (
    Plot(
        "Latency that one write of a thousand exceeds",
        "synced",
        "write_p999_ms",
        ("writes_per_s",),
        x_label="copies that wait for the disk",
    ),
)
PUBLISHED: Final = Published(
    "DeCandia et al., Dynamo (SOSP 2007), 6.1: a factor of 5 at the peak",
    ("synced", "writes_per_s"),
    Table(("synced", "writes_per_s", "p999_part"), [("none", LOADS[-1], 0.2)]),
)


class _BufferRun(NamedTuple):
    writes: Answers
    last: int
    lost: int


def run(options: Options) -> Table:
    points = [(synced, per_s) for synced in SYNCED for per_s in LOADS]
    requests = options.trials_each(REQUESTS)
    found = dict(zip(points, options.repeat(_run, [(*point, requests) for point in points]), strict=True))
    rows = []
    for (synced, per_s), runs in found.items():
        mean = mean_of([repetition.writes.times_ms for repetition in runs])
        lost = share_of([repetition.lost for repetition in runs], [repetition.last for repetition in runs])
        rows.append((synced, per_s, mean, _p999(runs), lost, factor_of(_p999, runs, found["all", per_s])))
    notes = failure_notes(Load(writes=run.writes) for runs in found.values() for run in runs)
    return Table(
        ("synced", "writes_per_s", "write_mean_ms", "write_p999_ms", "lost_share", "p999_part"), rows, notes
    )


def _p999(runs: Sequence[_BufferRun]) -> Estimate:
    return quantile_of([repetition.writes.times_ms for repetition in runs], 0.999)


def _run(seed: str, item: tuple[str, int, int]) -> _BufferRun:
    synced, per_s, requests = item
    pauses_s = random_of(seed).random(CUTS).tolist()

    def settings(number: int) -> Mapping[str, Any]:
        return {"sync": "always" if number % ZONES < SYNCED[synced] else "interval"}

    async def scenario(bed: Testbed) -> _BufferRun:
        writes = (await bed.load(Mixed(reads=0), per_s=per_s, seconds=requests / per_s)).writes
        last = [await _measure_power_cut(bed, *cut) for cut in enumerate(pauses_s)]
        return _BufferRun(writes, *map(sum, zip(*last, strict=True)))

    shape = steady(nodes=2 * ZONES, zones=ZONES)
    return measure(
        scenario, shape, link=MODELS["SSD"].write, sync=MODELS["DISK"].write, settings=settings, seed=seed
    )


async def _measure_power_cut(bed: Testbed, number: int, pause_s: float) -> tuple[int, int]:
    """Write for a second, and cut the power of all nodes. Returns the numbers of writes and of lost ones."""
    # All nodes sync at about the same moment of each second. The pause varies the time since then.
    await bed.sleep(pause_s)
    keys: list[bytes] = []

    async def add(client: Client, rng: Chances) -> None:
        key = b"last %d %d" % (number, len(keys))
        keys.append(key)
        await client.set(key)

    await bed.load(add, per_s=100, seconds=1)
    await bed.lose_power()
    for _ in range(2):
        read_back = Load()
        reader = bed.client(read_back)
        for key in keys:
            await reader.get(key)
        # Replicas that lost a write may answer first. The late answer of one that has it repairs them.
        await bed.sleep(1)
    return len(keys), read_back.reads.stale
