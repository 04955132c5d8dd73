"""Question: how much CPU time does the simulator need for a large cluster?

The cluster forms, restarts, and stores some keys. Then one node is killed, and a spare joins. All keys are
read after each of these steps. Forming takes longest, because each node recomputes its view and its takeover
state for every link that comes up.

    python -m benchmarks.compare.large_simulation [NODES...]
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable

from sadik.sim.testbed import Testbed, measure, steady

KEYS = [b"key%d" % number for number in range(1000)]


def simulate(nodes: int, on_step: Callable[[str], None]) -> None:
    """Run all steps on a new cluster, and report each when it is done."""

    async def scenario(bed: Testbed) -> None:
        cluster, client = bed.cluster, bed.client(node=0)

        async def check(step: str) -> None:
            if (found := await client.ask(KEYS[0], b"MGET", *KEYS)) != KEYS:
                raise RuntimeError(f"wrong values after the step {step!r}: {str(found)[:200]}")
            on_step(step)

        await cluster.wait_until(lambda: not bed.demoted(), "all nodes coordinate", 60)
        on_step("form and restart")
        await client.ask(KEYS[0], b"MSET", *(word for key in KEYS for word in (key, key)))
        await check("serve")
        bed.nodes[1].kill()
        await cluster.wait_until(cluster.is_agreed, "all nodes see the failure", 60)
        await check("lose a node")
        await bed.change_layout(join=bed.nodes[-1:])
        await cluster.wait_until(lambda: not cluster.is_moving() and cluster.is_agreed(), "the join", 600)
        await check("add a node")

    measure(scenario, steady(nodes=nodes, spares=1, partitions=256))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("sizes", nargs="*", type=int, default=[12, 100], metavar="NODES")
    if min(sizes := parser.parse_args().sizes) < 3:
        parser.error("a cluster needs at least 3 nodes to lose one")
    times_s = [time.process_time()]

    def report(step: str) -> None:
        times_s.append(time.process_time())
        print(f"  {step}: {times_s[-1] - times_s[-2]:.1f} s", flush=True)

    for nodes in sizes:
        print(f"{nodes} nodes")
        simulate(nodes, report)


if __name__ == "__main__":
    main()
