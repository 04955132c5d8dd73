"""The campaign: a randomized, Jepsen-style test of the six laws of ``docs/consistency.md``.

Applications run while machines fail and operators change the cluster. Workloads and operators use only the
Redis protocol and HTTP, so the same trial runs on simulated machines (``simulated.py``) and on real
processes. Start reading at ``running.py``.

Terms:
    trial: One run, which a seed determines (``drawing.py``, ``plan.py``).
    workload: An application that also checks the laws on its own keys (``workloads/``).
    nemesis: The task that injects faults and operator actions (``nemesis.py``, ``faults.py``).
    act: One fault or operator action. An *episode* is a group of acts that overlap.
    step: A point in a protocol at which a fault can be aimed (``steps.py``).
    beat: The unit of time, which is the nodes' failure detection timeout.
    shipped: Having the product's default value.
    verdict: The result of a trial (``verdict.py``).

In an eventually consistent bucket, an anomaly that a sloppy quorum or a network partition explains is
attributed to law 4 (``Law.ORDER``), and is then only counted instead of failing the trial.
"""
