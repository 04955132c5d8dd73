"""How long is a node behind after an outage, and what does it cost to catch up?

A node is down for a minute while clients write 600 of the cluster's 2000 keys. Sadik has three ways to repair
it: hints, read repair, and exchange, which compares Merkle trees every minute. Each is measured alone, and
then all together as shipped. In the last case the node returns with an empty disk, which exchange fills.

Five simulated nodes keep three copies of each key, and values have 500 bytes. The cases with read repair have
120 reads of random keys per second. Time counts from the node's return until all copies match. "sent_part"
is the repair traffic between nodes, as a multiple of the bytes that the node lacked. The usual traffic of the
load is subtracted.

The exchange waits for a timer, so it takes any time from 0 to 60 s. The nodes of each repetition start at
random times, and so does the outage. "seconds" is the mean, beside the shortest and the longest repetition.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from sadik.sim.load import Mixed
from sadik.sim.testbed import Testbed, measure, steady
from sadik.study.interface import Options, Plot, Table, random_of
from sadik.study.intervals import mean_of, ratio_of

SECONDS: Final = 100
KEYS: Final = 2000
MISSED: Final = 600
VALUE_BYTES: Final = 500
READS_PER_S: Final = 120
AWAY_S: Final = 60
LIMIT_S: Final = 300
"""The measurement ends after this time, even if some copies still differ."""


class Way(NamedTuple):
    """One case of the study, with the repair mechanisms that it allows.

    Attributes:
        shape: Fields of the cluster's ``Shape``.
        reads: Clients read ``READS_PER_S`` keys per second instead of one.
        wiped: The node comes back with an empty disk.
    """

    shape: dict[str, Any]
    reads: bool = False
    wiped: bool = False


_NO_HINTS: Final = {"hint_age_ms": 1000}
_NO_EXCHANGE: Final = {"exchange_interval_ms": 86_400_000}
"""Disables anti-entropy with an interval of a day. With 0, dropped hints would still trigger it."""
WAYS: Final = {
    "hints": Way(_NO_EXCHANGE),
    "reads": Way(_NO_HINTS | _NO_EXCHANGE, reads=True),
    "exchange": Way(_NO_HINTS),
    "all": Way({}, reads=True),
    "empty disk": Way({}, wiped=True),
}
PLOTS: Final = (
    Plot(
        "Seconds until all copies are equal", "way", "seconds", y_label="time until all copies are equal (s)"
    ),
    Plot(
        "Bytes sent for each byte that was missing", "way", "sent_part", y_label="bytes sent / bytes missing"
    ),
)


def run(options: Options) -> Table:
    items = [(name, options.trials(KEYS), options.trials(MISSED)) for name in WAYS]
    rows = []
    for name, runs in zip(WAYS, options.repeat(_repair, items), strict=True):
        seconds, behind, lacked, sent = zip(*runs, strict=True)
        part = ratio_of(sent, lacked)._replace(samples=len(runs))
        means = (mean_of(seconds), max(behind), sum(lacked) // len(runs), sum(sent) // len(runs))
        rows.append((name, *means, part, min(seconds), max(seconds)))
    columns = ("way", "seconds", "left_behind", "missing_bytes", "sent_bytes", "sent_part")
    return Table((*columns, "seconds_min", "seconds_max"), rows)


def _repair(seed: str, item: tuple[str, int, int]) -> tuple[float, int, int, int]:
    """Measure one repair. Returns its seconds, the unrepaired keys, and the missing and the sent bytes."""
    name, count, missed = item
    rng = random_of(seed)
    way = WAYS[name]
    keys = [b"key %d" % number for number in range(count)]

    async def scenario(bed: Testbed) -> tuple[float, int, int, int]:
        # Timers count from the start of their node.
        starts_s = (bed.now_s + rng.random(len(bed.nodes)) * AWAY_S).tolist()
        for start_s, restarted in sorted(zip(starts_s, bed.nodes, strict=True), key=lambda pair: pair[0]):
            await bed.sleep(max(0, start_s - bed.now_s))
            restarted.kill()
            await bed.start(restarted)
        await bed.sleep(5)
        client, node = bed.client(), bed.nodes[-1]
        await client.fill(keys, VALUE_BYTES)
        reading = Mixed(reads=1, keys=count)
        reads_per_s = READS_PER_S if way.reads else 1
        await bed.sleep(5)
        before = bed.traffic_bytes().sum()
        await bed.load(reading, per_s=reads_per_s, seconds=10)
        usual_per_s = (bed.traffic_bytes().sum() - before) / 10
        node.kill()
        if way.wiped:
            node.wipe()
        await bed.sleep(AWAY_S / 2)
        await client.fill(keys[:missed], VALUE_BYTES)
        await bed.sleep(AWAY_S / 2)
        await bed.start(node)
        began_s, before = bed.now_s, bed.traffic_bytes().sum()
        bed.meanwhile(bed.load(reading, per_s=reads_per_s, seconds=LIMIT_S))
        behind = bed.differing(keys)
        lacked = sum(behind.values())
        while behind and bed.now_s - began_s < LIMIT_S:
            await bed.sleep(0.05)
            behind = bed.differing(behind)
        took_s = bed.now_s - began_s
        sent = bed.traffic_bytes().sum() - before - usual_per_s * took_s
        return took_s, len(behind), lacked, int(sent)

    return measure(scenario, steady(nodes=5, sync="interval", **way.shape), seed=seed)
