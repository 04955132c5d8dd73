"""Rendezvous hashing (Thaler and Ravishankar, 1998): each partition ranks all nodes by a hash of both."""

from __future__ import annotations

import hashlib
import math

from sadik.members.placements import Task


def place(task: Task) -> list[list[int]]:
    """All nodes for each partition, the best first. Sadik takes the first that hosts and zones allow."""

    def ranking(partition: int) -> list[int]:
        times = [
            waiting_time(f"{partition} {seed}") / node.capacity
            for node, seed in zip(task.nodes, task.seeds, strict=True)
        ]
        return sorted(range(len(times)), key=times.__getitem__)

    return [ranking(partition) for partition in range(task.partitions)]


def waiting_time(text: str) -> float:
    """An exponentially distributed number. So a node with twice the capacity is first twice as often."""
    number = int.from_bytes(hashlib.sha256(text.encode()).digest()[:6])
    return -math.log((number + 1) / 2**48)
