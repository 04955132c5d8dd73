"""How many replicas stay stale if reads repair only missing keys?

One of three nodes is down while 10 keys are overwritten and 20 are created. Its hints expire, and
anti-entropy is off. After it returns, a client reads each key once.
"""

from sadik.node.policies import Policies, ReadRepair
from sadik.sim.testbed import measure, steady
from sadik.study import Table


class MissingOnly(ReadRepair):
    def select(self, repairs):
        return []  # Your policy goes here.


async def story(bed):
    keys = [b"key %d" % number for number in range(30)]
    client = bed.client(node=0)
    for key in keys[:10]:
        await client.set(key)
    await bed.sleep(2)
    bed.nodes[2].kill()
    for key in keys:
        await client.set(key)
    await bed.sleep(10)
    await bed.start(bed.nodes[2])
    await bed.sleep(3)
    before = len(bed.differing(keys))
    for key in keys:
        await client.get(key)
    await bed.sleep(1)
    return before, len(bed.differing(keys))


def run(options):
    shape = steady(nodes=3, hint_age_ms=1000, exchange_interval_ms=0)
    rows = [
        (name, *measure(story, shape, policies=Policies(read_repair=policy), seed=options.seed))
        for name, policy in {"default": None, "yours": MissingOnly()}.items()
    ]
    return Table(["policy", "stale_before", "stale_after"], rows)
