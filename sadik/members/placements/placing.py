"""Calls a placement, checks its lists, and takes from them the replicas that hosts and zones allow."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from sadik.errors import InvalidRequest
from sadik.members.placements.task import Task
from sadik.members.shares import SpreadBounds
from sadik.parts import PLACEMENTS, PartGroup

Matrix = npt.NDArray[np.int64]

_PART_CELLS: Final = 1 << 16
"""The most partitions times nodes in one numpy call, because such a call blocks other threads."""


class PlacementFailed(InvalidRequest):
    """A placement is not installed, has raised an error, or has returned no valid lists."""


def assignment_of(name: str, task: Task, placements: PartGroup = PLACEMENTS) -> npt.NDArray[np.uint16]:
    """The replicas of each partition by a placement: shape (``task.partitions``, ``task.replicas``).

    Raises:
        PlacementFailed: With the placement's name and its fault.
    """
    try:
        place = placements.load(name)
    except InvalidRequest as error:
        raise PlacementFailed(str(error)) from error
    try:
        result = place(task)
        # A generator does its work here, and may never end.
        lists = list(islice(result, task.partitions + 1)) if isinstance(result, Iterable) else result
    except Exception as error:
        raise PlacementFailed(
            f"placement strategy {name!r} failed: {type(error).__name__}: {error}"
        ) from error
    try:
        return _replicas(lists, task)
    except InvalidRequest as error:
        raise PlacementFailed(f"placement strategy {name!r} {error}") from None


def _replicas(lists: object, task: Task) -> npt.NDArray[np.uint16]:
    if not isinstance(lists, list):
        raise InvalidRequest(f"must return a list for each partition, not {type(lists).__name__}")
    if len(lists) != task.partitions:
        count = "more" if len(lists) > task.partitions else len(lists)
        raise InvalidRequest(f"must return {task.partitions} lists, one for each partition, not {count}")
    bounds, count = SpreadBounds.of(task.nodes, task.replicas), len(task.nodes)
    rows = np.empty((task.partitions, task.replicas), dtype=np.uint16)
    step = max(1, _PART_CELLS // count)
    for first in range(0, task.partitions, step):
        part = lists[first : first + step]
        ranks = np.full((len(part), count), count, dtype=np.int64)
        for line, listed in enumerate(part):
            numbers = _numbers(listed, first + line, task)
            ranks[line, numbers] = np.arange(len(numbers))
        rows[first : first + step] = _first_allowed(ranks, bounds, first)
    return rows


def _numbers(listed: Any, partition: int, task: Task) -> list[int]:
    """The checked list of one partition."""
    numbers = listed.tolist() if isinstance(listed, np.ndarray) else listed
    if not isinstance(numbers, list | tuple | range):
        raise InvalidRequest(f"must return a list for partition {partition}, not {type(numbers).__name__}")
    count = len(task.nodes)
    for number in numbers:
        if not (type(number) is int or isinstance(number, np.integer)) or not 0 <= number < count:
            raise InvalidRequest(
                f"returned the invalid node {number!r:.80} for partition {partition}: expected 0 to "
                f"{count - 1}"
            )
    if len(set(numbers)) < len(numbers):
        raise InvalidRequest(f"returned a duplicate node for partition {partition}")
    if len(numbers) < task.replicas:
        raise InvalidRequest(
            f"returned too few nodes for partition {partition}: {len(numbers)} for {task.replicas} replicas"
        )
    return list(numbers)


def _first_allowed(ranks: Matrix, bounds: SpreadBounds, first: int) -> Matrix:
    """The replicas of some partitions.

    Args:
        ranks: Each node's index in each list. An unlisted node has the number of nodes as its rank.
        first: The number of the first of these partitions.
    """
    partitions, count = ranks.shape
    lines = np.arange(partitions)
    rows = np.empty((partitions, bounds.width), dtype=np.int64)
    hosts = np.zeros((partitions, len(bounds.host_low)), dtype=np.int64)
    zones = np.zeros((partitions, len(bounds.zone_low)), dtype=np.int64)
    for column in range(bounds.width):
        allowed = np.where(bounds.addable(hosts, zones, bounds.width - column), ranks, count)
        best = rows[:, column] = allowed.argmin(axis=1)
        if len(stuck := np.flatnonzero(allowed[lines, best] == count)):
            raise InvalidRequest(
                f"returned nodes in too few hosts or zones for partition {first + stuck[0]}; return all "
                "nodes in order of preference"
            )
        ranks[lines, best] = count
        hosts[lines, bounds.host_of[best]] += 1
        zones[lines, bounds.zone_of[best]] += 1
    return rows
