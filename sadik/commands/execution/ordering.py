"""Preserves the order of a pipeline's commands in a strongly consistent bucket, even across keys.

A client that pipelines ``SET data`` and ``DEL lock`` relies on that order. Commands are ordered only within
one leader's term. The router therefore puts a write into a stage only with commands of the same term.
Commands for the same remote node may travel together, because that node applies the same rule. Reads need no
order among themselves.
"""

from __future__ import annotations

from collections.abc import Hashable

from sadik.commands.core.job import Job
from sadik.features.transactions.interface import Replication
from sadik.node.buckets.registry import Bucket


class PipelineStages:
    """Finds the commands of a pipeline that may share a stage in a strongly consistent bucket."""

    def __init__(self, replication: Replication, bucket: Bucket) -> None:
        self._replication = replication
        self._bucket = bucket
        self._is_one_subcommand_group = replication.is_one_subcommand_group(bucket)
        self._groups: set[Hashable] = set()
        self._has_writes = False

    def accepts(self, job: Job) -> bool:
        """Whether a routed command may be in flight together with the commands accepted before it."""
        is_first = not self._groups
        if job.node is not None:
            self._groups.add(job.node)
        elif self._is_one_subcommand_group and job.keys:
            self._groups.add(None)
        else:
            self._groups.update(
                [self._replication.subcommand_group(self._bucket, key) for key in job.keys] or [job]
            )
        self._has_writes |= job.writes
        return is_first or not self._has_writes or len(self._groups) == 1
