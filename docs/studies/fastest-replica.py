"""Does it pay to ask the fastest replica, when one node is slow?

Five nodes have three copies of each key. From the third second on, each message of one node takes 20 ms
longer. By default, the client sends reads to the fastest replica and writes to the first one.
"""

from sadik.sim.policy import Policy
from sadik.study import experiment
from sadik.study.experiment import Experiment, Setting

PLOTS = experiment.PLOTS


class Fastest(Policy):
    """Sends both reads and writes to the replica with the lowest recent latency."""

    def __init__(self):
        self.times_ms = {}

    def choose(self, replicas):
        return min(replicas, key=lambda node: self.times_ms.get(node, 0))

    def answered(self, node, time_ms):
        self.times_ms[node] = (self.times_ms.get(node, time_ms) + time_ms) / 2


async def slow_node(bed):
    await bed.sleep(2)
    bed.slow(bed.nodes[0], link_ms=20)


def run(options):
    base = Setting(nodes=5, through="layout", clients=5, per_s=100, faults=slow_node)
    return Experiment(base, policy={"default": Policy(), "fastest": Fastest()}).run(options)
