"""The default placement: each node holds exactly its share, and a change moves little (``assignment.py``)."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from sadik.members.assignment import place_from
from sadik.members.placements.task import Task


def place(task: Task) -> npt.NDArray[np.uint16]:
    return place_from(task.nodes, task.before, task.replicas)
