"""The campaign of the six laws: applications work while machines fail and operators change the cluster.

Workloads and operators use only the Redis protocol and HTTP. So the same trial runs on simulated machines
(``simulated.py``) and on real processes.
"""
