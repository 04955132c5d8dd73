"""The phi accrual failure detector (Hayashibara, Defago, Yared and Katayama, 2004).

It fits a normal distribution to the recent intervals between a peer's heartbeats. Phi is -log10 of the
probability that a heartbeat arrives even later than now, so a threshold of 8 accepts one error in 10**8
if the model holds.
"""

import math
from collections import deque
from statistics import fmean

from sadik.node.policies import FailureDetector

SAMPLES_MIN = 10


class PhiAccrual(FailureDetector):
    """Suspects a peer once phi reaches ``threshold``.

    Args:
        window: The number of intervals that are remembered per peer.
        deviation_min_ms: Keeps a very regular peer from being suspected for a tiny delay.
    """

    def __init__(self, threshold=8, heartbeat_ms=50, window=1000, deviation_min_ms=10):
        self.threshold = threshold
        self.heartbeat_ms = heartbeat_ms
        self.window = window
        self.deviation_min_ms = deviation_min_ms
        self.intervals_ms = {}
        self.last_ms = {}

    def on_connect(self, node, now_ms):
        self.intervals_ms[node] = deque(maxlen=self.window)
        self.last_ms.pop(node, None)

    def on_heartbeat(self, node, now_ms):
        if node in self.last_ms:
            self.intervals_ms[node].append(now_ms - self.last_ms[node])
        self.last_ms[node] = now_ms

    def suspicion(self, node, now_ms, default):
        if len(self.intervals_ms[node]) < SAMPLES_MIN:
            return default
        return self.phi(node, now_ms) / self.threshold

    def phi(self, node, now_ms):
        intervals = self.intervals_ms[node]
        mean = fmean(intervals)
        deviation = math.sqrt(fmean([(interval - mean) ** 2 for interval in intervals]))
        score = (now_ms - self.last_ms[node] - mean) / max(deviation, self.deviation_min_ms)
        later = math.erfc(score / math.sqrt(2)) / 2
        return -math.log10(later) if later else math.inf
