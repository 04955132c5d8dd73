"""Measures the cost of a site that is cut off: latency in the others, and traffic until it has caught up.

Three sites with 40, 60 and 80 ms between them and back, two nodes each; clients at the first one write values
of 1,000 bytes with local quorums. Simulated nodes in virtual time: the figures are the same on every machine.

    python -m benchmarks.compare.site_outage --minutes 10
"""

from __future__ import annotations

import argparse
from typing import Final

from sadik.sim.latency import Exponential, Shifted
from sadik.sim.load import Mixed
from sadik.sim.testbed import Testbed, measure, steady

ROUND_TRIPS_MS: Final = ((0.5, 40, 80), (40, 0.5, 60), (80, 60, 0.5))
JITTER: Final = Exponential(0.05)
WRITES_PER_S: Final = 20
VALUE_BYTES: Final = 1000
PART: Final = 200
"""Writes that are sent at once."""
CASES: Final = {"one copy in each site": 3, "two copies in each site": "z0=2,z1=2,z2=2"}


async def usual_ms(bed: Testbed) -> float:
    """Half of the writes take at most so long while all is well."""
    load = await bed.load(Mixed(reads=0.5, keys=300), per_s=100, seconds=20, site=0)
    return load.writes.quantile_ms(0.5)


async def outage(bed: Testbed, n: int | str, minutes: float) -> tuple[float, float, float, int]:
    """Median latency; traffic to the site that was away, for each byte of a value; seconds until all replicas
    have everything; keys that any of them lacks then.
    """
    await bed.set_properties(n=n, r="local", w="local")
    await bed.sleep(10)
    median_ms, client = await usual_ms(bed), bed.client(site=0)
    keys = [b"key %d" % number for number in range(int(60 * minutes * WRITES_PER_S))]
    bed.cut([2])
    await bed.sleep(5)
    for first in range(0, len(keys), PART):
        await client.fill(keys[first : first + PART], VALUE_BYTES)
        await bed.sleep(PART / WRITES_PER_S)
    before = bed.traffic_bytes()[:2, 2].sum()
    bed.cut([2], heal=True)
    began_s = bed.now_s
    while (lacking := missing(bed, keys, n)) and bed.now_s - began_s < 600:
        await bed.sleep(1)
    sent = bed.traffic_bytes()[:2, 2].sum() - before
    return median_ms, sent / VALUE_BYTES / len(keys), bed.now_s - began_s, lacking


def missing(bed: Testbed, keys: list[bytes], n: int | str) -> int:
    """Keys that some replica lacks."""
    view, lacking = bed.nodes[0].node.members.view, 0
    held = {node.name: node.node for node in bed.nodes}
    for key in keys:
        place = bed.cluster.shape.digest(key)
        owners = view.owners(view.partition_of(place), n)
        lacking += not all(held[str(owner)].store.sets([place])[0] for owner in owners)
    return lacking


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=10, help="that the site is away (%(default)s)")
    minutes = parser.parse_args().minutes
    alone = measure(usual_ms, steady(nodes=3, sync="interval"), link=Shifted(JITTER, 0.25))
    print(f"without far sites: half of the writes within {alone:.2f} ms")
    links = [[Shifted(JITTER, time_ms / 2) for time_ms in row] for row in ROUND_TRIPS_MS]
    for name, n in CASES.items():
        shape = steady(nodes=6, zones=3, sync="interval")
        median_ms, part, took_s, lacking = measure(
            lambda bed, n=n: outage(bed, n, minutes), shape, link=links
        )
        print(
            f"{name}: half of the writes within {median_ms:.2f} ms; after {minutes:g} minutes away equal in "
            f"{took_s:.0f} s, {lacking} keys lost, {part:.2f} bytes sent there for each that it had missed"
        )


if __name__ == "__main__":
    main()
