"""Keeps the commands of a pipeline in their order in an exact bucket, also those on different keys.

A program that sends ``SET data`` and ``DEL lock`` together relies on that order. Only a term orders its
commands. So a write is under way only with commands of the same term. Commands for one other node may travel
together, because that node keeps their order in the same way. Reads need no order among themselves.
"""

from __future__ import annotations

from collections.abc import Hashable

from sadik.commands.job import Job
from sadik.features.transactions.interface import Replication
from sadik.node.buckets.registry import Bucket


class PipelineStages:
    """Finds the commands of a pipeline that may run together in an exact bucket."""

    def __init__(self, replication: Replication, bucket: Bucket) -> None:
        self._replication = replication
        self._bucket = bucket
        self._is_one_part = replication.is_one_part(bucket)
        self._groups: set[Hashable] = set()
        self._has_writes = False

    def takes(self, job: Job) -> bool:
        """Whether a routed command may be under way with those that were taken before it."""
        is_first = not self._groups
        if job.node is not None:
            self._groups.add(job.node)
        elif self._is_one_part and job.keys:
            self._groups.add(None)
        else:
            self._groups.update(
                [self._replication.part_group(self._bucket, key) for key in job.keys] or [job]
            )
        self._has_writes |= job.writes
        return is_first or not self._has_writes or len(self._groups) == 1
