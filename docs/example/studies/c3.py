"""Does latency-aware replica selection cut the tail latency of reads when one node is slow?

Six nodes hold three copies of each key, so half of all reads are forwarded. The messages of one node take
20 ms longer. Its own clients are left out of the figures, because no choice of replicas helps them.
"""

from sadik_example.c3 import C3

from sadik.node.policies import ReplicaSelection
from sadik.study import Plot, mean_of, quantile_of
from sadik.study.experiment import Experiment, Setting

PLOTS = [Plot("Reads at the healthy nodes", "setting", ("healthy_mean_ms", "healthy_p99_ms"))]


class Hedge(ReplicaSelection):
    def hedge_ms(self, node, usual_ms):
        return 5


async def slow_node(bed):
    bed.slow(bed.nodes[-1], link_ms=20)


def healthy_times_ms(runs):
    return [[read.time_ms for read in run.load.reads.samples if read.node != "n6"] for run in runs]


def run(options):
    base = Setting(nodes=6, workload="c", distribution="uniform", seconds=5, faults=slow_node)
    return Experiment(base, replica_selection={"default": None, "hedge": Hedge(), "c3": C3()}).run(
        options,
        healthy_mean_ms=lambda runs: mean_of(healthy_times_ms(runs)),
        healthy_p99_ms=lambda runs: quantile_of(healthy_times_ms(runs), 0.99),
    )
