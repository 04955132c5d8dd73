"""Does a phi accrual detector find a frozen node sooner than Sadik's timeout, and how often is it wrong?

Three healthy nodes run without clients, and every demotion counts as a false suspicion. Then one node
freezes, and the study measures the time until it is demoted. Phi needs frequent heartbeats, so "timeout"
gives the same heartbeats to the default rule.
"""

from sadik_example.phi import PhiAccrual

from sadik.node.policies import FailureDetector, Policies
from sadik.sim.latency import Exponential, Mixture
from sadik.sim.testbed import measure, steady
from sadik.study import Plot, Table, mean_of, random_of


class Timeout(FailureDetector):
    heartbeat_ms = 50


DETECTORS = {"default": None, "timeout": Timeout(), "phi 2": PhiAccrual(2), "phi 8": PhiAccrual(8)}
LINKS = {
    "steady": Exponential(0.5),
    "jittery": Exponential(20),
    "spiky": Mixture((0.995, Exponential(0.5)), (0.005, Exponential(100))),
}
PLOTS = [
    Plot("Detection time", "detector", "detection_ms", panels="link"),
    Plot("False suspicions", "detector", "false_per_minute", panels="link"),
]


def run(options):
    points = [(link, detector, 30 * options.effort) for link in LINKS for detector in DETECTORS]
    rows = []
    for (link, detector, _), runs in zip(points, options.repeat(measured, points), strict=True):
        columns = zip(*runs, strict=True)
        rows.append((link, detector, *(mean_of([[value] for value in column]) for column in columns)))
    return Table(["link", "detector", "detection_ms", "false_per_minute"], rows)


def measured(seed, point):
    link, detector, seconds = point

    async def story(bed):
        # The random part spreads the freezes over the heartbeat interval.
        await bed.sleep(3 + random_of(seed).random())
        began_s, mistakes, demoted = bed.now_s, 0, bed.demoted()
        while bed.now_s < began_s + seconds or len(demoted) == len(bed.nodes):
            await bed.sleep(0.01)
            before, demoted = demoted, bed.demoted()
            mistakes += len(demoted - before)
        victim = next(node for node in bed.nodes if node.name not in demoted)
        victim.pause()
        frozen_s = bed.now_s
        while victim.name not in bed.demoted():
            await bed.sleep(0.002)
        return 1000 * (bed.now_s - frozen_s), 60 * mistakes / (frozen_s - began_s)

    policies = Policies(failure_detector=DETECTORS[detector])
    return measure(story, steady(nodes=3), link=LINKS[link], policies=policies, seed=seed)
