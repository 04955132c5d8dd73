"""Placements: functions that say which nodes hold each partition; entry points of ``sadik.placements``.

A placement gets a ``Task``, and returns a list of node numbers for each partition, the best node first:

    def place(task: Task) -> list[list[int]]:
        count = len(task.nodes)
        return [[(partition + step) % count for step in range(count)] for partition in range(task.partitions)]

The replicas are the first nodes of each list that the spreading over hosts and zones allows. So a placement
that lists all nodes needs to know nothing about hosts and zones. Only the node that makes a plan calls the
placement, because the layout carries the result.
"""

from __future__ import annotations

from sadik.members.placements.choice import BALANCED, Placement
from sadik.members.placements.task import Task

__all__ = ["BALANCED", "Placement", "Task"]
