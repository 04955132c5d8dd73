"""Latency-aware replica selection after C3 (Suresh, Canini, Schmid and Feldmann, NSDI 2015).

C3 prefers the replica with the lowest score:

    response time - service time + service time * queue ** 3

The cube keeps all nodes from herding onto the fastest replica. This example leaves out two parts of C3:

- Server feedback. Sadik's replies carry no queue length or service time, so the queue is estimated from this
  node's outstanding requests alone, and the service time is a constant.
- Rate control and backpressure. A policy cannot hold a request back.
"""

from sadik.node.policies import ReplicaSelection


class C3(ReplicaSelection):
    def __init__(self, service_ms=0.02, smoothing=0.2):
        self.service_ms = service_ms
        self.smoothing = smoothing
        self.response_ms = {}

    def on_response(self, node, time_ms, forwarded):
        # A forwarded read takes two round trips. An avoided node still answers as a replica, which shows
        # when it has recovered.
        sample = time_ms / 2 if forwarded else time_ms
        average = self.response_ms.get(node, sample)
        self.response_ms[node] = average + self.smoothing * (sample - average)

    def rank(self, outstanding):
        def score(node):
            # Concurrency compensation: assume that each other node has as many requests there.
            queue = 1 + outstanding[node] * len(outstanding)
            return self.response_ms.get(node, 0) + self.service_ms * (queue**3 - 1)

        return sorted(outstanding, key=score)
